//! Keepers that die, lose their disks, or cannot write to them.

use std::time::Duration;

use crate::moment::{ms, within};
use crate::operate::checks::settle;
use crate::operate::clients::look;
use crate::operate::operator;
use crate::operate::run::Run;

/// A full disk that is shown later is no help to an operator.
const REPORTED: Duration = Duration::from_secs(30);

fn some(run: &mut Run) -> usize {
    let keeper = run.chance.index(run.fleet.keepers.len());
    run.say(format!("it is {}", run.fleet.keepers[keeper].host.name));
    keeper
}

fn start(run: &mut Run, keeper: usize) {
    if !run.fleet.keepers[keeper].process.is_running() {
        run.fleet.keepers[keeper].start();
    }
}

pub(super) fn kill(run: &mut Run) {
    let keeper = some(run);
    let lasts_ms = run.chance.within(0, 9_000);
    run.fleet.keepers[keeper].process.kill();
    run.pass(lasts_ms);
    start(run, keeper);
}

/// It comes back with an empty disk.
pub(super) fn empty(run: &mut Run) {
    let keeper = some(run);
    run.fleet.keepers[keeper].process.kill();
    run.meanwhile();
    if !run.fleet.keepers[keeper].process.is_running() {
        run.fleet.keepers[keeper].disk.lose_data();
        run.books.may_lose_increments = true;
    }
    start(run, keeper);
}

/// Something else has filled its disk. It cannot keep any more, and says so.
pub(super) fn fill(run: &mut Run) {
    let keeper = some(run);
    let name = run.fleet.keepers[keeper].host.name.clone();
    let address = run.fleet.keepers[keeper].address().to_string();
    run.fleet.keepers[keeper].disk.fill();
    run.books.may_lose_increments = true;
    let began = ms();
    run.meanwhile();
    // It may have lost its data meanwhile, and has room again.
    run.fleet.keepers[keeper].disk.fill();
    let has_leader = |run: &Run| {
        let mut glances = run.fleet.nodes.iter().filter_map(|node| look(node.address()));
        glances.any(|glance| glance.status["health"] != "unknown")
    };
    let what = format!("keeper {address}");
    let reported = |run: &Run| {
        within(REPORTED, || {
            // Only the leader hears keepers, and it may be on either side of a cut.
            run.fleet.nodes.iter().find_map(|node| {
                let status = operator::command(&[node], &["status"]).output;
                status.lines().find(|line| line.contains(&what)).map(str::to_owned)
            })
        })
    };
    let mut named = has_leader(run).then(|| reported(run)).flatten();
    // Without a majority no node hears keepers, until an outer step has ended.
    if named.is_none() && has_leader(run) {
        // While no node assigns groups to it, it has nothing to write.
        _ = settle(run);
        named = reported(run);
        if named.is_none() {
            run.violate(format!("the disk of {name} is full, and the status does not say so"));
        }
    }
    if let Some(line) = named {
        run.say(format!("after {} ms the status has: {}", ms() - began, line.trim()));
    }
    run.fleet.keepers[keeper].disk.make_room();
}
