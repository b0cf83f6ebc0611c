//! Clients of both sides write in a partition, seconds apart. Whichever side decides, the result must be that of a single Redis that has
//! received the same writes in their order.
//!
//! The manual's exceptions are left out: a command without effect is not replicated, and elements that both sides push onto a list may
//! be in either order.

use std::collections::BTreeMap;

use bytes::Bytes;
use cfgserver_test_support::chance::Chance;

use super::restarts::Succession;
use super::server::{Entry, Server, words};
use super::world::World;

const APART_MS: u64 = 2_000;

/// Commands that a client sends together, but without `MULTI`.
fn draw_pipeline(chance: &mut Chance, kinds: &[usize], id: u64) -> Vec<String> {
    let member = *chance.pick(&["x", "y"]);
    let text = match (*chance.pick(kinds), chance.index(4)) {
        (0, 0) => format!("SET count {id}"),
        (0, 1) => "DEL count".to_owned(),
        (0, _) => format!("INCRBY count {id}"),
        (1, 0) => format!("DEL hash; HSET hash {member} {id}"),
        (1, 1) => format!("HDEL hash {member}"),
        (1, 2) => format!("HSET hash x {id} y {id}"),
        (1, _) => format!("HSET hash {member} {id}"),
        (2, 0) => format!("DEL roles; SADD roles {member}"),
        (2, 1) => format!("SREM roles {member}"),
        (2, 2) => "DEL roles count".to_owned(),
        (2, _) => format!("SADD roles {member}"),
        (3, 0) => "DEL scores".to_owned(),
        (3, 1) => format!("ZREM scores {member}"),
        (3, _) => format!("ZADD scores {id} {member}"),
        (_, 0) => format!("RPUSH list {id}"),
        (_, _) => format!("DEL list; RPUSH list {id} {id}"),
    };
    text.split("; ").map(str::to_owned).collect()
}

fn values(server: &Server) -> BTreeMap<Bytes, Entry> {
    let mut values = BTreeMap::from_iter(server.keys_of_clients().map(|(key, entry)| (key.clone(), entry.clone())));
    values.values_mut().for_each(|entry| entry.items.sort());
    values
}

pub(super) fn check(seed: u64, first: &mut World) -> Result<(), String> {
    (0..2).try_for_each(|decider| first.run_in_another(seed, |world| run(world, Chance::new(seed), decider)))
}

fn run(world: &mut World, mut chance: Chance, decider: usize) -> Result<(), String> {
    world.wish.decider = decider;
    world.join(decider);
    let mut single = Server::default();
    _ = single.run(&words("SET first 0"));
    let mut send = |world: &mut World, at: usize, command: &str| {
        world.tell(at, || format!("client: {command}"));
        if world.server(at).run(&words(command)) == Ok(true) {
            _ = single.run(&words(command));
        }
        world.server(at).commit();
    };
    for command in ["SET count 0", "HSET hash x 0", "SADD roles x", "ZADD scores 0 x", "RPUSH list 0"] {
        send(world, 0, command);
    }
    world.settle()?;
    world.is_linked = false;
    let kinds = Vec::from_iter((0..chance.within(1, 2)).map(|_| chance.index(5)));
    for id in 1..=chance.within(2, 10) {
        world.wait_apart(APART_MS);
        if chance.permille(100) {
            world.remove_relays();
        }
        let at = chance.index(2);
        draw_pipeline(&mut chance, &kinds, id).iter().for_each(|command| send(world, at, command));
    }
    // One side may lose its power with keys that only its keeper has saved.
    let (at, loses_power) = (chance.index(2), chance.permille(300));
    world.wait_apart(APART_MS);
    let saved = world.servers[at].stream.len();
    ["SET cart 1", "RPUSH order 1", "RPUSH order 2"].into_iter().for_each(|command| send(world, at, command));
    world.wait_apart(APART_MS);
    if loses_power {
        world.remove_relays();
        world.go_back(at, Succession::PrimarySnapshot, world.servers[at].stream.len() - saved);
    }
    world.settle()?;
    let (wanted, found) = (values(&single), world.servers.each_ref().map(values));
    match found.iter().find(|found| **found != wanted) {
        Some(found) => Err(format!(
            "with {} deciding, the value is not that of a single Redis: {found:?}, not {wanted:?}",
            ["a", "b"][decider]
        )),
        None => Ok(()),
    }
}
