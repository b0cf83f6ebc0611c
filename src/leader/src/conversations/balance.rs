//! Handles `CFG BALANCE` on the leader: runs the preflight checks and commits the placement goals
//! to the log.

use cfgserver_maintenance::planned_work::check_balance;
use cfgserver_model::RequestedBy;
use cfgserver_protocol::{BalanceRequest, WriteError, WriteReply};
use cfgserver_state::Command;
use tracing::info;

use super::redis_clusters::fresh_snapshots;
use crate::conversations::checked_change::{AppliedChange, CheckedChange};
use crate::conversations::{LeaderContext, LeaderObservations};

/// Plans a rebalance and, unless the request is a dry run, commits a placement goal for each
/// primary that has to move.
pub(super) async fn balance(
    context: &dyn LeaderContext,
    request: &BalanceRequest,
    by: RequestedBy,
) -> Result<WriteReply, WriteError> {
    let mut checked = CheckedChange::new(context, by, "the fleet");
    loop {
        let (term, state) = checked.next_check()?;
        let fresh = fresh_snapshots(context, &state, state.redis_clusters().collect()).await;
        let seen = LeaderObservations { fresh, ..LeaderObservations::new(context, term, &state) };
        let times = state.times(context.times());
        let (plan, change) = check_balance(&state, request, &seen, times, seen.now);
        if request.check || plan.moves.is_empty() {
            return WriteReply::document(&plan);
        }
        if !plan.refused.is_empty() {
            let reasons = plan.refused.join("; ");
            return Err(WriteError::RefusedWithCode(format!("CANNOTBALANCE {reasons}")));
        }
        if let Some(AppliedChange { revision, .. }) = checked.propose(Command::Planned { change }).await? {
            let (moves, reason) = (plan.moves.len(), &request.reason);
            info!(target: "cfgserver::control", revision, moves, reason, "rebalancing primaries");
            return WriteReply::document(&plan);
        }
    }
}
