//! *Fenced old primary*: pauses the writes of the old primary if it can be reached, and waits until the candidate has
//! all of them.

use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, Age, Failover, FailoverKind, Instant, Role, RunId};

use super::RETRY_MS;
use crate::planner::plan_builder::{LinkView, OrderView, PlanBuilder};
use crate::planner::state::Attempt;
use crate::planner::{Action, Order, OrderFault};

/// Duration of a write pause: longer than the fence and the orders after it take, and short enough
/// that a pause left by a dead leader does little harm.
pub(crate) const PAUSE_MS: Age = 3_000;
/// How long an operator's failover waits for equal offsets while writes are paused.
pub(crate) const EQUAL_OFFSETS_MS: Age = 1_000;
/// How long to wait for equal offsets if writes cannot be paused. Waiting longer does not help.
const EQUAL_OFFSETS_UNPAUSED_MS: Age = 100;
/// How long to wait for equal offsets if the outage is agreed, but this node reaches the primary.
pub(crate) const EQUAL_OFFSETS_OUTAGE_MS: Age = 200;

/// Whether the order to promote may be sent.
#[derive(PartialEq, Eq)]
pub(crate) enum Gate {
    Open,
    Shut,
    /// The failover must be aborted, for this reason.
    Hopeless(Arc<str>),
}

