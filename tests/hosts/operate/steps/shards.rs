//! Work in the Redis Clusters, and what happens to them.

use std::time::Duration;

use super::applies::plan_and_apply;
use crate::moment::{last, within};
use crate::operate::run::Run;
use crate::operate::shards::TIMEOUT_MS;

const DONE: Duration = Duration::from_secs(60);

/// The place and the name of one of them.
fn any_cluster(run: &mut Run) -> (usize, &'static str) {
    let at = run.chance.index(run.fleet.shards.len());
    (at, run.fleet.shards[at].name)
}

/// A replica in sync, if there is one.
fn any_replica(run: &mut Run, at: usize) -> Option<usize> {
    let replicas = run.fleet.shards[at].replicas();
    (!replicas.is_empty()).then(|| *run.chance.pick(&replicas))
}

fn order(run: &mut Run, verb: &str, (at, server): (usize, usize)) {
    let cluster = run.fleet.shards[at].name;
    let address = run.fleet.shards[at].servers[server].address.to_string();
    run.say(format!("{cluster}: {verb} {address}"));
    let done = run.command(&["redis-cluster", verb, &address, "--yes"]);
    if done.code != 0 && run.is_alone() {
        run.violate(format!("{verb} {address} ends with {}: {}", done.code, done.said()));
    }
}

/// A replica becomes the primary of its shard.
pub(super) fn promote(run: &mut Run) {
    let (at, _) = any_cluster(run);
    if let Some(replica) = any_replica(run, at) {
        order(run, "promote", (at, replica));
    }
}

/// A spare takes the place of a node: of one that runs, or of a replica that is dead for too long and comes back afterwards.
pub(super) fn replace(run: &mut Run) {
    let (at, cluster) = any_cluster(run);
    // A fourth shard has taken the spares.
    let Some(replica) = any_replica(run, at).filter(|_| run.fleet.shards[at].wanted == 3) else {
        return;
    };
    if run.chance.permille(500) {
        let nodes = [vec![replica], run.fleet.shards[at].primaries()].concat();
        let node = *run.chance.pick(&nodes);
        return order(run, "replace", (at, node));
    }
    let server = &mut run.fleet.shards[at].servers[replica];
    let (name, host) = (server.name(), server.ip());
    server.process.kill();
    run.say(format!("{name}, a replica of {cluster}, is killed"));
    run.meanwhile();
    let replaced = within(DONE, || {
        last(500);
        run.fleet.shards[at].complaint().is_none().then_some(())
    });
    if replaced.is_none() && run.is_alone() {
        let status = run.fleet.command(&["status", cluster]).said();
        run.violate(format!("{name} is not replaced: {status}"));
    }
    run.fleet.launch_others(host);
}

/// Two of three or four primaries die, and come back when the operator has given them up.
pub(super) fn lose_majority(run: &mut Run) {
    let (at, cluster) = any_cluster(run);
    let mut hosts = Vec::new();
    for primary in run.fleet.shards[at].primaries().into_iter().take(2) {
        let server = &mut run.fleet.shards[at].servers[primary];
        server.process.kill();
        hosts.push(server.ip());
    }
    run.say(format!("the primaries of {cluster} on {hosts:?} are killed"));
    run.pass(2 * TIMEOUT_MS);
    let mut said = String::new();
    let served = within(if run.is_alone() { DONE } else { DONE / 6 }, || {
        last(1_000);
        let done = run.fleet.command(&["redis-cluster", "takeover", cluster, "--yes"]);
        said = done.said();
        (done.code == 0).then_some(())
    });
    if served.is_none() && run.is_alone() {
        run.violate(format!("no takeover in {cluster}: {said}"));
    }
    run.meanwhile();
    for host in hosts {
        run.fleet.launch_others(host);
    }
}

/// One shard gets most of the data, and slots move until the shards are even.
pub(super) fn reshard(run: &mut Run) {
    const DELETE: &str = "for _, key in ipairs(redis.call('KEYS', 'ballast:*')) do redis.pcall('DEL', key) end";
    const WRITE: &str = "for n = 1, 3000 do redis.pcall('SET', 'ballast:' .. n, string.rep('v', 500)) end";
    let (at, cluster) = any_cluster(run);
    let (shards, full) = (&run.fleet.shards[at], run.chance.index(3));
    for (place, primary) in shards.primaries().into_iter().enumerate() {
        shards.servers[primary].call(&["EVAL", DELETE, "0"]);
        shards.servers[primary].call(&[
            "EVAL",
            &WRITE.replace("3000", if place == full { "6000" } else { "3000" }),
            "0",
        ]);
    }
    run.say(format!("{cluster} is uneven"));
    let done = run.command(&["redis-cluster", "reshard", cluster, "--yes"]);
    if run.is_alone()
        && (done.code != 0
            || run
                .fleet
                .command(&["redis-cluster", "reshard", cluster, "--check"])
                .code
                != 0)
    {
        run.violate(format!("{cluster} is not even after a resharding: {}", done.said()));
    }
}

/// A Redis Cluster gets a fourth shard, or gives it back.
pub(super) fn change_shards(run: &mut Run) {
    let (at, cluster) = any_cluster(run);
    let toggle = |run: &mut Run| {
        run.fleet.shards[at].wanted = 7 - run.fleet.shards[at].wanted;
        run.fleet.write_shards();
        run.fleet.write_file();
    };
    toggle(run);
    run.say(format!("{cluster} is to have {} shards", run.fleet.shards[at].wanted));
    // After replacements, both spares may stand on one host.
    let planned = run.fleet.command(&["plan", "fleet.toml"]);
    if planned.code == 1 && (planned.said().contains("it takes 2 spares") || !run.is_alone()) {
        run.say(format!("that is refused: {}", planned.said()));
        toggle(run);
        return run.meanwhile();
    }
    plan_and_apply(run, &[]);
}

/// Another program opens a slot and dies.
pub(super) fn open_slot(run: &mut Run) {
    let (at, cluster) = any_cluster(run);
    let (shards, slot) = (&run.fleet.shards[at], run.chance.index(16_384).to_string());
    let primaries = shards.primaries();
    let id = |at: usize| Some(shards.servers[at].call(&["CLUSTER", "MYID"])?.text().to_owned());
    let set = |at: usize, word, other| shards.servers[at].call(&["CLUSTER", "SETSLOT", &slot, word, &id(other)?]);
    // Only its owner takes the first mark.
    let pairs = primaries.iter().zip(primaries.iter().cycle().skip(1));
    let mut pairs = pairs.filter(|(from, to)| set(**from, "MIGRATING", **to).is_some_and(|reply| reply.is_ok()));
    if let Some((from, to)) = pairs.next() {
        set(*to, "IMPORTING", *from);
    }
    run.say(format!("slot {slot} of {cluster} is left open"));
    run.insist(&["redis-cluster", "close", cluster, "--yes"]);
}
