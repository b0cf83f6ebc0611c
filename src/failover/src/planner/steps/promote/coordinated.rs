//! The part of stage Promote that is special to a coordinated failover: no acknowledged write is lost, or nothing
//! changes.
//!
//! ```text
//! candidate at most 1 MiB behind -> pause writes -> candidate has all of them -> old primary steps down
//!     (a replica of nothing) -> it reports role:slave and no byte more than the candidate has -> promote
//! if it refuses CLIENT PAUSE or SLAVEOF: Redis's own FAILOVER does the same
//! ```
//!
//! The old primary steps down before the candidate is promoted. So neither a crash nor a delayed order lets an instance
//! acknowledge a write that the next primary does not have.
//!
//! The pause makes both offsets equal at that moment. If it ran out too early, they differ, and the failover is undone;
//! so the pause may be short. These steps are preferred to FAILOVER because that waits for an offset that the replica
//! reports once a second, which holds writes back for up to a second. Here INFO is read from both sides, which takes
//! milliseconds.

use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, DurationMs, Failover, FailoverAbortReason, HostName, InstanceInfo, Instant, NamedReplica, Role, RunId,
};

use crate::planner::order::{Action, Order};
use crate::planner::rules::leading;
use crate::planner::state::{FailoverAttempt, OrderFailure, OrderLinkState, SentOrder};
use crate::planner::steps::fencing;
use crate::planner::steps::plan_builder::{LastOrderStatus, OrderLinkStatus, PlanBuilder};
use crate::planner::steps::promote::abort::abort;
use crate::planner::steps::promote::fence::{
    PAUSE_MS, PrimaryOffset, PromotionGate, RETRY_MS, WritePauseStatus, candidates_caught_up, pause,
    prefetch_candidate_info, promoted_before, read_primary_offset,
};

/// Timeout for the old primary to step down, which also bounds the write pause. Longer than
/// FAILOVER waits for the replica's next report, and shorter than the pause.
pub(crate) const STEP_DOWN_MS: DurationMs = 2_500;
/// Maximum replication lag of the candidate when writes are paused. It catches up while clients
/// wait.
const BEHIND_BYTES_MAX: u64 = 1 << 20;
/// How long to wait for a lagging candidate while writes continue. After that they are paused
/// anyway, since the candidate may be unable to keep up.
const CATCH_UP_MS: DurationMs = 10_000;
/// Maximum age of the old primary's INFO when the order to promote is sent.
const FRESH_MS: DurationMs = 500;
/// INFO polling interval while offsets are compared or Redis's own FAILOVER runs.
const POLL_MS: DurationMs = 20;
/// How long to wait for an unreachable old primary when the candidate is already a master.
const GONE_MS: DurationMs = 1_000;

