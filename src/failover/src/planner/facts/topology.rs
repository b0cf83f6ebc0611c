//! The source from which each member should replicate.
//!
//! | member | replicates from |
//! |---|---|
//! | in the primary's region, or no regions are known | the primary |
//! | in another region, where another replica is the bridge | the bridge |
//! | in another region, itself the bridge or the only replica | the group's keeper; without one, the primary |
//!
//! After a switch, members that are not behind a bridge are first pointed at the new primary,
//! because a keeper has yet to find it.

use cfgserver_model::{Address, Group, InstanceInfo, RunId};

use crate::planner::input::PlannerInput;

/// The instance that a member should replicate from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DesiredSource {
    Primary,
    Bridge(Address),
    Keeper(Address),
}

impl DesiredSource {
    pub(crate) fn of(input: &PlannerInput<'_>, member: Address) -> Self {
        let (group, elsewhere) = (input.group, input.fleet);
        if let Some(bridge) = group.bridge_for(member, |address| elsewhere.region(address)) {
            return Self::Bridge(bridge);
        }
        let keeper = group.keeper.filter(|_| elsewhere.are_apart(group.primary, member));
        keeper.map_or(Self::Primary, Self::Keeper)
    }
}

/// Whether the leader or `cfgserver run` has left a replica disconnected that would otherwise have reconnected by itself. One that waits for
/// its bridge does not count, unless the primary needs it to confirm writes.
pub(crate) fn was_disconnected(input: &PlannerInput<'_>, address: Address, info: &InstanceInfo) -> bool {
    let awaits_bridge = || matches!(DesiredSource::of(input, address), DesiredSource::Bridge(_));
    info.has_stepped_down() && (input.group.manages_minimum() || !awaits_bridge())
}

/// Whether a run id is the primary's. A primary must not become its own replica.
pub(crate) fn is_primary_itself(group: &Group, run_id: &RunId) -> bool {
    let known = group.primary_member().and_then(|member| member.run_id.as_ref());
    run_id.is_real() && known == Some(run_id)
}

/// Whether a source has accepted a replica, and has yet to send it the data. Meanwhile the replica itself shows only that its link is down.
pub(crate) fn is_waiting_for_copy(replica: Address, source: &InstanceInfo) -> bool {
    source.replicas.iter().any(|line| line.address == replica && line.offset == 0)
}
