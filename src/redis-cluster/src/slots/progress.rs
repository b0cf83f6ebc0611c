//! Drives slot work between batches, and ends it.

use cfgserver_model::text::shell;
use cfgserver_model::{
    AbortedSlotWork, BalanceMetric, ClusterNodeId, ClusterWork, DurationMs, ObservedClusterNode, RedisClusterSnapshot,
    SlotGoal, SlotWork,
};

use super::{PlannedSlots, SlotJob, batches, epochs, members, stale_imports};
use crate::{ClusterDecision, ClusterInput, ClusterOrder, OrderKind};

/// Maximum number of plans for one goal.
const ROUNDS_MAX: u32 = 4;
/// An external migration counts as finished when no slot has been open for this long. `redis-cli
/// --cluster reshard` opens one slot after another.
const QUIET_MS: DurationMs = 3_000;

/// Returns the primary of a node's shard, or the node itself if it is in no shard with slots.
pub fn primary_for<'a>(
    picture: &'a RedisClusterSnapshot,
    id: &ClusterNodeId,
) -> Option<(&'a ClusterNodeId, &'a ObservedClusterNode)> {
    let (id, node) = picture.nodes.get_key_value(id)?;
    node.shard.map_or(Some((id, node)), |shard| picture.primary(shard))
}

pub(crate) fn next(input: &ClusterInput<'_>) -> ClusterDecision {
    let (picture, name) = (input.snapshot, &input.cluster.name);
    let returns = members::reattach_former_primaries(input);
    let Some(slots) = input.cluster.work.slots.as_ref().filter(|_| returns == ClusterDecision::Idle) else {
        return returns;
    };
    if slots.goal == SlotGoal::Found {
        return found(input);
    }
    if let Some(why) = input.unknown_node_blocker() {
        return ClusterDecision::Blocked(why);
    }
    if input.cluster.work.replacing.is_some() {
        return ClusterDecision::InProgress("waiting for a node replacement".to_owned());
    }
    if let Some(why) = input.missing_primary() {
        return ClusterDecision::Blocked(why);
    }
    // Finish the joins first: nodes disagree about the topology until all of them know the new nodes.
    let joins = members::join(input, &slots.plan.joining);
    if joins != ClusterDecision::Idle {
        return joins;
    }
    if picture.others_migrated_ms.is_some_and(|ms| ms < QUIET_MS) {
        return ClusterDecision::Blocked(match picture.open.is_empty() {
            true => "another program is migrating slots".to_owned(),
            false => format!(
                "another program has opened slots {}. If it has exited: cfgserver redis-cluster close {}",
                picture.open,
                shell::operand(name)
            ),
        });
    }
    if let Some(why) = input.instability() {
        return ClusterDecision::Blocked(why);
    }
    if let Some(decision) = stale_imports::move_back(input, slots) {
        return decision;
    }
    if let Some(first) = stale_imports::first_free_move(input, slots) {
        return batches::begin(input, slots, &first);
    }
    if let Some(why) = stale_imports::blocker(input, slots) {
        return ClusterDecision::Blocked(why);
    }
    match members::leave(input, slots) {
        ClusterDecision::Idle => ClusterDecision::job(SlotJob::Plan),
        next => next,
    }
}

/// Gives all slots to the only node. Shards are added as to any other Redis Cluster.
fn found(input: &ClusterInput<'_>) -> ClusterDecision {
    let Some((node, answers)) = input.snapshot.reachable_nodes().next() else {
        return ClusterDecision::Blocked("its first node is not responding".to_owned());
    };
    let is_empty = answers.instance_info.keys == 0 && answers.view.others.is_empty() && !answers.view.knows_slots();
    if is_empty {
        return ClusterDecision::order(vec![ClusterOrder::new(node.address, answers, OrderKind::Found)]);
    }
    ClusterDecision::record(input.work_with(|slots| match input.snapshot.uncovered.is_empty() {
        true => slots.goal = SlotGoal::Shape,
        false => slots.fail(format!("{} is no longer empty", node.address)),
    }))
}

/// Returns the work updated with a new plan: it continues with that plan, finishes, or fails.
pub fn adopt_slot_plan(input: &ClusterInput<'_>, planned: PlannedSlots) -> ClusterWork {
    let mut work = input.work();
    let Some(mut slots) = work.slots.take() else {
        return work;
    };
    let is_late = slots.rounds >= ROUNDS_MAX;
    let changes_nodes = !planned.plan.joining.is_empty() || !planned.plan.leaving.is_empty();
    // Balance by load only once: a slot's statistics restart when it moves, so a second plan would be wrong.
    let is_once = slots.goal == SlotGoal::Even(BalanceMetric::Load) && slots.rounds > 0;
    if !planned.refused.is_empty() && !is_once {
        slots.fail(planned.refused.join("; "));
    } else if is_late && changes_nodes {
        slots.fail(format!("the target was not reached after {ROUNDS_MAX} plans"));
    } else if planned.plan.is_empty() || is_late || is_once {
        let Some((_, why)) = slots.pinned.clone().filter(|_| !planned.is_balanced) else {
            return work;
        };
        slots.fail(why);
    } else {
        if slots.goal == SlotGoal::Shape && !planned.plan.moves.is_empty() {
            slots.goal = SlotGoal::EvenShape;
        }
        (slots.plan, slots.rounds) = (planned.plan, slots.rounds + 1);
    }
    work.slots = Some(slots);
    work
}

/// Updates the plan to match the nodes, and ends work of which nothing is left.
pub(crate) fn drop_ended(input: &ClusterInput<'_>, work: &mut ClusterWork) {
    members::note_absent(input, work);
    // This comes first, because `epochs` points the batch at the target's successor.
    stale_imports::update(input, work);
    epochs::update(input, work);
    let Some(mut slots) = work.slots.take_if(|slots| slots.batch.is_none()) else {
        return;
    };
    members::drop_ended(input, work, &mut slots);
    follow_primaries(input.snapshot, &mut slots);
    let is_over = slots.plan.is_empty() && (slots.ends.is_some() || slots.goal == SlotGoal::Close);
    match is_over {
        true => work.halted = slots.ends.map(|end| AbortedSlotWork { goal: slots.goal, end, options: slots.options }),
        false => work.slots = Some(slots),
    }
}

/// Updates the plan to name each shard by its current primary, since a former one may be replaced.
fn follow_primaries(picture: &RedisClusterSnapshot, slots: &mut SlotWork) {
    let takers = slots.plan.moves.iter_mut().map(|one| &mut one.route.to);
    for id in takers.chain(slots.plan.joining.iter_mut().filter_map(|node| node.copies.as_mut())) {
        if let Some((primary, _)) = primary_for(picture, id) {
            id.clone_from(primary);
        }
    }
}
