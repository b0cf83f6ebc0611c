//! Decides whether a rollout may proceed now, cluster-wide and in one group.

use cfgserver_model::{Address, Group, LeftAlone, PlannedWork, Timestamp};
use cfgserver_state::State;

use crate::planned_work::{Waits, waits_for_group};

/// Whether a rollout may change a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Permit {
    /// The group may be changed now.
    Granted,
    /// A failover must finish first.
    Later,
    /// The group is skipped, for this reason.
    Refused(String),
}

/// Whether rollouts are paused. An `apply` is an explicit request, so it does not need planned work
/// to be enabled, but a pause still blocks it.
pub fn is_paused(state: &State, wall: Timestamp) -> bool {
    let planned_work = state.header().planned_work.at(wall);
    matches!(planned_work, PlannedWork::Paused | PlannedWork::PausedUntil(_))
}

/// Decides whether a rollout may change a group. `foreign` is a foreign Sentinel that monitors it.
pub fn of_group(group: &Group, foreign: Option<Address>, wall: Timestamp) -> Permit {
    if group.failover.is_some() {
        return Permit::Later;
    }
    Permit::Refused(match waits_for_group(group, foreign, wall) {
        None => return Permit::Granted,
        Some(Waits::LeftAlone(LeftAlone::Observed)) => "mode observe".to_owned(),
        Some(Waits::LeftAlone(LeftAlone::FailoverOff(_))) => "its failover is switched off".to_owned(),
        Some(Waits::ForeignSentinel(sentinel)) => format!("a Sentinel at {sentinel} watches it too"),
        Some(Waits::Outage) => "its primary is down".to_owned(),
        Some(other) => other.to_string(),
    })
}
