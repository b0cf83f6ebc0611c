//! Joined pools: another region decides, a primary dies, a region is emptied.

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
        return;
    }
    run.say(format!("{NAME} is flushed"));
    run.insist(&["joined", NAME, "--flush", "--yes"]);
    (run.books.is_flushed, run.books.may_lose_increments) = (true, true);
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
