//! Whether planned work may go on now: in the whole cluster, and in one group.

use cfgserver_model::{Address, Group, LeftAlone, PlannedWork, Timestamp};
use cfgserver_state::State;

use crate::planned_work::{Waits, waits_for_group};

/// Whether the leader may do planned work in a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Permit {
    /// It may.
    Granted,
    /// A failover goes first.
    Later,
    /// The group is left alone; why.
    Refused(String),
}

/// Whether the roll-out of settings may go on. An `apply` is an order by itself: it needs nobody to switch planned work on,
/// but a pause holds it.
pub fn is_paused(state: &State, wall: Timestamp) -> bool {
    let planned_work = state.header().planned_work.at(wall);
    matches!(planned_work, PlannedWork::Paused | PlannedWork::PausedUntil(_))
}

/// Whether a group may be changed. `foreign` is a Sentinel of others that watches it.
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