/// Fences the old primary. Returns whether the order to promote may be sent.
pub(crate) fn fence(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> Gate {
    let primary = failover.old_primary;
    let Some(run_id) = fenceable(builder, failover, attempt) else {
        return Gate::Open;
    };
    if promoted_before(builder, failover, attempt) {
        return Gate::Open;
    }
    let pausing = pause(builder, primary, &run_id, attempt);
    let limit_ms = match (failover.kind, pausing) {
        (FailoverKind::Operator, Pausing::Impossible) => EQUAL_OFFSETS_UNPAUSED_MS,
        (FailoverKind::Operator, _) => EQUAL_OFFSETS_MS,
        _ => EQUAL_OFFSETS_OUTAGE_MS,
    };
    let deadline = attempt.entered_at.plus(limit_ms);
    if builder.now >= deadline {
        return Gate::Open;
    }
    builder.wake_by(deadline);
    let read_since = match pausing {
        Pausing::Hopeless => return Gate::Open,
        Pausing::UnderWay if defects::is_on(Mutation::UnpausedOffsets) => attempt.entered_at,
        Pausing::UnderWay => {
            read_meanwhile(builder, failover, attempt);
            return Gate::Shut;
        }
        Pausing::Done { at } => at,
        Pausing::Impossible => attempt.entered_at,
    };
    match written(builder, primary, &run_id, read_since) {
        Written::Unknown => Gate::Shut,
        Written::Hopeless => Gate::Open,
        Written::Offset(offset) => has_all(builder, failover, attempt, offset),
    }
}

/// Whether a former leader has already promoted the candidate: waiting for offsets would only lengthen the time with
/// two masters. INFO from before this stage does not count, because the candidate may have been the primary then.
pub(crate) fn promoted_before(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> bool {
    let link = builder.link(failover.candidate, &failover.candidate_run_id);
    matches!(link, LinkView::Ready { facts, facts_at, .. } if facts.role == Role::Primary && facts_at >= attempt.entered_at)
}

/// Returns the run id of the old primary if its writes can be paused; `None` if there is nothing to
/// fence.
///
/// The probe's INFO may predate the old primary's own promotion. An operator's failover reads INFO
/// on the order connection instead.
fn fenceable(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> Option<RunId> {
    let member = builder.group.members.get(&failover.old_primary)?;
    let reinstated = failover.candidate == failover.old_primary;
    let not_fenceable = failover.kind == FailoverKind::Emptied || attempt.promote_sent || reinstated;
    if not_fenceable || member.quarantine.is_some() || !may_reach_old_primary(builder, failover, attempt) {
        return None;
    }
    let run_id = failover.old_run_id.clone()?;
    let seen = builder.facts(failover.old_primary);
    let is_old_primary = seen.is_none_or(|(facts, _)| facts.role == Role::Primary && facts.run_id == run_id);
    (is_old_primary || planned(builder, failover)).then_some(run_id)
}

/// Whether an operator started the failover and there is no agreed outage, so there is time to
/// query the primary.
fn planned(builder: &PlanBuilder<'_>, failover: &Failover) -> bool {
    failover.kind == FailoverKind::Operator && !builder.scene.outage_agreed()
}

/// Whether to try a pause: orders reach the primary; or an operator's failover has time to open a connection, in case
/// only this node does not see it; or a pause was sent already, and the candidate may still get the last writes.
fn may_reach_old_primary(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> bool {
    let is_pause = |order: &Order| matches!(order, Order::Pause { .. });
    let last = builder.last_order(failover.old_primary, attempt.entered_at, is_pause);
    builder.takes_orders(failover.old_primary) || planned(builder, failover) || !matches!(last, OrderView::None)
}

/// State of the pause of the old primary's writes.
#[derive(Clone, Copy)]
pub(crate) enum Pausing {
    /// There is nothing to pause: the primary is gone or not a master.
    Hopeless,
    /// The primary has no CLIENT PAUSE WRITE, or refused it.
    Impossible,
    UnderWay,
    /// Paused by an order that was sent at this time.
    Done {
        at: Instant,
    },
}

/// Orders the old primary to pause writes if that is still needed, and returns the status of the
/// pause.
pub(crate) fn pause(builder: &mut PlanBuilder<'_>, primary: Address, run_id: &RunId, attempt: &Attempt) -> Pausing {
    let is_pause = |order: &Order| matches!(order, Order::Pause { .. });
    let last = builder.last_order(primary, attempt.entered_at, is_pause);
    let facts = match builder.link(primary, run_id) {
        LinkView::Ready {
            facts,
            facts_at,
            reading,
        } if facts.role == Role::Replica => {
            if facts_at >= attempt.entered_at {
                return Pausing::Hopeless;
            }
            // The instance may have been promoted since that INFO.
            if !reading {
                builder.act(Action::ReadInfo(primary));
            }
            return Pausing::UnderWay;
        }
        LinkView::Ready { facts, .. } => facts,
        LinkView::Refused | LinkView::OtherProcess => return Pausing::Hopeless,
        // A pause outlives the connection that ordered it.
        LinkView::NotYet => {
            return match last {
                OrderView::Ended(memory) if matches!(memory.answer, Some(Ok(_))) => Pausing::Done { at: memory.at },
                _ => Pausing::UnderWay,
            };
        }
    };
    if !facts.release.pauses_writes() {
        return Pausing::Impossible;
    }
    match last {
        OrderView::UnderWay => Pausing::UnderWay,
        OrderView::Ended(memory) => match &memory.answer {
            Some(Ok(_)) => Pausing::Done { at: memory.at },
            Some(Err(OrderFault::Refused(_))) => Pausing::Impossible,
            Some(Err(OrderFault::Unknown | OrderFault::LeaseLost)) => {
                let retry_at = memory.at.plus(RETRY_MS);
                if builder.now < retry_at {
                    builder.wake_by(retry_at);
                } else {
                    builder.order(primary, run_id, Order::Pause { ms: PAUSE_MS });
                }
                Pausing::UnderWay
            }
            _ => Pausing::Hopeless,
        },
        OrderView::None if builder.order_under_way(primary) => Pausing::UnderWay,
        OrderView::None => {
            builder.order(primary, run_id, Order::Pause { ms: PAUSE_MS });
            Pausing::UnderWay
        }
    }
}

/// The result of reading the old primary's replication offset.
pub(crate) enum Written {
    Offset(u64),
    Unknown,
    Hopeless,
}

/// Returns the old primary's replication offset as of the pause or after `since`, requesting INFO
/// if needed.
pub(crate) fn written(builder: &mut PlanBuilder<'_>, primary: Address, run_id: &RunId, since: Instant) -> Written {
    let paused = builder
        .memory
        .paused
        .as_ref()
        .filter(|paused| paused.address == primary);
    if let Some(offset) = paused.and_then(|paused| paused.offset) {
        return Written::Offset(offset);
    }
    match builder.link(primary, run_id) {
        LinkView::Ready { facts, facts_at, .. } if facts_at > since => Written::Offset(facts.primary_offset),
        LinkView::Ready { reading, .. } => {
            if !reading {
                builder.act(Action::ReadInfo(primary));
            }
            Written::Unknown
        }
        LinkView::NotYet => Written::Unknown,
        LinkView::Refused | LinkView::OtherProcess => Written::Hopeless,
    }
}

/// Whether all candidates have reached `offset`. Until they have, INFO is read on their order
/// connections without waiting for the probe. INFO from before this stage does not count: it may be
/// about another stream.
pub(crate) fn has_all(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &Attempt, offset: u64) -> Gate {
    let mut gate = Gate::Open;
    for (candidate, run_id) in failover.candidates() {
        match builder.link(candidate, run_id) {
            LinkView::Ready { facts, facts_at, .. }
                if facts_at >= attempt.entered_at && facts.replica_offset >= offset => {}
            LinkView::Ready { reading: false, .. } => {
                builder.act(Action::ReadInfo(candidate));
                gate = Gate::Shut;
            }
            _ => gate = Gate::Shut,
        }
    }
    gate
}

/// Reads the first INFO of the candidates while the pause is being ordered.
pub(crate) fn read_meanwhile(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) {
    for (candidate, run_id) in failover.candidates() {
        if let LinkView::Ready {
            facts_at,
            reading: false,
            ..
        } = builder.link(candidate, run_id)
            && facts_at < attempt.entered_at
        {
            builder.act(Action::ReadInfo(candidate));
        }
    }
}
