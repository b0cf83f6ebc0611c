//! *Fenced old primary*: pauses the writes of the old primary if it can be reached, and waits until the candidate has
//! all of them.

use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, DurationMs, Failover, FailoverKind, InstanceInfo, Instant, Role, RunId};

use crate::planner::order::{Action, Order};
use crate::planner::state::{FailoverAttempt, OrderFailure};
use crate::planner::steps::plan_builder::{LastOrderStatus, OrderLinkStatus, PlanBuilder};

/// Backoff before an order with an unknown outcome is repeated.
pub(crate) const RETRY_MS: DurationMs = 100;
/// Duration of a write pause: longer than the fence and the orders after it take, and short enough
/// that a pause left by a dead leader does little harm.
pub(crate) const PAUSE_MS: DurationMs = 3_000;
/// How long an operator's failover waits for equal offsets while writes are paused.
pub(crate) const EQUAL_OFFSETS_MS: DurationMs = 1_000;
/// How long to wait for equal offsets if writes cannot be paused. Waiting longer does not help.
const EQUAL_OFFSETS_UNPAUSED_MS: DurationMs = 100;
/// How long to wait for equal offsets if the outage is agreed, but this node reaches the primary.
pub(crate) const EQUAL_OFFSETS_OUTAGE_MS: DurationMs = 200;

/// Whether the order to promote may be sent.
#[derive(PartialEq, Eq)]
pub(crate) enum PromotionGate {
    Open,
    Wait,
    /// The failover must be aborted, for this reason.
    Abort(Arc<str>),
}

