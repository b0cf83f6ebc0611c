//! Promotes the second candidate of a coordinated failover that splits a group in two.
//!
//! It is promoted after the first one, whose fork point shows where their shared history ends. One
//! log entry then assigns each its group. Until then no client writes to either, and the old
//! primary can still take its role back.

use std::sync::Arc;

use cfgserver_model::{Age, Failover, Fault, Fork, InstanceInfo, Role, Twin};
use cfgserver_state::{Command, SwitchProof};

use super::promote::{RETRY_MS, abort};
use crate::planner::plan_builder::{LinkView, OrderView, PlanBuilder};
use crate::planner::state::Attempt;
use crate::planner::{Action, Order, OrderFault};

/// Timeout for the second promotion, during which the clients of both halves wait.
const LIMIT_MS: Age = 2_000;

enum Second {
    Promoted(Arc<InstanceInfo>),
    Wait,
    /// The second candidate cannot be promoted, for this reason.
    Lost(Arc<str>),
}

/// Promotes the second candidate, and completes the failover. `first` is INFO of the first one, which is a master by now.
pub(super) fn promote(
    builder: &mut PlanBuilder<'_>,
    failover: &Failover,
    attempt: &Attempt,
    first: &InstanceInfo,
    twin: &Twin,
) {
    match second(builder, attempt, first, twin) {
        Second::Promoted(facts) => {
            let (group, on) = builder.target();
            builder.propose(Command::CompleteSplit {
                group,
                on,
                epoch: failover.epoch,
                proof: SwitchProof::of(first),
                twin: SwitchProof::of(&facts),
            });
        }
        Second::Lost(why) => {
            let why = format!("{}: {why}", twin.address);
            abort(builder, failover, Fault::Candidate(why.into()));
        }
        Second::Wait => {
            let is_promote = |order: &Order| *order == Order::Promote;
            let since = match builder.last_order(failover.candidate, attempt.entered_at, is_promote) {
                OrderView::Ended(memory) => memory.at,
                OrderView::None | OrderView::UnderWay => attempt.entered_at,
            };
            let deadline = since.plus(LIMIT_MS);
            if builder.now >= deadline {
                abort(builder, failover, Fault::Timeout);
            } else {
                builder.wake_by(deadline);
            }
        }
    }
}

fn second(builder: &mut PlanBuilder<'_>, attempt: &Attempt, first: &InstanceInfo, twin: &Twin) -> Second {
    let is_promote = |order: &Order| *order == Order::Promote;
    match builder.last_order(twin.address, attempt.entered_at, is_promote) {
        OrderView::UnderWay => return Second::Wait,
        OrderView::Ended(memory) => match &memory.answer {
            Some(Ok(Some(facts))) if facts.run_id != twin.run_id => return Second::Lost("restarted".into()),
            Some(Ok(Some(facts))) if facts.role == Role::Primary => return Second::Promoted(facts.clone()),
            Some(Ok(Some(_))) => return Second::Lost("stayed a replica".into()),
            Some(Err(OrderFault::OtherProcess)) => return Second::Lost("restarted".into()),
            Some(Err(OrderFault::Unreachable)) => return Second::Lost("connection refused".into()),
            Some(Err(OrderFault::Refused(text))) => return Second::Lost(format!("refused: {text}").into()),
            Some(Ok(None) | Err(OrderFault::LeaseLost | OrderFault::Unknown)) | None => {
                let retry_at = memory.at.plus(RETRY_MS);
                if builder.now < retry_at {
                    builder.wake_by(retry_at);
                    return Second::Wait;
                }
            }
        },
        OrderView::None => {}
    }
    let (facts, facts_at, reading) = match builder.link(twin.address, &twin.run_id) {
        LinkView::Ready {
            facts,
            facts_at,
            reading,
        } => (facts, facts_at, reading),
        LinkView::OtherProcess => return Second::Lost("restarted".into()),
        LinkView::Refused => return Second::Lost("connection refused".into()),
        LinkView::NotYet => return Second::Wait,
    };
    let is_of_stage = facts_at >= attempt.entered_at;
    if is_of_stage && facts.role == Role::Primary {
        // By the order of a former leader.
        return Second::Promoted(facts);
    }
    let has_all = Fork::of(first).is_some_and(|fork| facts.replica_offset + 1 >= fork.first);
    if is_of_stage && has_all {
        if !builder.order_under_way(twin.address) {
            builder.order(twin.address, &twin.run_id, Order::Promote);
        }
    } else if is_of_stage && !facts.primary_link_up {
        return Second::Lost("has less data than the other candidate".into());
    } else if !reading {
        builder.act(Action::ReadInfo(twin.address));
    }
    Second::Wait
}
