//! Keeps the primary's `min-replicas-to-write` at the setting, or at the number of its replicas if that is less, and keeps the record true.
//!
//! What lowers the protection or adds a confirmer is committed first. What raises it, gives a confirmer up or accepts a new process is
//! committed last, once enough replicas have passed the primary's offset of that moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, Durability, DurationMs, InstanceInfo, Instant, MinimumProblem, Role, RunId, WriteMinimum,
};
use cfgserver_state::Command;

use crate::planner::facts::group::Facts;
use crate::planner::facts::witnesses::offset_in_stream;
use crate::planner::order::{Action, Order};
use crate::planner::state::OrderLinkState;
use crate::planner::state::watches::{Barrier, DurabilityWatch};
use crate::planner::steps::plan_builder::{LastOrderStatus, PlanBuilder};
use crate::planner::steps::start_fence;

/// How often the primary is read. Writes pause for this long when its last replica dies.
const POLL_MS: DurationMs = 1_000;
/// The same while replicas attach to a new primary, which cannot be replaced until they count.
const POLL_AFTER_SWITCH_MS: DurationMs = 100;
const AFTER_SWITCH_MS: DurationMs = 3_000;

/// Plans the next commit and orders. Called last, while no promotion is pending and the primary is not agreed to be down.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
    let Some(record) = builder.group.durability.as_deref().filter(|_| !builder.group.unproven) else {
        return;
    };
    let mut next = record.clone();
    clear_former_primaries(builder, &mut next);
    if let Some(watch) = builder.state.durability.as_deref() {
        add_confirmers(builder, &mut next);
        note_covered_members(builder, &mut next);
        start_fence::record(builder, watch, &mut next);
        if let Some(primary) = poll(builder, watch) {
            follow_primary(builder, &primary, &mut next);
            if next == *record {
                enforce_minimum(builder, watch, &primary, &mut next);
            }
        }
    }
    if next != *record && !builder.has_proposal() {
        let (group, on) = builder.target();
        builder.propose(Command::Durability { group, on, record: Box::new(next) });
    }
}

/// Adds the instances that the primary lists, and the members that answer, which may be pointed at it next.
fn add_confirmers(builder: &PlanBuilder<'_>, next: &mut Durability) {
    for address in present(builder) {
        if !defects::is_on(Mutation::ConfirmerNotRecorded) {
            next.confirmers.entry(address).or_default();
        }
    }
}

/// A member that replicates the primary's stream has nothing else, so whatever it loses later was not confirmed.
fn note_covered_members(builder: &PlanBuilder<'_>, next: &mut Durability) {
    let group = builder.group;
    next.covered.retain(|address| group.members.contains_key(address));
    next.covered.insert(group.primary);
    for (address, _) in group.replicas() {
        let info = builder.answer(*address).filter(|info| info.is_streaming());
        if info.is_some_and(|info| offset_in_stream(next, &info).is_some()) {
            next.covered.insert(*address);
        }
    }
}

fn present(facts: &Facts<'_>) -> BTreeSet<Address> {
    let group = facts.group;
    let primary = facts.info(group.primary).filter(|_| facts.is_connected(group.primary));
    let listed = primary.iter().flat_map(|(info, _)| &info.replicas).map(|line| line.address);
    let answering =
        group.replicas().filter(|(address, member)| member.quarantine.is_none() && facts.accepts_commands(**address));
    let all = listed.chain(answering.map(|(address, _)| *address));
    all.filter(|address| *address != group.primary).collect()
}

pub(crate) fn present_at(
    facts: &Facts<'_>,
    record: &Durability,
    known: &BTreeMap<Address, Instant>,
) -> BTreeMap<Address, Instant> {
    let present = present(facts);
    let at = |address: &Address| known.get(address).copied().filter(|_| !present.contains(address));
    record.confirmers.keys().map(|address| (*address, at(address).unwrap_or(facts.now))).collect()
}

/// Returns the last poll of the primary, unless the next one is due.
fn poll(builder: &mut PlanBuilder<'_>, watch: &DurabilityWatch) -> Option<Arc<InstanceInfo>> {
    let primary = builder.group.primary;
    let (info, facts_at) = builder.idle_link(primary)?;
    let is_new = builder.state.switch_known.is_some_and(|(_, at)| builder.now.since(at) < AFTER_SWITCH_MS);
    let is_attaching = is_new
        && builder
            .group
            .durability
            .as_ref()
            .is_some_and(|record| record.required < builder.group.config.confirming_replicas);
    let lacks_offset = watch.barrier.as_ref().is_some_and(|barrier| barrier.offset.is_none());
    let due = facts_at.plus(if is_attaching { POLL_AFTER_SWITCH_MS } else { POLL_MS });
    if info.write_minimum == WriteMinimum::NotRead || lacks_offset || builder.is_due(due) {
        builder.act(Action::ReadInfo(primary));
        return None;
    }
    last_poll(builder)
}

