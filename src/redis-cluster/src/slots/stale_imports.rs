//! Keeps slots at their source while a replaced target may still have them as importing in its `nodes.conf`.
//!
//! A Valkey primary takes a slot that it imports, under the highest epoch, as soon as the source no longer claims it. A replaced target
//! restarts as a primary. If it hears from the source first, that epoch also wins its former slots back, and its successor deletes their
//! keys at once. So the source must claim those slots until the target has returned, or has left the Redis Cluster.
//!
//! The interrupted batch is completed, and its slots are then migrated back. Clients would miss keys during a rollback.

use cfgserver_model::{ClusterWork, SlotMove, SlotRoute, SlotWork, Slots, StaleImport};
use cfgserver_state::MIGRATION_SAFETY_LEVEL;

use super::{batches, primary_for};
use crate::{ClusterDecision, ClusterInput};

/// Records the slots of a batch whose target was replaced, and forgets those of the targets that are harmless now.
pub(super) fn update(input: &ClusterInput<'_>, work: &mut ClusterWork) {
    let picture = input.snapshot;
    if let Some(batch) = work.slots.as_ref().and_then(|slots| slots.batch.as_ref())
        && !batch.is_atomic
        && let Some(route) = &batch.route
        && let Some((_, successor)) = primary_for(picture, &route.to).filter(|(id, _)| **id != route.to)
        && successor.info().is_some_and(|info| info.release.replicates_open_slots())
        && input.state.header().level >= MIGRATION_SAFETY_LEVEL
    {
        // A slot has only one source, or it would move back and forth.
        let slots = batch.slots.without(&held_slots(work));
        work.stale_imports.entry(route.to.clone()).or_insert(StaleImport { slots, source: route.from });
    }
    work.stale_imports.retain(|id, import| {
        let Some(target) = picture.nodes.get(id) else { return false };
        let is_harmless =
            target.report().is_some_and(|its| its.view.own.primary.is_some() || its.view.marks.is_empty());
        !is_harmless && !import.slots.is_empty() && picture.primary(import.source).is_some()
    });
}

fn held_slots(work: &ClusterWork) -> Slots {
    Slots::union(work.stale_imports.values().map(|import| &import.slots))
}

/// Begins to migrate slots back to their source, unless the work is ending.
pub(super) fn move_back(input: &ClusterInput<'_>, work: &SlotWork) -> Option<ClusterDecision> {
    if work.ends.is_some() {
        return None;
    }
    let picture = input.snapshot;
    let pinned = work.pinned.as_ref().map(|(slots, _)| slots.clone()).unwrap_or_default();
    let back = input.cluster.work.stale_imports.values().find_map(|import| {
        let (to, source) = picture.primary(import.source)?;
        let away = import.slots.without(&source.slots).without(&pinned);
        let first = away.first()?;
        let (from, _, owner) = picture.primaries().find(|(.., node)| node.slots.contains(first))?;
        Some(SlotMove { route: SlotRoute { from, to: to.clone() }, slots: away.intersection(&owner.slots), bytes: 0 })
    })?;
    Some(batches::begin(input, work, &back))
}

/// Returns the first planned move, without the slots that must stay at their source.
pub(super) fn first_free_move(input: &ClusterInput<'_>, work: &SlotWork) -> Option<SlotMove> {
    let held = held_slots(&input.cluster.work);
    work.plan.moves.iter().find_map(|planned| {
        let slots = planned.slots.without(&held);
        let bytes = planned.bytes_of(&slots);
        (!slots.is_empty()).then(|| SlotMove { route: planned.route.clone(), slots, bytes })
    })
}

/// Returns why some of the planned slots must wait.
pub(super) fn blocker(input: &ClusterInput<'_>, work: &SlotWork) -> Option<String> {
    let remaining = work.remaining_slots();
    input.cluster.work.stale_imports.iter().find_map(|(id, import)| {
        let slots = import.slots.intersection(&remaining);
        let address = input.snapshot.nodes.get(id)?.address;
        let remedy = format!("Start it, or run: cfgserver redis-cluster replace {address}");
        (!slots.is_empty()).then(|| format!("{address} failed while it imported slots {slots}. {remedy}"))
    })
}
