//! Replaces a primary whose process has ended, as [`ended_primary`] decides.

use cfgserver_model::{DurationMs, Instant};

use crate::planner::case::Case;
use crate::planner::rules::ended_primary;
use crate::planner::rules::ended_primary::Doubt;
use crate::planner::steps::fail_over;
use crate::planner::steps::fail_over::FRESH_INFO_MS;
use crate::planner::steps::plan_builder::PlanBuilder;

/// How often replicas are read while one still shows a link.
const POLL_MS: DurationMs = 250;
/// A failover rests on INFO that was requested at most this long ago: the primary may have finished loading since.
const RECENT_MS: DurationMs = 2_000;

/// Opens a failover if the rule applies. Returns whether other planning has to wait.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) -> bool {
    let Some(due) = overdue_since(builder) else {
        return false;
    };
    let Some(doubt) = ended_primary::doubt(builder) else {
        builder.open_links_early();
        if has_recent_info(builder, due) {
            fail_over::plan(builder, Case::ProcessEnded);
        }
        return true;
    };
    if let Doubt::StillLinked(replica) = doubt.outcome {
        builder.refresh_info_since(due.max(builder.now.minus(POLL_MS - 1)));
        builder.wake_by(builder.now.plus(POLL_MS));
        // INFO from before a crash shows a link too, so there is no case to name yet.
        if builder.info(replica).is_none_or(|(_, read_at)| read_at < due) {
            return false;
        }
    }
    builder.note(Case::ProcessEnded);
    builder.note(doubt.case);
    false
}

/// Returns since when the primary is due to be replaced. Until then, schedules a planning run for that time.
pub(crate) fn overdue_since(builder: &mut PlanBuilder<'_>) -> Option<Instant> {
    let due = ended_primary::due_at(builder)?;
    builder.is_due(due).then_some(due)
}

/// Whether the members have answered a recent request for INFO, or had the time to. Otherwise asks them, or waits.
fn has_recent_info(builder: &mut PlanBuilder<'_>, due: Instant) -> bool {
    let since = due.max(builder.now.minus(RECENT_MS));
    let Some(asked_at) = builder.state.info_asked_at.filter(|at| *at >= since) else {
        builder.refresh_info_since(since);
        builder.wake_by(builder.now.plus(FRESH_INFO_MS));
        return false;
    };
    let (primary, deadline) = (builder.group.primary, asked_at.plus(FRESH_INFO_MS));
    // A process that has finished loading answers at once; one that is still loading may not.
    let is_listening = builder.sees_up(primary) && builder.sighting(primary).is_some_and(|seen| !seen.refused);
    let awaits_primary = is_listening && builder.info(primary).is_none_or(|(_, at)| at < asked_at);
    if awaits_primary && !builder.is_due(deadline) {
        return false;
    }
    !fail_over::waits_for_info(builder, asked_at, deadline)
}