/// Returns the last reply on the primary's order connection, if that has its settings and shows a primary that serves.
fn last_poll(facts: &Facts<'_>) -> Option<Arc<InstanceInfo>> {
    let Some(OrderLinkState::Open { info, .. }) = facts.state.links.get(&facts.group.primary) else {
        return None;
    };
    let is_usable = info.write_minimum != WriteMinimum::NotRead && info.role == Role::Primary && !info.loading;
    is_usable.then(|| facts.input.with_resolved_names(info.clone()))
}

fn unidentified(primary: &InstanceInfo) -> u32 {
    primary.acking_replicas.anonymous.saturating_add(u32::try_from(primary.named_replicas.len()).unwrap_or(u32::MAX))
}

/// Makes the changes that must be committed before the primary gets another value.
fn follow_primary(builder: &PlanBuilder<'_>, primary: &InstanceInfo, next: &mut Durability) {
    let stream = primary.lineage.as_ref().map(|lineage| lineage.replid.clone());
    if next.process.as_ref() != Some(&primary.run_id) || next.stream != stream {
        (next.process, next.stream, next.required) = (Some(primary.run_id.clone()), stream, 0);
    }
    next.unidentified = next.unidentified.max(unidentified(primary));
    let minimum = builder.group.config.confirming_replicas.min(primary.acking_replicas.all);
    if minimum > next.minimum || !defects::is_on(Mutation::MinimumNeverLowered) {
        next.minimum = minimum;
    }
    if primary.write_minimum == WriteMinimum::Unreadable {
        (next.minimum, next.problem) = (0, Some(MinimumProblem::Denied));
    }
    if !defects::is_on(Mutation::LoweredWithoutCommit) {
        next.required = next.required.min(next.minimum).min(primary.write_minimum.in_force());
    }
}

fn has_minimum(primary: &InstanceInfo, replicas: u32) -> bool {
    if replicas == 0 { !primary.needs_replicas } else { primary.write_minimum.in_force() == replicas }
}

/// Gives the primary the committed value, and passes the barrier once that is in force.
fn enforce_minimum(
    builder: &mut PlanBuilder<'_>,
    watch: &DurabilityWatch,
    primary: &InstanceInfo,
    next: &mut Durability,
) {
    let (address, replicas) = (builder.group.primary, next.minimum);
    if primary.write_minimum != WriteMinimum::Unreadable {
        next.problem = last_result(builder, address, replicas).unwrap_or(next.problem);
    }
    next.problem.take_if(|problem| *problem == MinimumProblem::Unsaved);
    if !has_minimum(primary, replicas) {
        return require(builder, (address, &primary.run_id), replicas);
    }
    if replicas > 0 {
        next.problem = None;
    }
    let Some(Barrier { goal, offset: Some((offset, read_at)), .. }) = &watch.barrier else {
        return;
    };
    let has_passed = |(address, process): (&Address, &Option<RunId>)| {
        let info = builder.answer(*address).filter(|info| Some(&info.run_id) == process.as_ref())?;
        (offset_in_stream(goal, &info)? >= *offset).then(|| info.run_id.clone())
    };
    let passed = BTreeSet::from_iter(goal.confirmers.iter().filter_map(has_passed));
    if passed.len() >= goal.required as usize || defects::is_on(Mutation::TrustedTooEarly) {
        *next = Durability { problem: next.problem, ..goal.clone() };
    } else {
        builder.refresh_info_since(watch.polled_at.max(*read_at));
    }
}

