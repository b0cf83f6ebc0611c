//! The last split of a pool is undone while proxies write: a group's keys move back, and its instances are given up.

use std::time::Duration;

use super::applies::{newest, plan_and_apply};
use super::splits;
use crate::moment::{last, within};
use crate::operate::design::SPLIT_POOL;
use crate::operate::merges::{self, Merge, place_of};
use crate::operate::run::Run;

/// A split or a merge that nothing holds up has ended by then.
const ENDED: Duration = Duration::from_secs(45);
const LOOK_MS: u64 = 250;

/// Waits until the cluster has the pool as the file does, with no work left on it. `cfgserver split` and `cfgserver merge` read the
/// pool from the cluster, so their lines would not fit the file before that.
pub(super) fn await_pool(run: &mut Run) -> bool {
    let mut obstacle = None;
    within(ENDED, || {
        last(LOOK_MS);
        obstacle = merges::unfinished(&run.fleet);
        obstacle.is_none().then_some(())
    });
    let Some(obstacle) = obstacle else { return true };
    give_up(run, obstacle);
    false
}

/// Only another step may keep this one from beginning.
fn give_up(run: &mut Run, why: String) {
    if run.is_alone() {
        run.violate(why);
    } else {
        run.say(why);
    }
}

/// Returns the first merge that `cfgserver merge` prints.
fn printed_merge(run: &mut Run) -> Option<Merge> {
    let printed = run.fleet.command(&["merge", SPLIT_POOL]);
    let parse = |line: &str| {
        let mut quoted = line.split('"').skip(1).step_by(2);
        let (server, target) = (quoted.next()?, quoted.next()?);
        let (_, source) = run.fleet.file.pools[SPLIT_POOL].servers.iter().find(|(name, _)| name == server)?;
        Some(Merge { source: place_of(&run.fleet, source)?, target: place_of(&run.fleet, target)? })
    };
    let merge = printed.output.lines().find_map(parse);
    if merge.is_none() {
        give_up(run, format!("{SPLIT_POOL} cannot be merged: {}", printed.said()));
    }
    merge
}

/// A pool that has no split to undo is split first.
pub(super) fn merge(run: &mut Run) {
    if run.fleet.merge.is_some() || !await_pool(run) {
        return;
    }
    if !merges::has_half(&run.fleet) {
        // Another step that begins in this round belongs in the middle of the merge.
        run.undisturbed(splits::split);
        if !await_pool(run) {
            return;
        }
    }
    let Some(merge) = printed_merge(run) else { return };
    let (source, target) = (&run.fleet.groups[merge.source], &run.fleet.groups[merge.target]);
    let (name, into) = (source.name.clone(), target.name.clone());
    if run.todo.is_leaving(merge.source) {
        return run.say(format!("{name} is not merged while it moves"));
    }
    if target.members.iter().any(|member| member.release < newest(source)) {
        return run.say(format!("{into} cannot load the keys of {name} before its upgrade"));
    }
    run.fleet.file.groups.remove(&name);
    let servers = &mut run.fleet.file.pools.get_mut(SPLIT_POOL).unwrap().servers;
    for (_, group) in servers.iter_mut().filter(|(_, group)| *group == name) {
        group.clone_from(&into);
    }
    run.say(format!("{name} is merged into {into}"));
    run.fleet.merge = Some(merge);
    // Splits and merges alternate, so the file may be one that was applied before.
    plan_and_apply(run, &["--allow-revert"]);
}
