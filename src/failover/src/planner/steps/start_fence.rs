//! Makes every member start as a replica of nobody, whatever its role. A restarted primary then refuses writes and replicas until
//! [`recovery`](crate::planner::rules::recovery) has decided, and a restarted replica confirms nothing until the leader attaches it.
//!
//! Redis does not show its configuration file. So the record says for which process the fence was saved, and how often that process had
//! rewritten its file by then: any later `CONFIG REWRITE` saves the real role instead.

use std::sync::Arc;

use cfgserver_model::{Address, Durability, DurationMs, InstanceInfo, Role, StartFence};

use crate::planner::order::{Action, Order, ResumedRole};
use crate::planner::state::watches::DurabilityWatch;
use crate::planner::steps::plan_builder::PlanBuilder;

/// How often a replica is asked whether it has rewritten its file. The primary is read every second anyway.
const POLL_MS: DurationMs = 5_000;

/// Saves the fence on the next member that lacks it. One at a time, because that interrupts replication for some milliseconds.
pub(crate) fn save_next(builder: &mut PlanBuilder<'_>) {
    let is_saving =
        builder.state.orders.values().any(|sent| matches!(sent.order, Order::SaveFence(_)) && sent.answer.is_none());
    for address in builder.group.members.keys() {
        let Some((info, role)) = unsaved_role(builder, *address) else {
            continue;
        };
        // A replica of nobody has no link to interrupt, and is about to be attached.
        let interrupts = role != ResumedRole::Disconnected;
        if interrupts && is_saving {
            continue;
        }
        builder.order_with_backoff((*address, &info.run_id), Order::SaveFence(role));
        if interrupts && builder.has_order_for(*address) {
            return;
        }
    }
}

/// Saves the fence on a replica of nobody. Returns whether that has been tried.
pub(crate) fn save_while_disconnected(builder: &mut PlanBuilder<'_>, address: Address) -> bool {
    let Some((info, ResumedRole::Disconnected)) = unsaved_role(builder, address) else {
        return true;
    };
    builder.order_with_backoff((address, &info.run_id), Order::SaveFence(ResumedRole::Disconnected));
    false
}

/// Returns a member's INFO and the role to which it must return, if its process lacks the fence and can save it now.
fn unsaved_role(builder: &PlanBuilder<'_>, address: Address) -> Option<(Arc<InstanceInfo>, ResumedRole)> {
    let group = builder.group;
    if !group.config.rewrites_config {
        // Only `cfgserver run` permits that together with `confirming-replicas`, and it starts the instance fenced.
        return None;
    }
    let record = group.active_durability()?;
    let member = builder.answering(address)?;
    let info = member.info.clone();
    let is_ready = group.failover.is_none() && !group.unproven && record.configured.contains(&address);
    if !member.is_trusted() || !is_ready || was_tried(builder, record, address, &info) {
        return None;
    }
    let role = if info.has_stepped_down() {
        ResumedRole::Disconnected
    } else if address == group.primary {
        let serves = info.role == Role::Primary && record.process.as_ref() == Some(&info.run_id);
        serves.then_some(ResumedRole::Primary)?
    } else {
        let follows = info.role == Role::Replica && info.primary == Some(group.primary) && !info.sync_in_progress;
        // A repair tracks its progress by the last order to the instance.
        let is_settled = !builder.state.wrong_since.contains_key(&address) && group.may_attach(address);
        let source = group.endpoint(group.primary, builder.input.fleet.naming());
        (follows && is_settled).then_some(ResumedRole::Replica { primary: source.address, host: source.host })?
    };
    Some((info, role))
}

fn was_tried(builder: &PlanBuilder<'_>, record: &Durability, address: Address, info: &InstanceInfo) -> bool {
    let uncommitted = builder.state.durability.as_deref();
    let uncommitted = uncommitted.and_then(|watch| watch.saved_fences.get(&address));
    let mut known = uncommitted.into_iter().chain(record.fences.get(&address));
    known.any(|fence| fence.process == info.run_id)
}

/// Records the fences that this leader has saved, and drops those that a rewrite has removed.
pub(crate) fn record(builder: &mut PlanBuilder<'_>, watch: &DurabilityWatch, next: &mut Durability) {
    let group = builder.group;
    next.configured.extend(group.members.keys());
    next.fences.extend(watch.saved_fences.clone());
    next.fences.retain(|address, fence| {
        if *address != group.primary && group.failover.is_none() {
            poll(builder, *address);
        }
        group.members.contains_key(address) && follow_rewrites(builder, *address, fence)
    });
}

fn poll(builder: &mut PlanBuilder<'_>, replica: Address) {
    if let Some((info, read_at)) = builder.idle_link(replica)
        && (info.saving.is_none() || builder.is_due(read_at.plus(POLL_MS)))
    {
        builder.act(Action::ReadInfo(replica));
    }
}

/// Updates the count of rewrites. Returns false if somebody has rewritten the file since the fence was saved.
fn follow_rewrites(builder: &PlanBuilder<'_>, address: Address, fence: &mut StartFence) -> bool {
    let Some(info) = builder.state.link_info(address) else {
        return true;
    };
    let saving = info.saving.filter(|_| info.run_id == fence.process);
    let Some(rewrites) = saving.map(|saving| saving.rewrites) else {
        return true;
    };
    // `CONFIG RESETSTAT` sets the count to 0, and leaves the file alone.
    let is_unchanged = rewrites == 0 || fence.rewrites.is_none_or(|known| known == rewrites);
    fence.rewrites = Some(rewrites);
    is_unchanged
}

#[cfg(test)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
    use cfgserver_model::{Instant, RunId};

    use super::*;
    use crate::planner::facts::group::Facts;
    use crate::planner::input::PlannerInput;
    use crate::planner::state::{OrderFailure, PlannerState};
    use crate::planner::testing::scene;

    #[test]
    fn a_fence_that_arrives_while_the_instance_loads_is_tried_again() {
        let (replica, info, now, mut group) = (ADDRESSES[1], healthy_info("b", Role::Replica), Instant(1), group());
        group.members.insert(replica, member("b"));
        group.config.confirming_replicas = 1;
        group.durability = Some(Arc::default());
        let input = PlannerInput { group: &group, ..scene() };
        for (error, is_final) in [("LOADING Redis is loading the dataset in memory", false), ("NOPERM", true)] {
            let mut state = PlannerState::new(Instant(0));
            state.link_opened(replica, Ok(info.clone()), Instant(0));
            state.observe(&input, now);
            let action = Action::Order {
                address: replica,
                run_id: RunId::new("b"),
                order: Order::SaveFence(ResumedRole::Disconnected),
            };
            state.on_action_started(&input, &action, now);
            state.on_order_reply(replica, Err(OrderFailure::Refused(error.into())), now);
            let facts = Facts::new(&input, &state, now);
            let builder = PlanBuilder::new(&facts);
            assert_eq!(was_tried(&builder, &Durability::default(), replica, &info), is_final, "{error}");
        }
    }
}
