//! Checks shared by the requests that create placement goals: `CFG BALANCE` and `CFG REGION
//! SWITCH`.

use std::collections::BTreeSet;

use cfgserver_model::{Address, Age, GroupId, PlannedWork, Times, Timestamp};
use cfgserver_state::State;

use super::instances::GroupView;
use super::placement::Wish;
use super::watch::SILENT;
use super::{Observed, Waits, paused, waits_for_group};

/// Lifetime of a placement goal. Primaries that have not moved by then stay.
const WISHES_MS: Age = 60 * 60_000;

/// Returns the expiry time of placement goals that are created now.
pub(super) fn wishes_end(times: Times) -> Timestamp {
    Timestamp(times.log.0.saturating_add(WISHES_MS))
}

/// Returns the blockers for moving these groups' primaries that do not depend on their instances:
/// planned work being off or paused, and unreachable proxy agents.
pub(super) fn refusals(state: &State, groups: &BTreeSet<GroupId>, seen: &dyn Observed, wall: Timestamp) -> Vec<String> {
    if groups.is_empty() {
        return Vec::new();
    }
    let work = state.header().planned_work;
    let off = (work == PlannedWork::Off).then(|| Waits::Off.to_string());
    let silent = seen.silent_proxies(groups).into_keys();
    let silent = silent.map(|proxy| format!("proxy {proxy}: {SILENT}"));
    off.into_iter().chain(paused(work, wall)).chain(silent).collect()
}

/// Checks whether a placement goal may move a group's primary. `foreign` is a foreign Sentinel that
/// monitors the group.
pub(super) fn check_group(look: GroupView<'_>, foreign: Option<Address>) -> Result<(), String> {
    let (state, group) = (look.state, look.group);
    if let Some(why) = waits_for_group(group, foreign, look.times.wall) {
        return Err(why.to_string());
    }
    if Wish::strongest(state, group).is_some_and(|wish| !matches!(wish, Wish::Spread(_))) {
        return Err("other planned work moves its primary".to_owned());
    }
    let primary = look.seen.get(&group.primary);
    let facts = primary.and_then(|sighting| sighting.facts.as_ref());
    if facts.is_some_and(|facts| !facts.release.pauses_writes()) {
        return Err("Redis before 6.2 cannot hold writes back".to_owned());
    }
    Ok(())
}
