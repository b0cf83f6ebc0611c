//! Decides whether a rollout may proceed now, cluster-wide and in one group.

use cfgserver_model::{Address, Group, PlannedWorkMode, Timestamp, UnmanagedReason};
use cfgserver_state::State;

use crate::planned_work::{WaitReason, group_wait_reason};

/// Whether a rollout may change a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RolloutPermit {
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
    matches!(planned_work, PlannedWorkMode::Paused | PlannedWorkMode::PausedUntil(_))
}

/// Decides whether a rollout may change a group. `foreign` is a foreign Sentinel that monitors it.
pub fn permit_for_group(group: &Group, foreign: Option<Address>, wall: Timestamp) -> RolloutPermit {
    if group.failover.is_some() {
        return RolloutPermit::Later;
    }
    RolloutPermit::Refused(match group_wait_reason(group, foreign, wall) {
        None => return RolloutPermit::Granted,
        Some(WaitReason::LeftAlone(UnmanagedReason::Observed)) => "observe mode".to_owned(),
        Some(WaitReason::LeftAlone(UnmanagedReason::FailoverOff(_))) => "its failover is disabled".to_owned(),
        Some(WaitReason::ForeignSentinel(sentinel)) => {
            format!("a foreign Sentinel on {} also monitors it", sentinel.ip)
        }
        Some(WaitReason::Outage) => "its primary is down".to_owned(),
        Some(other) => other.to_string(),
    })
}
