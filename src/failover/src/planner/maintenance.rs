//! Maintenance: plans a group while automatic failover is off.
//!
//! Detection, votes, events and the recording of members continue, and a failover whose candidate
//! is committed is finished. Only operators open failovers. Nothing is repaired, except that
//! replicas of a keeper that has left the group or of a former address of the primary, and those that the leader has disconnected, are
//! pointed at the primary. `confirming-replicas` stays in force. A manual switch is adopted, so that clients get the new address.

use cfgserver_model::DurationMs;

use crate::planner::candidates::selection::Selection;
use crate::planner::durability::{start_fence, upkeep};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::stages::no_failover;
use crate::planner::{PlannerInput, adopt, keepers, record_members, repair};

/// How often the wall clock is read again, because it may be corrected before maintenance ends.
const CLOCK_READ_AGAIN_MS: DurationMs = 10_000;

/// Whether a failover is due, but automatic failover is off. `is_replaceable`: the primary was demoted, or has lost its data.
pub(super) fn blocks_failover(input: &PlannerInput<'_>, is_replaceable: bool) -> bool {
    is_on(input) && (input.outage_agreed() || is_replaceable)
}

/// Whether automatic failover is off now.
pub(super) fn is_on(input: &PlannerInput<'_>) -> bool {
    input.group.config.automatic.is_off(input.times.wall)
}

pub(super) fn plan(builder: &mut PlanBuilder<'_>) {
    if let Some(left_ms) = builder.group.config.automatic.remaining_ms(builder.input.times.wall) {
        builder.wake_by(builder.now.plus(left_ms.min(CLOCK_READ_AGAIN_MS)));
    }
    // Refresh the replicas' INFO: the primary's data loss is recorded only once no replica has the data.
    if let Some(since) = builder.state.emptied_at() {
        builder.refresh_info_since(since);
    }
    if let Some(command) = moved_by_hand(builder) {
        builder.propose(command);
        return;
    }
    if builder.input.outage_agreed() {
        match no_failover::others_may_disagree(builder) {
            Some(settled) => builder.wake_by(settled),
            None => no_failover::announce_outage(builder, &Selection::default()),
        }
    } else {
        no_failover::end_outage(builder);
    }
    if !builder.has_proposal() {
        record_members::plan(builder);
    }
    keepers::plan(builder);
    if !builder.input.outage_agreed() {
        start_fence::save_next(builder);
        repair::plan(builder);
        upkeep::plan(builder);
    }
}

/// Returns the command to adopt a manual switch: the recorded primary has for a while been a
/// replica of a member that is a master.
fn moved_by_hand(builder: &mut PlanBuilder<'_>) -> Option<cfgserver_state::Command> {
    match (no_failover::demoted(builder), adopt::followed_by_primary(builder)) {
        (no_failover::DemotionStatus::Yes, Some(command)) => Some(command),
        _ => None,
    }
}