/// Whether the candidate may be promoted. Orders the old primary to step down first.
pub(crate) fn gate(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> PromotionGate {
    let primary = failover.old_primary;
    let Some(run_id) = failover.old_run_id.clone() else {
        return PromotionGate::Abort("its run id is not recorded".into());
    };
    let promoted = promoted_before(builder, failover, attempt);
    let promoted_by_this_failover = promoted && may_be_promoted_by_this_failover(builder, failover, attempt);
    let (info, facts_at, reading) = match builder.link(primary, &run_id) {
        OrderLinkStatus::Ready { info, facts_at, reading } => (info, facts_at, reading),
        // The candidate was promoted only after the old primary stepped down, so the old primary is no longer needed.
        OrderLinkStatus::Refused | OrderLinkStatus::OtherProcess if promoted_by_this_failover => {
            return PromotionGate::Open;
        }
        OrderLinkStatus::NotYet
            if promoted_by_this_failover
                && (builder.is_unreachable(primary) || old_primary_had_time(builder, attempt)) =>
        {
            return PromotionGate::Open;
        }
        OrderLinkStatus::Refused => return PromotionGate::Abort("connection refused".into()),
        OrderLinkStatus::OtherProcess => return PromotionGate::Abort("restarted".into()),
        OrderLinkStatus::NotYet => return PromotionGate::Wait,
    };
    let info = builder.input.with_resolved_names(info);
    let fresh_since = if info.role == Role::Replica {
        attempt.entered_at.max(builder.now.minus(FRESH_MS))
    } else {
        attempt.entered_at
    };
    if facts_at < fresh_since {
        if !reading {
            builder.act(Action::ReadInfo(primary));
        }
        prefetch_candidate_info(builder, failover, attempt);
        return PromotionGate::Wait;
    }
    if info.failing_over == Some(true) {
        poll_info(builder, primary);
        poll_info(builder, failover.candidate);
        return PromotionGate::Wait;
    }
    // Redis's own FAILOVER, and older versions of cfgserver, make the old primary a replica of the candidate.
    let has_stepped_down = info.has_stepped_down() || info.primary == Some(failover.candidate);
    match info.role {
        Role::Replica if has_stepped_down && promoted => PromotionGate::Open,
        Role::Replica if has_stepped_down => {
            let written = info.primary_offset;
            match candidates_caught_up(builder, failover, attempt, written) {
                PromotionGate::Wait if cannot_catch_up(builder, failover, facts_at) => {
                    PromotionGate::Abort("wrote more than its candidate has".into())
                }
                gate => gate,
            }
        }
        Role::Replica => PromotionGate::Abort("follows another instance".into()),
        Role::Primary if promoted => {
            PromotionGate::Abort("is still a master, and the candidate was promoted by hand".into())
        }
        // Past the deadline, do not pause writes again while the abort is being committed.
        Role::Primary if !attempt.promote_sent && builder.now >= deadline(builder, failover, attempt) => {
            PromotionGate::Wait
        }
        Role::Primary => step_down(builder, failover, attempt, &run_id, &info),
    }
}

/// Whether the candidate can never get the missing data: it lost its link after the old primary had
/// stepped down. The pause had then expired, and the old primary has acknowledged writes that a
/// full resync from the candidate would delete.
fn cannot_catch_up(builder: &mut PlanBuilder<'_>, failover: &Failover, stepped_down_at: Instant) -> bool {
    failover.candidates().any(|(candidate, run_id)| {
        let link = builder.link(candidate, run_id);
        matches!(link, OrderLinkStatus::Ready { info, facts_at, .. } if facts_at > stepped_down_at && !info.primary_link_up)
    })
}

/// Aborts the failover if the old primary has not stepped down in time.
pub(crate) fn expire(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) {
    let deadline = deadline(builder, failover, attempt);
    if builder.now < deadline {
        return builder.wake_by(deadline);
    }
    let has_answered = |address: Address| read_in_stage(builder, address, attempt).is_some();
    let silent = failover.candidates().find(|(candidate, _)| !has_answered(*candidate));
    let why = match silent {
        Some((candidate, _)) if has_answered(failover.old_primary) => {
            format!("its candidate {candidate} does not answer").into()
        }
        _ => "did not step down in time".into(),
    };
    abort(builder, failover, FailoverAbortReason::Primary(why));
}

/// Returns when the old primary must have stepped down, counted from the start of the pause, or
/// from when this leader first saw the stage.
fn deadline(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> Instant {
    let paused = builder.state.paused.as_ref();
    let since = paused.and_then(|paused| paused.since).filter(|since| *since >= attempt.entered_at);
    let deadline = match since {
        Some(since) => since.plus(STEP_DOWN_MS),
        // A lagging candidate gets extra time to catch up before writes are paused.
        None if behind(builder, failover, attempt).is_some() => attempt.entered_at.plus(CATCH_UP_MS + STEP_DOWN_MS),
        None => attempt.entered_at.plus(STEP_DOWN_MS),
    };
    deadline.min(attempt.entered_at.plus(builder.group.config.failover_timeout_ms))
}

/// Whether this failover may have promoted the candidate: a former leader sent the order after the old primary had
/// stepped down, or the old primary carried out its own FAILOVER. Otherwise the candidate was promoted by hand, and the
/// old primary may still acknowledge writes.
fn may_be_promoted_by_this_failover(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> bool {
    let yields = |order: &Order| matches!(order, Order::Yield { .. });
    let ordered = match builder.last_order(failover.old_primary, attempt.entered_at, yields) {
        LastOrderStatus::None => false,
        LastOrderStatus::InFlight => true,
        // A FAILOVER that was refused or never sent promoted nothing.
        LastOrderStatus::Ended(order) => matches!(order.answer, Some(Ok(_) | Err(OrderFailure::Unknown))),
    };
    !attempt.mine || attempt.promote_sent || ordered
}

fn old_primary_had_time(builder: &mut PlanBuilder<'_>, attempt: &FailoverAttempt) -> bool {
    let until = attempt.entered_at.plus(GONE_MS);
    if builder.now < until {
        builder.wake_by(until);
    }
    builder.now >= until
}

/// Reads INFO on a connection every [`POLL_MS`].
fn poll_info(builder: &mut PlanBuilder<'_>, address: Address) {
    let Some(OrderLinkState::Open { facts_at, reading, .. }) = builder.state.links.get(&address) else {
        return;
    };
    let due = facts_at.plus(POLL_MS);
    if *reading {
        return;
    }
    if builder.now >= due {
        builder.act(Action::ReadInfo(address));
    } else {
        builder.wake_by(due);
    }
}

/// Makes an old primary that accepts writes step down: the next order, by the result of the last one.
fn step_down(
    builder: &mut PlanBuilder<'_>,
    failover: &Failover,
    attempt: &FailoverAttempt,
    run_id: &RunId,
    info: &InstanceInfo,
) -> PromotionGate {
    let primary = failover.old_primary;
    let is_step = |order: &Order| !matches!(order, Order::Require { .. } | Order::SaveFence(_));
    let (order, answer) = match builder.last_order(primary, attempt.entered_at, is_step) {
        LastOrderStatus::None
            if fencing::before_stepping_down(builder, failover)
                || builder.order_in_flight(primary) && builder.group.manages_minimum() =>
        {
            return PromotionGate::Wait;
        }
        LastOrderStatus::None if wait_for_catch_up(builder, failover, attempt) => {
            prefetch_candidate_info(builder, failover, attempt);
            poll_info(builder, primary);
            for (candidate, _) in failover.candidates() {
                poll_info(builder, candidate);
            }
            return PromotionGate::Wait;
        }
        LastOrderStatus::None if has_lost_its_link(builder, failover, attempt) => {
            return PromotionGate::Abort("its candidate is not connected to it".into());
        }
        LastOrderStatus::None => return pause_and_step_down(builder, failover, attempt, run_id, info),
        LastOrderStatus::InFlight => {
            prefetch_candidate_info(builder, failover, attempt);
            return PromotionGate::Wait;
        }
        LastOrderStatus::Ended(SentOrder { order, answer, at, .. }) => {
            if let Some(Err(OrderFailure::Unknown | OrderFailure::LeaseLost)) = answer
                && builder.now < at.plus(RETRY_MS)
            {
                builder.wake_by(at.plus(RETRY_MS));
                return PromotionGate::Wait;
            }
            (order.clone(), answer.clone())
        }
    };
    match (order, answer) {
        (Order::Pause { .. }, _) => pause_and_step_down(builder, failover, attempt, run_id, info),
        (_, Some(Err(OrderFailure::OtherProcess))) => PromotionGate::Abort("restarted".into()),
        (_, Some(Err(OrderFailure::Unreachable))) => PromotionGate::Abort("connection refused".into()),
        (Order::StepDown { .. }, Some(Err(OrderFailure::Refused(text)))) => {
            order_own_failover(builder, failover, run_id, info, &text)
        }
        (Order::Yield { .. }, Some(Err(OrderFailure::Refused(text)))) => PromotionGate::Abort(text),
        (Order::Yield { .. }, Some(Err(_))) => order_own_failover(builder, failover, run_id, info, "no answer"),
        // The old primary is still a master, and its pause may have expired, so pause it again before retrying.
        (Order::StepDown { .. }, Some(Err(_))) => {
            builder.order(primary, run_id, Order::Pause { ms: PAUSE_MS });
            PromotionGate::Wait
        }
        (Order::Yield { .. }, _) => PromotionGate::Abort("gave up its own FAILOVER".into()),
        _ => PromotionGate::Abort("is a master again".into()),
    }
}

/// Whether the candidate is too far behind to pause writes now, or not connected, or its offset is not known yet.
fn wait_for_catch_up(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> bool {
    let waits = builder.now < attempt.entered_at.plus(CATCH_UP_MS);
    let behind = behind(builder, failover, attempt);
    let is_far = behind.is_none_or(|bytes| bytes > BEHIND_BYTES_MAX) || has_lost_its_link(builder, failover, attempt);
    waits && is_far
}

/// Returns the largest replication lag of the candidates in bytes; `None` until all offsets were
/// read in this stage.
fn behind(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> Option<u64> {
    let primary = read_in_stage(builder, failover.old_primary, attempt)?;
    let mut most = 0;
    for (candidate, _) in failover.candidates() {
        let candidate = read_in_stage(builder, candidate, attempt)?;
        most = primary.primary_offset.saturating_sub(candidate.replica_offset).max(most);
    }
    Some(most)
}

/// Whether a candidate has lost the link to its primary. It may need a full resync, which writes
/// must not wait for.
fn has_lost_its_link(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> bool {
    let mut candidates = failover.candidates();
    candidates.any(|(candidate, _)| {
        let info = read_in_stage(builder, candidate, attempt);
        info.is_some_and(|info| info.role == Role::Replica && !info.primary_link_up)
    })
}

/// The last INFO on an order connection, if it was read in this stage.
fn read_in_stage(builder: &PlanBuilder<'_>, address: Address, attempt: &FailoverAttempt) -> Option<Arc<InstanceInfo>> {
    match builder.state.links.get(&address) {
        Some(OrderLinkState::Open { info, facts_at, .. }) if *facts_at >= attempt.entered_at => Some(info.clone()),
        _ => None,
    }
}

/// Pauses writes, and orders the primary to step down once the candidate has all of them.
fn pause_and_step_down(
    builder: &mut PlanBuilder<'_>,
    failover: &Failover,
    attempt: &FailoverAttempt,
    run_id: &RunId,
    info: &InstanceInfo,
) -> PromotionGate {
    let primary = failover.old_primary;
    let since = match pause(builder, primary, run_id, attempt) {
        WritePauseStatus::Done { at } => at,
        WritePauseStatus::Pending => {
            prefetch_candidate_info(builder, failover, attempt);
            return PromotionGate::Wait;
        }
        WritePauseStatus::Unsupported => {
            return order_own_failover(builder, failover, run_id, info, "does not pause writes");
        }
        WritePauseStatus::NoPrimary => return PromotionGate::Abort("connection refused".into()),
    };
    match read_primary_offset(builder, primary, run_id, since) {
        PrimaryOffset::Pending => PromotionGate::Wait,
        PrimaryOffset::Gone => PromotionGate::Abort("connection refused".into()),
        PrimaryOffset::Offset(offset) => match candidates_caught_up(builder, failover, attempt, offset) {
            PromotionGate::Open if defects::is_on(Mutation::PromotedBeside) => PromotionGate::Open,
            PromotionGate::Open => {
                if let Some(why) = unfit_at_end(builder, failover, run_id) {
                    return PromotionGate::Abort(why);
                }
                builder.order(primary, run_id, Order::StepDown { to: failover.candidate });
                PromotionGate::Wait
            }
            waits => waits,
        },
    }
}

/// Rechecks the candidates for blockers once they have the primary's offset. The leader's earlier
/// INFO may be half a minute old.
fn unfit_at_end(builder: &mut PlanBuilder<'_>, failover: &Failover, run_id: &RunId) -> Option<Arc<str>> {
    let mut read = |address: Address, run_id: &RunId| match builder.link(address, run_id) {
        OrderLinkStatus::Ready { info, .. } => Some(info),
        _ => None,
    };
    let primary = read(failover.old_primary, run_id)?;
    failover.candidates().find_map(|(candidate, run_id)| {
        let its = read(candidate, run_id)?;
        let why = leading::blocker_after_catch_up(&its, &primary)?;
        Some(format!("its candidate {candidate} {why}").into())
    })
}

/// Orders Redis's own FAILOVER from a primary that refused a pause or the order to step down.
fn order_own_failover(
    builder: &mut PlanBuilder<'_>,
    failover: &Failover,
    run_id: &RunId,
    info: &InstanceInfo,
    why: &str,
) -> PromotionGate {
    if info.failing_over.is_none() {
        let why: Arc<str> = format!("{why}, and has no FAILOVER").into();
        return PromotionGate::Abort(why);
    }
    let order = Order::Yield { to: failover.candidate, host: announced_name(builder, failover), ms: PAUSE_MS };
    builder.order(failover.old_primary, run_id, order);
    PromotionGate::Wait
}

/// The host name that the candidate has announced to the old primary, if there is one.
fn announced_name(builder: &PlanBuilder<'_>, failover: &Failover) -> Option<HostName> {
    let Some(OrderLinkState::Open { info, .. }) = builder.state.links.get(&failover.old_primary) else {
        return None;
    };
    let is_it = |line: &&NamedReplica| builder.group.member_named(&line.host, line.port) == Some(failover.candidate);
    info.named_replicas.iter().find(is_it).map(|line| line.host.clone())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
