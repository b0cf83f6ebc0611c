//! Promotes the second candidate of a coordinated failover that splits a group in two.
//!
//! It is promoted after the first one, whose fork point shows where their shared history ends. One
//! log entry then assigns each its group. Until then no client writes to either, and the old
//! primary can still take its role back.

use std::sync::Arc;

use cfgserver_model::{DurationMs, Failover, FailoverAbortReason, Fork, InstanceInfo, Role, SplitCandidate};
use cfgserver_state::{Command, SwitchProof};

use crate::planner::order::{Action, Order};
use crate::planner::state::{FailoverAttempt, OrderFailure};
use crate::planner::steps::plan_builder::{LastOrderStatus, OrderLinkStatus, PlanBuilder};
use crate::planner::steps::promote::abort::abort;
use crate::planner::steps::promote::fence::RETRY_MS;

/// Timeout for the second promotion, during which the clients of both halves wait.
const TIMEOUT_MS: DurationMs = 2_000;

enum TwinStatus {
    Promoted(Arc<InstanceInfo>),
    Wait,
    /// The second candidate cannot be promoted, for this reason.
    Lost(Arc<str>),
}

/// Promotes the second candidate, and completes the failover. `first` is INFO of the first one, which is a master by now.
pub(crate) fn promote(
    builder: &mut PlanBuilder<'_>,
    failover: &Failover,
    attempt: &FailoverAttempt,
    first: &InstanceInfo,
    twin: &SplitCandidate,
) {
    match second(builder, attempt, first, twin) {
        TwinStatus::Promoted(info) => {
            let (group, on) = builder.target();
            builder.propose(Command::CompleteSplit {
                group,
                on,
                epoch: failover.epoch,
                proof: SwitchProof::of(first),
                twin: SwitchProof::of(&info),
            });
        }
        TwinStatus::Lost(why) => {
            let why = format!("{}: {why}", twin.address);
            abort(builder, failover, FailoverAbortReason::Candidate(why.into()));
        }
        TwinStatus::Wait => {
            let is_promote = |order: &Order| *order == Order::Promote;
            let since = match builder.last_order(failover.candidate, attempt.entered_at, is_promote) {
                LastOrderStatus::Ended(memory) => memory.at,
                LastOrderStatus::None | LastOrderStatus::InFlight => attempt.entered_at,
            };
            let deadline = since.plus(TIMEOUT_MS);
            if builder.now >= deadline {
                abort(builder, failover, FailoverAbortReason::Timeout);
            } else {
                builder.wake_by(deadline);
            }
        }
    }
}

fn second(
    builder: &mut PlanBuilder<'_>,
    attempt: &FailoverAttempt,
    first: &InstanceInfo,
    twin: &SplitCandidate,
) -> TwinStatus {
    let is_promote = |order: &Order| *order == Order::Promote;
    match builder.last_order(twin.address, attempt.entered_at, is_promote) {
        LastOrderStatus::InFlight => return TwinStatus::Wait,
        LastOrderStatus::Ended(memory) => match &memory.answer {
            Some(Ok(Some(info))) if info.run_id != twin.run_id => return TwinStatus::Lost("restarted".into()),
            Some(Ok(Some(info))) if info.role == Role::Primary => return TwinStatus::Promoted(info.clone()),
            Some(Ok(Some(_))) => return TwinStatus::Lost("stayed a replica".into()),
            Some(Err(OrderFailure::OtherProcess)) => return TwinStatus::Lost("restarted".into()),
            Some(Err(OrderFailure::Unreachable)) => return TwinStatus::Lost("connection refused".into()),
            Some(Err(OrderFailure::Refused(text))) => return TwinStatus::Lost(format!("refused: {text}").into()),
            Some(Ok(None) | Err(OrderFailure::LeaseLost | OrderFailure::Unknown | OrderFailure::Unsaved)) | None => {
                let retry_at = memory.at.plus(RETRY_MS);
                if builder.now < retry_at {
                    builder.wake_by(retry_at);
                    return TwinStatus::Wait;
                }
            }
        },
        LastOrderStatus::None => {}
    }
    let (info, facts_at, reading) = match builder.link(twin.address, &twin.run_id) {
        OrderLinkStatus::Ready { info, facts_at, reading } => (info, facts_at, reading),
        OrderLinkStatus::OtherProcess => return TwinStatus::Lost("restarted".into()),
        OrderLinkStatus::Refused => return TwinStatus::Lost("connection refused".into()),
        OrderLinkStatus::NotYet => return TwinStatus::Wait,
    };
    let is_of_stage = facts_at >= attempt.entered_at;
    if is_of_stage && info.role == Role::Primary {
        // A former leader has already promoted the twin.
        return TwinStatus::Promoted(info);
    }
    let has_all = Fork::of(first).is_some_and(|fork| info.replica_offset + 1 >= fork.first);
    if is_of_stage && has_all {
        if !builder.order_in_flight(twin.address) {
            builder.order(twin.address, &twin.run_id, Order::Promote);
        }
    } else if is_of_stage && !info.primary_link_up {
        return TwinStatus::Lost("has less data than the other candidate".into());
    } else if !reading {
        builder.act(Action::ReadInfo(twin.address));
    }
    TwinStatus::Wait
}
