//! Fences instances that have left their groups, so that they do not serve clients.

use super::*;

/// Polling interval for an instance that has left its group.
const LEFT_POLL_MS: DurationMs = 5_000;
/// Polling interval for the former primary of a split group, to which proxies may still write.
const AWAITED_POLL_MS: DurationMs = 200;

impl PlannedWorkReconciler {
    /// Detaches former members that could serve the group's clients, even while planned work is
    /// paused. Adds those that are due for a poll to `former`, with the time of their last poll.
    pub(super) fn fence_former(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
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
                    let every_ms = if is_awaited { AWAITED_POLL_MS } else { LEFT_POLL_MS };
                    if at.is_none_or(|at| fleet.now.since(at) >= every_ms) {
                        former.push((at, group.id, *address));
                    }
                }
            }
        }
    }
}
