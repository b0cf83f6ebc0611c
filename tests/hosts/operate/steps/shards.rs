//! Work in the Redis Cluster, and what happens to it.

use std::time::Duration;

use crate::moment::{last, within};
use crate::operate::run::Run;
use crate::operate::shards::{NAME, TIMEOUT_MS};

const DONE: Duration = Duration::from_secs(60);

/// A replica in sync, if there is one.
fn any_replica(run: &mut Run) -> Option<usize> {
    let replicas = run.fleet.shards.replicas();
    (!replicas.is_empty()).then(|| *run.chance.pick(&replicas))
}

fn order(run: &mut Run, verb: &str, server: usize) {
    let address = run.fleet.shards.servers[server].address.to_string();
    run.say(format!("{NAME}: {verb} {address}"));
    let done = run.command(&["redis-cluster", verb, &address, "--yes"]);
    if done.code != 0 && run.is_alone() {
        run.violate(format!("{verb} {address} ends with {}: {}", done.code, done.said()));
    }
}

/// A replica becomes the primary of its shard.
pub(super) fn promote(run: &mut Run) {
    if let Some(replica) = any_replica(run) {
        order(run, "promote", replica);
    }
}

/// A spare takes the place of a node: of one that runs, or of a replica that is dead for too long and comes back afterwards.
pub(super) fn replace(run: &mut Run) {
    let Some(replica) = any_replica(run) else { return };
    if run.chance.permille(500) {
        let nodes = [vec![replica], run.fleet.shards.primaries()].concat();
        let node = *run.chance.pick(&nodes);
        return order(run, "replace", node);
    }
    let server = &mut run.fleet.shards.servers[replica];
    let (name, host) = (server.name(), server.ip());
    server.process.kill();
    run.say(format!("{name}, a replica of {NAME}, is killed"));
    run.meanwhile();
    let replaced = within(DONE, || {
        last(500);
        run.fleet.shards.complaint().is_none().then_some(())
    });
    if replaced.is_none() && run.is_alone() {
        let status = run.fleet.command(&["status", NAME]).said();
        run.violate(format!("{name} is not replaced: {status}"));
    }
    run.fleet.shards.launch(host, &run.fleet.programs);
}

/// Two of three primaries die, and come back when the operator has given them up.
pub(super) fn lose_majority(run: &mut Run) {
    let mut hosts = Vec::new();
    for primary in run.fleet.shards.primaries().into_iter().take(2) {
        let server = &mut run.fleet.shards.servers[primary];
        server.process.kill();
        hosts.push(server.ip());
    }
    run.say(format!("the primaries of {NAME} on {hosts:?} are killed"));
    run.pass(2 * TIMEOUT_MS);
    let mut said = String::new();
    let served = within(if run.is_alone() { DONE } else { DONE / 6 }, || {
        last(1_000);
        let done = run.fleet.command(&["redis-cluster", "takeover", NAME, "--yes"]);
        said = done.said();
        (done.code == 0).then_some(())
    });
    if served.is_none() && run.is_alone() {
        run.violate(format!("no takeover in {NAME}: {said}"));
    }
    run.meanwhile();
    for host in hosts {
        run.fleet.shards.launch(host, &run.fleet.programs);
    }
}
