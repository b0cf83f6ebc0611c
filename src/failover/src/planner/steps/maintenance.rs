//! Maintenance: plans a group while automatic failover is off.
//!
//! Detection, votes, events and the recording of members continue, and a failover whose candidate
//! is committed is finished. Only operators open failovers. Nothing is repaired, except that
//! replicas of a keeper that has left the group or of a former address of the primary, and those that the leader has disconnected, are
//! pointed at the primary. `confirming-replicas` stays in force. A manual switch is adopted, so that clients get the new address.

use cfgserver_model::DurationMs;

use crate::planner::case::Case;
use crate::planner::facts::member::Process;
use crate::planner::rules::outage;
use crate::planner::rules::selection::Selection;
use crate::planner::steps::fail_over::DemotionStatus;
use crate::planner::steps::plan_builder::PlanBuilder;
use crate::planner::steps::{fail_over, keepers, record_members, repair, start_fence, upkeep};

/// How often the wall clock is read again, because it may be corrected before maintenance ends.
const CLOCK_READ_AGAIN_MS: DurationMs = 10_000;

pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
    if let Some(left_ms) = builder.group.config.automatic.remaining_ms(builder.input.times.wall) {
        builder.wake_by(builder.now.plus(left_ms.min(CLOCK_READ_AGAIN_MS)));
    }
    // Refresh the replicas' INFO: the primary's data loss is recorded only once no replica has the data.
    if let Some(since) = builder.state.emptied_at() {
        builder.refresh_info_since(since);
    }
    if matches!(fail_over::demotion(builder), DemotionStatus::Yes) && fail_over::adopts_source_of_primary(builder) {
        return;
    }
    let has_restarted = builder.primary().is_some_and(|primary| primary.process == Process::Restarted);
    if has_restarted || builder.state.blocked_since().is_some() {
        builder.note(Case::FailoverOff);
    }
    if builder.input.outage_agreed() {
        match outage::others_may_disagree(builder) {
            Some(settled) => builder.wake_by(settled),
            None => fail_over::announce_outage(builder, &Selection::default()),
        }
    } else {
        fail_over::end_outage(builder);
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
