//! Primary placement: resolves competing goals for where a group's primary should run.
//!
//! | goal, highest priority first | record |
//! |---|---|
//! | an operator takes the instance out of the group | [`Membership::leaving`](cfgserver_model::Membership) |
//! | no primary on a drained host | [`Drain`](cfgserver_model::Drain) |
//! | back on the host that was drained | [`Drain::primaries`](cfgserver_model::Drain) |
//! | primaries spread over hosts and zones | [`Group::wish`] |
//!
//! The next primary must satisfy the goal that moves it and all higher-priority goals. A goal waits
//! while one of higher priority is open.

use std::collections::BTreeMap;

use cfgserver_model::{Address, Group, GroupId, Sighting};
use cfgserver_state::State;

use super::instances::GroupView;

/// A reason to move a group's primary. Variants are ordered by priority, highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PlacementGoal {
    /// Move off an instance that is leaving the group.
    Leave,
    /// Move off a drained host.
    Drain,
    /// Move back to this instance, whose host is no longer drained.
    Return(Address),
    /// Move to this instance, for a rebalance or region switch.
    Spread(Address),
}

impl PlacementGoal {
    /// Returns a group's open goal of highest priority; `None` if its primary is where it should
    /// be.
    pub(super) fn highest_priority(state: &State, group: &Group) -> Option<Self> {
        let primary = group.primary;
        if leaves(state, group.id, primary) {
            return Some(Self::Leave);
        }
        if state.is_on_drained_host(group, primary) {
            return Some(Self::Drain);
        }
        let returning = state.drains().filter(|(_, drain)| !drain.is_active());
        let mut taken = returning.filter_map(|(_, drain)| drain.primaries.get(&group.id));
        let back = taken.find(|taken| taken.address != primary);
        let wish = || group.wish.as_ref().map(|wish| Self::Spread(wish.to));
        back.map(|taken| Self::Return(taken.address)).or_else(wish)
    }

    /// Selects the next primary for this goal, or explains why no instance qualifies now.
    pub(super) fn destination(self, look: GroupView<'_>) -> Result<Address, String> {
        let (state, group) = (look.state, look.group);
        let successors = look.successors();
        let is_free = |address: &Address| !state.is_on_drained_host(group, *address);
        let stays = |address: &Address| !leaves(state, group.id, *address);
        let found = match self {
            Self::Leave => {
                let best = successors.best_of(|address| stays(address) && is_free(address));
                // If all remaining replicas are in other regions, the group is moving there.
                best.or_else(|| look.remote_successor(|address| stays(address) && is_free(address)))
            }
            // A drain takes priority: it promotes even a leaving instance if no other one can take over.
            Self::Drain => {
                let best = successors.best_of(|address| stays(address) && is_free(address));
                best.or_else(|| successors.best_of(is_free))
            }
            Self::Return(to) | Self::Spread(to) => match look.blocker(to) {
                Some(why) => return Err(format!("{to} {why}")),
                None if !may_lead(state, group, to) => return Err(format!("{to} must not become a primary right now")),
                None => Some(to),
            },
        };
        found.ok_or_else(|| successors.describe_ineligible())
    }
}

/// Whether an instance may become the primary for a lower-priority goal: it is neither leaving the
/// group nor on a drained host.
pub(super) fn may_lead(state: &State, group: &Group, address: Address) -> bool {
    !leaves(state, group.id, address) && !state.is_on_drained_host(group, address)
}

/// Whether an instance is to leave its group.
fn leaves(state: &State, group: GroupId, address: Address) -> bool {
    let membership = state.membership(group);
    membership.is_some_and(|membership| membership.leaving.contains(&address))
}

/// One node's sightings of a group's instances.
pub(super) type GroupSightings = BTreeMap<Address, Sighting>;
