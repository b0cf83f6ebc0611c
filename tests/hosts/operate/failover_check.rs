//! After each round, a primary is killed: a fleet that looks healthy must also be able to fail over.

use std::time::Duration;

use super::design;
use super::run::Run;
use crate::moment::within;

/// Six times down-after.
const REPLACED: Duration = Duration::from_secs(30);

pub(crate) fn kill_a_primary(run: &mut Run) {
    // In a half-upgraded group, the replicas may be unable to load the primary's data.
    let is_eligible = |group: &usize| {
        let group = &run.fleet.groups[*group];
        let release = group.members[0].release;
        design::has_writer(group) && group.members.iter().all(|member| member.release == release)
    };
    let groups: Vec<usize> = (0..run.fleet.groups.len()).filter(is_eligible).collect();
    let group = *run.chance.pick(&groups);
    let name = run.fleet.groups[group].name.clone();
    let Some(primary) = run.fleet.primary(group) else {
        return run.violate(format!("{name} has no primary that is one of its instances"));
    };
    let address = run.take_away(group, primary);
    run.say(format!("check: the primary of {name} at {address} is killed"));
    run.fleet.groups[group].members[primary].process.kill();
    let successor = || run.fleet.primary(group).filter(|member| *member != primary);
    if within(REPLACED, successor).is_none() {
        let status = run.fleet.command(&["status", &name]).said();
        // Only a replica in the other region, which is not eligible, may have the last confirmed writes.
        if run.fleet.protects_writes(group) && status.contains("lacks writes that") {
            run.say(format!("the failover of {name} waits: {status}"));
        } else {
            run.violate(format!("{name} has not failed over after {REPLACED:?}: {status}"));
        }
    }
    run.fleet.start(&[address]);
}
