//! Instances that have left their groups: they must not serve clients.

use super::*;

/// How often an instance that has left is looked at.
const LEFT_LOOK_MS: Age = 5_000;
/// The same of the former primary of a group that was split, to which proxies may still write.
const AWAITED_LOOK_MS: Age = 200;

impl PlannedWatch {
    /// Instances that have left must not serve clients of the group, also while planned work is paused. Adds those that are to
    /// be looked at, with the time of the last look.
    pub(super) fn fence_former(
        &mut self,
        fleet: &mut Fleet<'_>,
        group: &Arc<Group>,
        membership: &Membership,
        former: &mut Vec<(Option<Instant>, GroupId, Address)>,
    ) {
        for address in membership.left.keys() {
            match self.outsiders.fresh(*address, fleet.now) {
                Some(Ok(facts)) if must_detach(fleet.state, (group, membership), *address, facts) => {
                    let run_id = facts.run_id.clone();
                    self.visit(fleet, group.id, *address, VisitOrder::Detach { run_id });
                }
                _ => {
                    let at = self.outsiders.seen.get(address).map(|(_, at)| *at);
                    // Proxies that do not follow yet would write to a former primary that has forgotten its role.
                    let is_awaited = fleet.state.former_primary(group) == Some(*address);
                    let every_ms = if is_awaited { AWAITED_LOOK_MS } else { LEFT_LOOK_MS };
                    if at.is_none_or(|at| fleet.now.since(at) >= every_ms) {
                        former.push((at, group.id, *address));
                    }
                }
            }
        }
    }
}
