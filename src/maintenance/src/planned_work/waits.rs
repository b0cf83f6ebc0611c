//! Decides whether planned work may proceed. The same rules apply to every kind of it.

use std::fmt;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, Group, PlannedWorkMode, Timestamp, UnmanagedReason};
use cfgserver_state::State;

/// Why planned work may not proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// No operator has enabled planned work yet.
    Off,
    /// An operator has paused planned work.
    Paused,
    /// The group is in mode `observe`, or its automatic failover is off.
    LeftAlone(UnmanagedReason),
    /// A foreign Sentinel at this address monitors the group, and may fail it over.
    ForeignSentinel(Address),
    FailoverOpen,
    Outage,
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => PlannedWorkMode::DISABLED,
            Self::Paused => PlannedWorkMode::PAUSED,
            Self::LeftAlone(UnmanagedReason::Observed) => "the group is in mode observe",
            Self::LeftAlone(UnmanagedReason::FailoverOff(_)) => "failover is disabled for the group",
            Self::ForeignSentinel(address) => {
                return write!(f, "a foreign Sentinel on {} also monitors the group", address.ip);
            }
            Self::FailoverOpen => "a failover is in progress",
            Self::Outage => "the primary is down",
        })
    }
}

/// Returns why planned work on a group must wait at time `wall`; `None` if it may proceed.
/// `foreign` is a foreign Sentinel that monitors the group, if the leader knows of one.
pub fn wait_reason(state: &State, group: &Group, foreign: Option<Address>, wall: Timestamp) -> Option<WaitReason> {
    match state.header().planned_work.at(wall) {
        PlannedWorkMode::On => group_wait_reason(group, foreign, wall),
        PlannedWorkMode::Off => Some(WaitReason::Off),
        PlannedWorkMode::Paused | PlannedWorkMode::PausedUntil(_) => Some(WaitReason::Paused),
    }
}

/// Returns why the group's own state blocks planned work, regardless of the cluster-wide switch.
pub fn group_wait_reason(group: &Group, foreign: Option<Address>, wall: Timestamp) -> Option<WaitReason> {
    if let Some(why) = group.config.unmanaged_reason(wall) {
        Some(WaitReason::LeftAlone(why))
    } else if let Some(address) = foreign {
        Some(WaitReason::ForeignSentinel(address))
    } else if group.failover.is_some() && !defects::is_on(Mutation::JoinsInAFailover) {
        Some(WaitReason::FailoverOpen)
    } else if group.outage.is_some() {
        Some(WaitReason::Outage)
    } else {
        None
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group};
    use cfgserver_model::{AutoFailover, GroupMode, Outage};
    use cfgserver_state::{Command, Entry, PlannedWorkChange, apply};

    use super::*;

    const WALL: Timestamp = Timestamp(1_000);

    fn state(planned_work: PlannedWorkMode) -> State {
        let mut state = State::default();
        let command = Command::Planned { change: PlannedWorkChange::Switch(planned_work) };
        apply(&mut state, &Entry::new(command, WALL));
        state
    }

    #[test]
    fn nothing_goes_on_before_an_operator_has_switched_it_on() {
        let waits = |state: &State| wait_reason(state, &group(), None, WALL);
        assert_eq!(waits(&State::default()), Some(WaitReason::Off));
        assert_eq!(waits(&state(PlannedWorkMode::Paused)), Some(WaitReason::Paused));
        assert_eq!(waits(&state(PlannedWorkMode::PausedUntil(Timestamp(1_001)))), Some(WaitReason::Paused));
        assert_eq!(waits(&state(PlannedWorkMode::PausedUntil(WALL))), None);
        assert_eq!(waits(&state(PlannedWorkMode::On)), None);
    }

    #[test]
    fn groups_that_are_left_to_others_or_in_trouble_wait() {
        let state = state(PlannedWorkMode::On);
        let after = |change: fn(&mut Group)| {
            let mut group = group();
            change(&mut group);
            wait_reason(&state, &group, None, WALL)
        };
        let observed = after(|group| group.config.mode = GroupMode::Observe);
        assert_eq!(observed, Some(WaitReason::LeftAlone(UnmanagedReason::Observed)));
        const MAINTENANCE: AutoFailover = AutoFailover::OffUntil(Timestamp(1_001));
        let off = after(|group| group.config.automatic = MAINTENANCE);
        assert_eq!(off, Some(WaitReason::LeftAlone(UnmanagedReason::FailoverOff(MAINTENANCE))));
        let outage = after(|group| group.outage = Some(Outage { since: WALL, votes: 2, silent_ms: None }));
        assert_eq!(outage, Some(WaitReason::Outage));
        let foreign = wait_reason(&state, &group(), Some(ADDRESSES[2]), WALL);
        assert_eq!(foreign, Some(WaitReason::ForeignSentinel(ADDRESSES[2])));
    }
}
