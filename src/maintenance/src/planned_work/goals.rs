//! Checks shared by the requests that create placement goals: `CFG BALANCE` and `CFG REGION
//! SWITCH`.

use std::collections::BTreeSet;

use cfgserver_model::{ClockReading, DurationMs, GroupId, RequiredCommand, Timestamp};
use cfgserver_state::State;

use super::instances::GroupView;
use super::placement::PlacementGoal;
use super::watch::silence_text;
use super::{FleetObservations, group_wait_reason};

/// Lifetime of a placement goal. Primaries that have not moved by then stay.
const GOAL_LIFETIME_MS: DurationMs = 60 * 60_000;

/// Returns the expiry time of placement goals that are created now.
pub(super) fn goal_deadline(times: ClockReading) -> Timestamp {
    Timestamp(times.log.0.saturating_add(GOAL_LIFETIME_MS))
}

/// The obstacles to moving primaries that do not depend on their instances.
#[derive(Default)]
pub(super) struct MoveBlockers {
    pub(super) refused: Vec<String>,
    /// Disabled or paused maintenance, which a dry run only mentions.
    pub(super) on_hold: Option<String>,
}

/// Returns the blockers for moving these groups' primaries: disabled or paused maintenance, and
/// unreachable proxy agents.
pub(super) fn move_blockers(
    state: &State,
    groups: &BTreeSet<GroupId>,
    seen: &dyn FleetObservations,
    wall: Timestamp,
    is_dry_run: bool,
) -> MoveBlockers {
    if groups.is_empty() {
        return MoveBlockers::default();
    }
    let mut on_hold = state.header().planned_work.blocker(wall).map(str::to_owned);
    let silent = seen
        .silent_proxies(groups)
        .into_iter()
        .map(|(proxy, silence)| format!("proxy {proxy}: {}", silence_text(silence)));
    let refused = on_hold.take_if(|_| !is_dry_run).into_iter().chain(silent).collect();
    MoveBlockers { refused, on_hold }
}

/// Checks whether a placement goal may move a group's primary.
pub(super) fn check_group(look: GroupView<'_>, seen: &dyn FleetObservations) -> Result<(), String> {
    let (state, group) = (look.state, look.group);
    if let Some(why) = group_wait_reason(group, seen.foreign_sentinel(group.id), look.times.wall) {
        return Err(why.to_string());
    }
    if PlacementGoal::highest_priority(state, group).is_some_and(|wish| !matches!(wish, PlacementGoal::Spread(_))) {
        return Err("another maintenance operation is moving its primary".to_owned());
    }
    let primary = look.seen.get(&group.primary);
    let info = primary.and_then(|sighting| sighting.last_info.as_ref());
    if info.is_some_and(|info| !info.release.supports_write_pause()) {
        return Err("Redis before 6.2 cannot pause writes".to_owned());
    }
    RequiredCommand::switchover_blocker(group, &seen.refused(group)).map_or(Ok(()), Err)
}