/// Returns the barrier for the record that the present observations would justify, if that differs from the committed one.
pub(crate) fn barrier(facts: &Facts<'_>, record: &Durability, watch: &DurabilityWatch) -> Option<Barrier> {
    let is_in_force = |primary: &Arc<InstanceInfo>| record.minimum > 0 && has_minimum(primary, record.minimum);
    let primary = last_poll(facts).filter(is_in_force)?;
    // Saving the fence gives the primary a new stream, which would end the protection again.
    let fence = record.fences.get(&facts.group.primary);
    if facts.group.config.rewrites_config && fence.is_none_or(|fence| fence.process != primary.run_id) {
        return None;
    }
    let stays = |address: &Address| {
        let absent_ms = watch.present_at.get(address).map_or(0, |at| facts.now.since(*at));
        let is_ours = facts.group.members.contains_key(address) || facts.input.fleet.joins_at(facts.group.id, *address);
        absent_ms == 0 || is_ours && facts.group.config.accept_loss_after_ms.is_none_or(|ms| absent_ms < ms)
    };
    let process = |(address, known): (&Address, &Option<RunId>)| {
        let present = facts.answer(*address).map(|info| info.run_id.clone());
        (*address, present.or_else(|| known.clone()))
    };
    let goal = Durability {
        required: record.minimum,
        confirmers: record.confirmers.iter().filter(|(address, _)| stays(address)).map(process).collect(),
        unidentified: unidentified(&primary),
        ..record.clone()
    };
    if goal == *record {
        return None;
    }
    let known = watch.barrier.clone().filter(|known| known.goal == goal);
    let mut barrier = known.unwrap_or(Barrier { goal, since: facts.now, offset: None });
    if let Some(OrderLinkState::Open { facts_at, reading: false, .. }) = facts.state.links.get(&facts.group.primary)
        && watch.polled_at >= barrier.since
    {
        barrier.offset.get_or_insert((primary.primary_offset, *facts_at));
    }
    Some(barrier)
}

/// Takes `min-replicas-to-write` from replicas, where it would stop writes after a promotion. Without the setting, takes it from the
/// primary too, and that order saves every member's real role.
fn clear_former_primaries(builder: &mut PlanBuilder<'_>, next: &mut Durability) {
    let group = builder.group;
    // Send nothing during a failover or repair: they track their progress by the last order to an instance.
    let is_settled = |address: &&Address| group.failover.is_none() && !builder.state.wrong_since.contains_key(address);
    for address in Vec::from_iter(group.members.keys().filter(is_settled).copied()) {
        let Some((info, run_id)) = builder.answer(address).zip(builder.recorded_process(address)) else {
            continue;
        };
        let is_cleared = if address == group.primary { !group.manages_minimum() } else { info.role == Role::Replica };
        if !is_cleared {
            continue;
        }
        if !next.configured.contains(&address) || group.manages_minimum() && !info.needs_replicas {
            continue;
        }
        if !info.needs_replicas && last_result(builder, address, 0).is_some() {
            next.configured.remove(&address);
        } else {
            require(builder, (address, &run_id), 0);
        }
    }
}

/// Returns how the last order to an instance ended, if it required so many replicas and got a reply.
pub(crate) fn last_result(
    builder: &PlanBuilder<'_>,
    address: Address,
    replicas: u32,
) -> Option<Option<MinimumProblem>> {
    let LastOrderStatus::Ended(last) =
        builder.last_order(address, builder.state.durability_ended_at, |order| *order == Order::Require { replicas })
    else {
        return None;
    };
    match last.answer.as_ref()? {
        Ok(_) => Some(None),
        Err(failure) if failure.is_lasting_refusal() => Some(Some(MinimumProblem::Denied)),
        Err(_) => None,
    }
}

fn require(builder: &mut PlanBuilder<'_>, instance: (Address, &RunId), replicas: u32) {
    builder.order_with_backoff(instance, Order::Require { replicas });
}

#[cfg(test)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};

    use super::*;
    use crate::planner::input::PlannerInput;
    use crate::planner::state::{OrderFailure, PlannerState};
    use crate::planner::testing::scene;

    #[test]
    fn orders_that_fail_in_turn_keep_their_backoff() {
        let (replica, run_id, mut group) = (ADDRESSES[1], RunId::new("b"), group());
        group.members.insert(replica, member("b"));
        group.config.confirming_replicas = 1;
        group.durability = Some(Arc::default());
        let input = PlannerInput { group: &group, ..scene() };
        for failure in [OrderFailure::LeaseLost, OrderFailure::Refused("NOPERM".into())] {
            let mut state = PlannerState::new(Instant(0));
            state.link_opened(replica, Ok(healthy_info("b", Role::Replica)), Instant(0));
            let mut is_sent = |order, now| {
                state.observe(&input, now);
                let facts = Facts::new(&input, &state, now);
                let mut builder = PlanBuilder::new(&facts);
                builder.order_with_backoff((replica, &run_id), order);
                let Some(action @ Action::Order { .. }) = builder.finish().actions.pop() else {
                    return false;
                };
                state.on_action_started(&input, &action, now);
                state.on_order_reply(replica, Err(failure.clone()), now);
                true
            };
            for (ms, expected) in [(1, true), (2, false), (1_000, true), (1_001, false)] {
                for order in [Order::Disconnect, Order::Require { replicas: 0 }] {
                    assert_eq!(is_sent(order, Instant(ms)), expected, "{failure:?} at {ms} ms");
                }
            }
        }
    }
}
