//! Decides whether planned work may proceed. The same rules apply to every kind of it.

use std::fmt;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, Group, LeftAlone, PlannedWork, Timestamp};
use cfgserver_state::State;

/// Why planned work may not proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waits {
    /// No operator has enabled planned work yet.
    Off,
    /// An operator has paused planned work.
    Paused,
    /// The group is in mode `observe`, or its automatic failover is off.
    LeftAlone(LeftAlone),
    /// A foreign Sentinel at this address monitors the group, and may fail it over.
    ForeignSentinel(Address),
    FailoverOpen,
    Outage,
}

impl fmt::Display for Waits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "planned work is off: cfgserver changes resume",
            Self::Paused => "planned work is paused: cfgserver changes resume",
            Self::LeftAlone(LeftAlone::Observed) => "the group is in mode observe",
            Self::LeftAlone(LeftAlone::FailoverOff(_)) => "failover of the group is off",
            Self::ForeignSentinel(address) => return write!(f, "a Sentinel at {address} watches the group too"),
            Self::FailoverOpen => "a failover is in progress",
            Self::Outage => "the primary is down",
        })
    }
}

/// Returns why planned work on a group must wait at time `wall`; `None` if it may proceed.
/// `foreign` is a foreign Sentinel that monitors the group, if the leader knows of one.
pub fn waits(state: &State, group: &Group, foreign: Option<Address>, wall: Timestamp) -> Option<Waits> {
    match state.header().planned_work.at(wall) {
        PlannedWork::On => waits_for_group(group, foreign, wall),
        PlannedWork::Off => Some(Waits::Off),
        PlannedWork::Paused | PlannedWork::PausedUntil(_) => Some(Waits::Paused),
    }
}

/// Returns why the group's own state blocks planned work, regardless of the cluster-wide switch.
pub fn waits_for_group(group: &Group, foreign: Option<Address>, wall: Timestamp) -> Option<Waits> {
    if let Some(why) = group.config.left_alone(wall) {
        Some(Waits::LeftAlone(why))
    } else if let Some(address) = foreign {
        Some(Waits::ForeignSentinel(address))
    } else if group.failover.is_some() && !defects::is_on(Mutation::JoinsInAFailover) {
        Some(Waits::FailoverOpen)
    } else if group.outage.is_some() {
        Some(Waits::Outage)
    } else {
        None
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group};
    use cfgserver_model::{Automatic, Mode, Outage};
    use cfgserver_state::{Command, Entry, PlannedWorkChange, apply};

    use super::*;

    const WALL: Timestamp = Timestamp(1_000);

    fn state(planned_work: PlannedWork) -> State {
        let mut state = State::default();
        let command = Command::Planned {
            change: PlannedWorkChange::Switch(planned_work),
        };
        apply(&mut state, &Entry::new(command, WALL));
        state
    }

    #[test]
    fn nothing_goes_on_before_an_operator_has_switched_it_on() {
        let waits = |state: &State| waits(state, &group(), None, WALL);
        assert_eq!(waits(&State::default()), Some(Waits::Off));
        assert_eq!(waits(&state(PlannedWork::Paused)), Some(Waits::Paused));
        assert_eq!(
            waits(&state(PlannedWork::PausedUntil(Timestamp(1_001)))),
            Some(Waits::Paused)
        );
        assert_eq!(waits(&state(PlannedWork::PausedUntil(WALL))), None);
        assert_eq!(waits(&state(PlannedWork::On)), None);
    }

    #[test]
    fn groups_that_are_left_to_others_or_in_trouble_wait() {
        let state = state(PlannedWork::On);
        let after = |change: fn(&mut Group)| {
            let mut group = group();
            change(&mut group);
            waits(&state, &group, None, WALL)
        };
        let observed = after(|group| group.config.mode = Mode::Observe);
        assert_eq!(observed, Some(Waits::LeftAlone(LeftAlone::Observed)));
        const MAINTENANCE: Automatic = Automatic::OffUntil(Timestamp(1_001));
        let off = after(|group| group.config.automatic = MAINTENANCE);
        assert_eq!(off, Some(Waits::LeftAlone(LeftAlone::FailoverOff(MAINTENANCE))));
        let outage = after(|group| {
            group.outage = Some(Outage {
                since: WALL,
                votes: 2,
                silent_ms: None,
            })
        });
        assert_eq!(outage, Some(Waits::Outage));
        let foreign = waits(&state, &group(), Some(ADDRESSES[2]), WALL);
        assert_eq!(foreign, Some(Waits::ForeignSentinel(ADDRESSES[2])));
    }
}
