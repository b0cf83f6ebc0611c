//! The `close` and `reshard` requests: preflight checks, the expected impact, and the resulting
//! work.

use cfgserver_model::text::shell;
use cfgserver_model::{
    Address, BalanceMetric, DurationMs, MigrationOptions, RedisClusterSnapshot, SlotBatch, SlotGoal, SlotOptions,
    SlotSizes, SlotWork, Slots,
};

use super::plan_slots;
use crate::requests::ClusterPreflight;

/// A slot that has been open for this long counts as abandoned rather than migrating.
const LEFT_OPEN_MS: DurationMs = 5_000;

/// The results of the queries that a request needs beyond the snapshot.
#[derive(Clone, Debug, Default)]
pub struct SlotFindings {
    pub sizes: SlotSizes,
    /// Descriptions of the slots that are not closed.
    pub lines: Vec<String>,
    /// Descriptions of the keys that two nodes have with different values.
    pub conflicts: Vec<String>,
    /// The nodes that have conflicting keys.
    pub holders: Vec<Address>,
    /// Why a query failed.
    pub error: Option<String>,
}

/// Returns the slots that `close` handles: open, disputed, misattributed by a primary, or unowned but still assigned in some
/// node's view. Other unowned slots have lost their data, and are left to an operator.
pub fn unsettled_slots(picture: &RedisClusterSnapshot) -> Slots {
    let lines = picture.reachable_nodes().flat_map(|(_, answers)| answers.view.lines());
    let named = Slots::union(lines.map(|(_, line)| &line.slots));
    let primaries = picture.primaries().filter_map(|(.., node)| node.report());
    let misattributed: Vec<Slots> = primaries.map(|report| picture.misattributed_slots(&report.view)).collect();
    Slots::union(
        [&picture.open, &picture.disputed, &picture.uncovered.intersection(&named)].into_iter().chain(&misattributed),
    )
}

pub(crate) fn close(check: &mut ClusterPreflight<'_>, keep: Option<Address>, found: &SlotFindings) {
    let (input, name) = (check.input, &check.input.cluster.name);
    let slots = unsettled_slots(input.snapshot);
    let lost = input.snapshot.uncovered.without(&slots);
    if !lost.is_empty() {
        check.add_line(format!("slots {lost} have no owner and no keys: assign them with CLUSTER ADDSLOTS"));
    }
    if slots.is_empty() {
        return check.add_line("no slot is open or disputed".to_owned());
    }
    let work = input.cluster.work.slots.as_ref();
    let is_busy = work.is_some_and(|work| work.batch.is_some());
    let busy = is_busy.then(|| {
        format!("slots of {name} are being migrated: cfgserver maintenance cancel {} closes them", shell::operand(name))
    });
    check.refuse(
        [input.planned_work_blocker(), busy, input.missing_primary(), found.error.clone()].into_iter().flatten(),
    );
    found.lines.iter().chain(&found.conflicts).for_each(|line| check.add_line(line.clone()));
    match keep {
        Some(keep) if !found.conflicts.is_empty() && !found.holders.contains(&keep) => {
            check.refuse([format!("{keep} has none of the keys that are on two nodes")]);
        }
        _ if found.conflicts.is_empty() => {}
        Some(keep) => {
            check.add_line(format!("For these keys, the copies on {keep} are kept and the others are deleted."))
        }
        None => check.add_line(format!(
            "Their slots stay open until one copy of each is deleted, or: cfgserver redis-cluster close {}",
            shell::operand_with(name, "--keep HOST:PORT")
        )),
    }
    // Keep any operation that is waiting for these slots, so that it continues once they are closed.
    let mut work = work.cloned().unwrap_or_else(|| SlotWork::new(SlotGoal::Close, input.times.log));
    work.batch = Some(SlotBatch { slots, keep, at: input.times.log, ..SlotBatch::default() });
    check.work.begin_slot_work(work);
}

pub(crate) fn reshard(
    check: &mut ClusterPreflight<'_>,
    by: BalanceMetric,
    migration: MigrationOptions,
    found: &SlotFindings,
) {
    let (input, picture) = (check.input, check.input.snapshot);
    check.refuse_if_busy();
    check.refuse(input.unknown_node_blocker());
    if picture.open_ms >= LEFT_OPEN_MS {
        let (slots, name) = (&picture.open, &input.cluster.name);
        check.refuse([format!("slots {slots} are open: cfgserver redis-cluster close {}", shell::operand(name))]);
    }
    if found.error.is_some() {
        return check.refuse(found.error.clone());
    }
    let options = SlotOptions { migration, ..SlotOptions::default() };
    let work = SlotWork::new(SlotGoal::Even(by), input.times.log).with_options(options);
    let planned = plan_slots(input, &work, &found.sizes);
    planned.lines.into_iter().for_each(|line| check.add_line(line));
    check.refuse(planned.refused);
    if !planned.plan.is_empty() {
        check.work.begin_slot_work(SlotWork { plan: planned.plan, rounds: 1, ..work });
    }
}
