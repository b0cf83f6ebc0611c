//! Joined pools: another region decides, a primary dies, a region is emptied.

use std::time::Duration;

use cfgserver_test_support::client::{Client, Value};

use crate::operate::joined::{NAME, POOLS, SERVERS, group};
use crate::operate::run::Run;
use crate::regions::Region;

pub(super) fn change_decider(run: &mut Run) {
    let region = run.chance.pick(&[Region::East, Region::West]).name();
    run.say(format!("the {region} decides in {NAME}"));
    run.insist(&[
        "region",
        "switch",
        region,
        "--pool",
        NAME,
        "--yes",
        "--reason",
        "rehearsal",
    ]);
}

pub(super) fn compare(run: &mut Run) {
    let done = run.command(&["joined", NAME, "--compare"]);
    if done.code == 1 && run.is_alone() {
        run.violate(format!("{NAME} cannot be compared: {}", done.said()));
    }
}

/// Only as the one step of its round, so that no failover brings keys back, and the outcome is known.
pub(super) fn flush_both(run: &mut Run) {
    if !run.is_alone() {
        return run.say("it is left out beside other steps".to_owned());
    }
    run.say(format!("{NAME} is flushed"));
    run.insist(&["joined", NAME, "--flush", "--yes"]);
    (run.books.is_flushed, run.books.may_lose_increments) = (true, true);
}

/// Both primaries of a server evict for a while, and each must keep the entries that only its own clients read.
pub(super) fn fill_caches(run: &mut Run) {
    const HOT: i64 = 50;
    let server = run.chance.index(SERVERS.len());
    let reach = |pool| Client::reach(run.fleet.published(&group(pool, server))?, Duration::from_secs(10)).ok();
    let (true, Some(east), Some(west)) = (run.is_alone(), reach(0), reach(1)) else {
        return run.say("it is left out beside other steps".to_owned());
    };
    let (mut clients, policy) = (
        [east, west],
        *run.chance.pick(&["allkeys-lru", "allkeys-lfu", "volatile-lru"]),
    );
    run.say(format!("{} of {NAME} is a full cache with {policy}", SERVERS[server].0));
    let hot = POOLS.map(|pool| Vec::from_iter((0..HOT).map(|number| format!("hot:{pool}:{number}"))));
    let call = |client: &mut Client, name, keys: &[String]| {
        client.call(&Vec::from_iter(
            [name].into_iter().chain(keys.iter().map(String::as_str)),
        ))
    };
    for (client, hot) in clients.iter_mut().zip(&hot) {
        client.call(&["CONFIG", "SET", "maxmemory", "20mb", "maxmemory-policy", policy]);
        hot.iter()
            .for_each(|key| _ = client.call(&["SET", key, "1", "EX", "3600"]));
    }
    // The limit includes a replication backlog of up to 10 MB. This writes 28 MB.
    let value = "x".repeat(2_000);
    for round in 0..700 {
        for (side, client) in clients.iter_mut().enumerate() {
            call(client, "MGET", &hot[side]);
            (0..10).for_each(|number| {
                _ = client.call(&["SET", &format!("cold:{side}:{round}:{number}"), &value, "EX", "3600"])
            });
        }
        run.pass(50);
    }
    for (client, hot) in clients.iter_mut().zip(&hot) {
        let (left, stats) = (call(client, "EXISTS", hot), client.call(&["INFO", "stats"]));
        if !matches!(left, Value::Integer(left) if left >= HOT * 9 / 10) || stats.text().contains("evicted_keys:0") {
            run.violate(format!(
                "{left} of {HOT} entries that are read are left, or nothing was evicted"
            ));
        }
        client.call(&["CONFIG", "SET", "maxmemory", "0", "maxmemory-policy", "noeviction"]);
    }
    flush_both(run);
}

fn some_primary(run: &mut Run, what: &str) -> Option<std::net::SocketAddr> {
    let name = group(run.chance.index(POOLS.len()), run.chance.index(SERVERS.len()));
    let primary = run.fleet.published(&name)?;
    run.say(format!("{primary}, the primary of {name}, {what}"));
    run.books.may_lose_increments = true;
    Some(primary)
}

pub(super) fn kill_primary(run: &mut Run) {
    let Some(primary) = some_primary(run, "is killed") else {
        return;
    };
    let lasts_ms = run.chance.within(0, 6_000);
    if let Some(server) = run.fleet.joined.at(primary) {
        server.process.kill();
    }
    run.pass(lasts_ms);
    run.fleet.launch_joined();
}

pub(super) fn flush(run: &mut Run) {
    let primary = some_primary(run, "gets FLUSHALL");
    if let Some(server) = primary.and_then(|primary| run.fleet.joined.at(primary)) {
        server.call(&["FLUSHALL"]);
    }
    run.meanwhile();
}