/// Fences the old primary. Returns whether the order to promote may be sent.
pub(crate) fn fence(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> PromotionGate {
    let primary = failover.old_primary;
    let Some(run_id) = fenceable(builder, failover, attempt) else {
        return PromotionGate::Open;
    };
    if promoted_before(builder, failover, attempt) {
        return PromotionGate::Open;
    }
    let pausing = pause(builder, primary, &run_id, attempt);
    let limit_ms = match (failover.kind.is_requested(), pausing) {
        (true, WritePauseStatus::Unsupported) => EQUAL_OFFSETS_UNPAUSED_MS,
        (true, _) => EQUAL_OFFSETS_MS,
        _ => EQUAL_OFFSETS_OUTAGE_MS,
    };
    let deadline = attempt.entered_at.plus(limit_ms);
    if builder.now >= deadline {
        return PromotionGate::Open;
    }
    builder.wake_by(deadline);
    let read_since = match pausing {
        WritePauseStatus::NoPrimary => return PromotionGate::Open,
        WritePauseStatus::Pending if defects::is_on(Mutation::UnpausedOffsets) => attempt.entered_at,
        WritePauseStatus::Pending => {
            prefetch_candidate_info(builder, failover, attempt);
            return PromotionGate::Wait;
        }
        WritePauseStatus::Done { at } => at,
        WritePauseStatus::Unsupported => attempt.entered_at,
    };
    match read_primary_offset(builder, primary, &run_id, read_since) {
        PrimaryOffset::Pending => PromotionGate::Wait,
        PrimaryOffset::Gone => PromotionGate::Open,
        PrimaryOffset::Offset(offset) => candidates_caught_up(builder, failover, attempt, offset),
    }
}

/// Whether a former leader has already promoted the candidate: waiting for offsets would only lengthen the time with
/// two masters. INFO from before this stage does not count, because the candidate may have been the primary then.
pub(crate) fn promoted_before(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> bool {
    let link = builder.link(failover.candidate, &failover.candidate_run_id);
    matches!(link, OrderLinkStatus::Ready { info, facts_at, .. } if info.role == Role::Primary && facts_at >= attempt.entered_at)
}

/// Returns the run id of the old primary if its writes can be paused; `None` if there is nothing to
/// fence.
///
/// The probe's INFO may predate the old primary's own promotion. An operator's failover reads INFO
/// on the order connection instead.
fn fenceable(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> Option<RunId> {
    let member = builder.group.members.get(&failover.old_primary)?;
    let reinstated = failover.candidate == failover.old_primary;
    let not_fenceable = failover.kind == FailoverKind::Emptied || attempt.promote_sent || reinstated;
    if not_fenceable || member.quarantine.is_some() || !may_reach_old_primary(builder, failover, attempt) {
        return None;
    }
    let run_id = failover.old_run_id.clone()?;
    let seen = builder.info(failover.old_primary);
    let is_old_primary = seen.is_none_or(|(info, _)| info.role == Role::Primary && info.run_id == run_id);
    (is_old_primary || planned(builder, failover)).then_some(run_id)
}

/// Whether the failover was requested and there is no agreed outage, so there is time to
/// query the primary.
fn planned(builder: &PlanBuilder<'_>, failover: &Failover) -> bool {
    failover.kind.is_requested() && !builder.input.outage_agreed()
}

/// Whether to try a pause: orders reach the primary; or an operator's failover has time to open a connection, in case
/// only this node does not see it; or a pause was sent already, and the candidate may still get the last writes.
fn may_reach_old_primary(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> bool {
    let is_pause = |order: &Order| matches!(order, Order::Pause { .. });
    let last = builder.last_order(failover.old_primary, attempt.entered_at, is_pause);
    builder.accepts_commands(failover.old_primary)
        || planned(builder, failover)
        || !matches!(last, LastOrderStatus::None)
}

/// State of the pause of the old primary's writes.
#[derive(Clone, Copy)]
pub(crate) enum WritePauseStatus {
    /// There is nothing to pause: the primary is gone or not a master.
    NoPrimary,
    /// The primary does not accept CLIENT PAUSE WRITE, or refused it.
    Unsupported,
    Pending,
    /// Paused by an order that was sent at this time.
    Done {
        at: Instant,
    },
}

/// Orders the old primary to pause writes if that is still needed, and returns the status of the
/// pause.
pub(crate) fn pause(
    builder: &mut PlanBuilder<'_>,
    primary: Address,
    run_id: &RunId,
    attempt: &FailoverAttempt,
) -> WritePauseStatus {
    let is_pause = |order: &Order| matches!(order, Order::Pause { .. });
    let last = builder.last_order(primary, attempt.entered_at, is_pause);
    let info = match builder.link(primary, run_id) {
        OrderLinkStatus::Ready { info, facts_at, reading }
            if facts_at < attempt.entered_at && (info.role == Role::Replica || info.loading) =>
        {
            // That INFO predates this stage, and the instance may have been promoted or have finished loading since.
            if !reading {
                builder.act(Action::ReadInfo(primary));
            }
            return WritePauseStatus::Pending;
        }
        OrderLinkStatus::Ready { info, .. } if info.role == Role::Replica => return WritePauseStatus::NoPrimary,
        OrderLinkStatus::Ready { info, .. } => info,
        OrderLinkStatus::Refused | OrderLinkStatus::OtherProcess => return WritePauseStatus::NoPrimary,
        // A pause outlives the connection that ordered it.
        OrderLinkStatus::NotYet => {
            return match last {
                LastOrderStatus::Ended(memory) if matches!(memory.answer, Some(Ok(_))) => {
                    WritePauseStatus::Done { at: memory.at }
                }
                _ => WritePauseStatus::Pending,
            };
        }
    };
    if !info.accepts_write_pause() {
        return WritePauseStatus::Unsupported;
    }
    match last {
        LastOrderStatus::InFlight => WritePauseStatus::Pending,
        LastOrderStatus::Ended(memory) => match &memory.answer {
            Some(Ok(_)) => WritePauseStatus::Done { at: memory.at },
            Some(Err(OrderFailure::Refused(_))) => WritePauseStatus::Unsupported,
            Some(Err(OrderFailure::Unknown | OrderFailure::LeaseLost)) => {
                let retry_at = memory.at.plus(RETRY_MS);
                if builder.now < retry_at {
                    builder.wake_by(retry_at);
                } else {
                    builder.order(primary, run_id, Order::Pause { ms: PAUSE_MS });
                }
                WritePauseStatus::Pending
            }
            _ => WritePauseStatus::NoPrimary,
        },
        LastOrderStatus::None if builder.order_in_flight(primary) => WritePauseStatus::Pending,
        LastOrderStatus::None => {
            builder.order(primary, run_id, Order::Pause { ms: PAUSE_MS });
            WritePauseStatus::Pending
        }
    }
}

/// The result of reading the old primary's replication offset.
pub(crate) enum PrimaryOffset {
    Offset(u64),
    Pending,
    Gone,
}

/// Returns the old primary's replication offset as of the pause or after `since`, requesting INFO
/// if needed.
pub(crate) fn read_primary_offset(
    builder: &mut PlanBuilder<'_>,
    primary: Address,
    run_id: &RunId,
    since: Instant,
) -> PrimaryOffset {
    let paused = builder.state.paused.as_ref().filter(|paused| paused.address == primary);
    if let Some(offset) = paused.and_then(|paused| paused.offset) {
        return PrimaryOffset::Offset(offset);
    }
    match builder.link(primary, run_id) {
        OrderLinkStatus::Ready { info, facts_at, .. } if facts_at > since => PrimaryOffset::Offset(info.primary_offset),
        OrderLinkStatus::Ready { reading, .. } => {
            if !reading {
                builder.act(Action::ReadInfo(primary));
            }
            PrimaryOffset::Pending
        }
        OrderLinkStatus::NotYet => PrimaryOffset::Pending,
        OrderLinkStatus::Refused | OrderLinkStatus::OtherProcess => PrimaryOffset::Gone,
    }
}

/// Whether all candidates have reached `offset` in the old primary's stream. Until they have, INFO is read on their order
/// connections without waiting for the probe. INFO from before this stage does not count: it may be
/// about another stream.
pub(crate) fn candidates_caught_up(
    builder: &mut PlanBuilder<'_>,
    failover: &Failover,
    attempt: &FailoverAttempt,
    offset: u64,
) -> PromotionGate {
    let primary = builder.info(failover.old_primary);
    let stream = primary.as_ref().and_then(|(info, _)| info.lineage.as_ref());
    let is_in_stream = |info: &InstanceInfo| {
        let both = stream.zip(info.lineage.as_ref());
        both.is_none_or(|(stream, its)| its.ids().any(|replid| *replid == stream.replid))
    };
    let mut gate = PromotionGate::Open;
    for (candidate, run_id) in failover.candidates() {
        match builder.link(candidate, run_id) {
            OrderLinkStatus::Ready { info, facts_at, .. }
                if facts_at >= attempt.entered_at && info.replica_offset >= offset && is_in_stream(&info) => {}
            OrderLinkStatus::Ready { reading: false, .. } => {
                builder.act(Action::ReadInfo(candidate));
                gate = PromotionGate::Wait;
            }
            _ => gate = PromotionGate::Wait,
        }
    }
    gate
}

/// Reads the first INFO of the candidates while the pause is being ordered.
pub(crate) fn prefetch_candidate_info(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) {
    for (candidate, run_id) in failover.candidates() {
        if let OrderLinkStatus::Ready { facts_at, reading: false, .. } = builder.link(candidate, run_id)
            && facts_at < attempt.entered_at
        {
            builder.act(Action::ReadInfo(candidate));
        }
    }
}
