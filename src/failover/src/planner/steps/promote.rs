//! Stage Promote: the candidate is committed. Fences the old primary, waits for equal offsets,
//! sends the order, verifies the new role, and proposes the entry that completes the promotion; or
//! aborts.
//!
//! A former leader may have sent the order. So this stage only goes forward, with one exception: the leader that opened
//! the failover and has not sent the order may cancel it when the primary is back (*no way back*).

mod abort;
mod coordinated;
pub(super) mod fence;
mod twin;

use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, DurabilityCheck, DurationMs, Failover, FailoverAbortReason, FailoverKind, InstanceInfo, Instant, Role,
    Verdict,
};
use cfgserver_state::{Command, SwitchProof};

use crate::planner::facts::history::{has_other_data, is_loading_resync};
use crate::planner::facts::holding::has_lost_its_data;
use crate::planner::facts::identity::data_owner;
use crate::planner::facts::member::MemberFacts;
use crate::planner::order::{Action, Order};
use crate::planner::rules::leader_handover;
use crate::planner::rules::order_guard::has_given_up_its_data;
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::selection::choose;
use crate::planner::state::{FailoverAttempt, OrderFailure, SentOrder};
use crate::planner::steps::fencing;
use crate::planner::steps::fencing::{Fencing, LEASE_MS};
use crate::planner::steps::plan_builder::{LastOrderStatus, OrderLinkStatus, PlanBuilder};
use crate::planner::steps::promote::abort::{abort, is_coordinated};
use crate::planner::steps::promote::fence::{PromotionGate, RETRY_MS};

/// Maximum age of the candidate's INFO when the order is sent.
const FRESH_MS: DurationMs = 2_000;
/// How long a candidate must be unreachable before another node's report that it reaches the
/// candidate counts.
const REACH_SETTLE_MS: DurationMs = 1_000;

pub(crate) fn plan(builder: &mut PlanBuilder<'_>, failover: &Failover) {
    let attempt = builder.attempt();
    builder.open_links_early();
    match candidate_state(builder, failover, &attempt) {
        CandidateStatus::Promoted(info) => match &failover.twin {
            None => complete(builder, failover, &info),
            Some(twin) => twin::promote(builder, failover, &attempt, &info, twin),
        },
        CandidateStatus::Lost(why) => abort(builder, failover, FailoverAbortReason::Candidate(why)),
        // In a switchover the primary is healthy, so abort instead of looking for a node that reaches the candidate.
        CandidateStatus::Unreachable { why, .. } if is_coordinated(failover) => {
            abort(builder, failover, FailoverAbortReason::Candidate(why))
        }
        CandidateStatus::Unreachable { why, since } => out_of_reach(builder, failover, why, since),
        CandidateStatus::Wait => expire(builder, failover, &attempt),
        CandidateStatus::Ready => {
            if may_cancel(builder, failover, &attempt) {
                return abort(builder, failover, FailoverAbortReason::PrimaryBack);
            }
            let gate = if is_coordinated(failover) {
                coordinated::gate(builder, failover, &attempt)
            } else {
                fence::fence(builder, failover, &attempt)
            };
            match gate {
                PromotionGate::Open if is_coordinated(failover) => promote(builder, failover),
                PromotionGate::Open => match fencing::fence(builder, failover, &attempt) {
                    Fencing::Done => promote(builder, failover),
                    Fencing::Pending => expire(builder, failover, &attempt),
                    Fencing::Failed => abort(builder, failover, FailoverAbortReason::NoGoodReplica),
                },
                PromotionGate::Wait => expire(builder, failover, &attempt),
                PromotionGate::Abort(why) => abort(builder, failover, FailoverAbortReason::Primary(why)),
            }
        }
    }
}

fn promote(builder: &mut PlanBuilder<'_>, failover: &Failover) {
    builder.order(failover.candidate, &failover.candidate_run_id, Order::Promote);
}

/// State of the committed candidate.
enum CandidateStatus {
    /// The committed process reported `role:master` on the connection of the order.
    Promoted(Arc<InstanceInfo>),
    /// The order can be sent as soon as the old primary is fenced.
    Ready,
    /// A connection or a reply is pending.
    Wait,
    /// Down, but maybe only for this node.
    Unreachable { why: Arc<str>, since: Instant },
    /// The candidate cannot be promoted, for this reason.
    Lost(Arc<str>),
}

fn candidate_state(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> CandidateStatus {
    let candidate = failover.candidate;
    let is_promote = |order: &Order| *order == Order::Promote;
    let last = builder.last_order(candidate, attempt.entered_at, is_promote);
    if let LastOrderStatus::Ended(memory) = &last
        && let Some(verdict) = state_by_reply(builder, failover, memory)
    {
        return verdict;
    }
    if let Some(since) = down_since(builder, failover) {
        let why = "down".into();
        return CandidateStatus::Unreachable { why, since };
    }
    if defects::is_on(Mutation::AnyProcessCompletes)
        && let Some((info, at)) = builder.info(candidate)
        && at > attempt.entered_at
        && info.role == Role::Primary
    {
        return CandidateStatus::Promoted(info);
    }
    if restarted(builder, failover, attempt) {
        return CandidateStatus::Lost("restarted".into());
    }
    // Also wait for orders from before this stage, such as an unpause from when the candidate was the primary.
    if builder.order_in_flight(candidate) {
        return CandidateStatus::Wait;
    }
    let newest = builder.member(candidate);
    // The candidate may have resynced since it was selected, as from a primary that came back empty while the order was delayed.
    let is_candidate = |member: &&MemberFacts<'_>| member.info.run_id == failover.candidate_run_id;
    if newest.filter(is_candidate).is_some_and(|member| has_other_data(builder.group, member.record, &member.info)) {
        return CandidateStatus::Lost("copied other data".into());
    }
    // Redis discards the candidate's data when it loads the RDB of a full resync.
    if newest.is_some_and(|member| is_loading_resync(&member.info)) {
        return CandidateStatus::Lost("loading its data".into());
    }
    match builder.link(candidate, &failover.candidate_run_id) {
        OrderLinkStatus::Ready { info, facts_at, reading }
            if info_is_too_old(builder, candidate)
            // The order guard would hold the order back for this INFO, although the probe has a newer one.
            || has_given_up_its_data(builder.group, candidate, &info)
            || order_was_held_back(&last, facts_at) =>
        {
            if !reading {
                builder.act(Action::ReadInfo(candidate));
            }
            CandidateStatus::Wait
        }
        OrderLinkStatus::Ready { .. } => CandidateStatus::Ready,
        OrderLinkStatus::NotYet => {
            // Fence the old primary while connecting. A coordinated failover must reach the candidate first.
            if !is_coordinated(failover) {
                fence::fence(builder, failover, attempt);
            }
            CandidateStatus::Wait
        }
        OrderLinkStatus::Refused => CandidateStatus::Lost("connection refused".into()),
        OrderLinkStatus::OtherProcess => CandidateStatus::Lost("restarted".into()),
    }
}

/// Returns since when the candidate is Down. A primary that is being reinstated does not count: it
/// is reachable, and Down only for its role.
fn down_since(builder: &PlanBuilder<'_>, failover: &Failover) -> Option<Instant> {
    // The order to promote closes the probe's connection, perhaps before its own reply has arrived.
    let is_reachable = builder.is_connected(failover.candidate) || builder.order_in_flight(failover.candidate);
    let reinstated = failover.candidate == failover.old_primary && is_reachable;
    match builder.sighting(failover.candidate)?.verdict {
        Verdict::Down { since } if !reinstated => Some(since),
        _ => None,
    }
}

/// Whether the INFO of the candidate is too old, after a stall of this node or a delayed order.
fn info_is_too_old(builder: &PlanBuilder<'_>, candidate: Address) -> bool {
    let newest = builder.info(candidate);
    newest.is_none_or(|(_, at)| builder.now.since(at) > FRESH_MS)
}

/// Whether the order was blocked because of INFO on its own connection, and no newer INFO was read
/// there.
fn order_was_held_back(last: &LastOrderStatus<'_>, read_at: Instant) -> bool {
    matches!(last, LastOrderStatus::Ended(memory) if matches!(memory.answer, Some(Err(OrderFailure::LeaseLost))) && read_at <= memory.at)
}

/// Whether the candidate completed a full resync of another group's data just before its promotion.
fn has_data_of_another_group(builder: &PlanBuilder<'_>, failover: &Failover, info: &InstanceInfo) -> bool {
    let (group, address) = (builder.group, failover.candidate);
    let member = group.members.get(&address);
    member.is_some_and(|member| data_owner(group, builder.input.fleet, address, member, info).is_some())
}

/// Derives the candidate's state from the reply to Promote; `None` if the order must be repeated.
fn state_by_reply(builder: &mut PlanBuilder<'_>, failover: &Failover, memory: &SentOrder) -> Option<CandidateStatus> {
    let record = builder.group.members.get(&failover.candidate);
    match memory.answer.as_ref()? {
        Ok(Some(info)) if is_other_process(failover, info) => Some(CandidateStatus::Lost("restarted".into())),
        Ok(Some(info)) if has_data_of_another_group(builder, failover, info) => {
            Some(CandidateStatus::Lost("copied other data".into()))
        }
        // The candidate stays a stray master, and the next failover selects a replica that still has the data.
        Ok(Some(info)) if record.is_some_and(|record| has_lost_its_data(builder.group, record, info)) => {
            Some(CandidateStatus::Lost("lost its data".into()))
        }
        Ok(Some(info)) if info.role == Role::Primary => Some(CandidateStatus::Promoted(info.clone())),
        Ok(Some(_)) => Some(CandidateStatus::Lost("stayed a replica".into())),
        Err(OrderFailure::OtherProcess) => Some(CandidateStatus::Lost("restarted".into())),
        Err(OrderFailure::Unreachable) => Some(CandidateStatus::Lost("connection refused".into())),
        Err(OrderFailure::Refused(text)) => Some(CandidateStatus::Lost(format!("refused: {text}").into())),
        Ok(None) | Err(OrderFailure::LeaseLost | OrderFailure::Unknown | OrderFailure::Unsaved) => {
            let retry_at = memory.at.plus(RETRY_MS);
            if builder.now < retry_at && down_since(builder, failover).is_none() {
                builder.wake_by(retry_at);
                return Some(CandidateStatus::Wait);
            }
            None
        }
    }
}

/// Whether the probe has seen another process at the address since this leader first saw the stage.
fn restarted(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> bool {
    builder.sighting(failover.candidate).is_some_and(|sighting| {
        let other = |info: &Arc<InstanceInfo>| info.run_id != failover.candidate_run_id;
        let fresh = sighting.last_info_at.is_some_and(|at| at > attempt.entered_at);
        fresh && sighting.last_info.as_ref().is_some_and(other)
    })
}

fn complete(builder: &mut PlanBuilder<'_>, failover: &Failover, info: &InstanceInfo) {
    if is_other_process(failover, info) {
        return builder.record_defect("only the committed process completes a promotion");
    }
    let (group, on) = builder.target();
    builder.propose(Command::CompletePromotion { group, on, epoch: failover.epoch, proof: SwitchProof::of(info) });
}

fn is_other_process(failover: &Failover, info: &InstanceInfo) -> bool {
    info.run_id != failover.candidate_run_id && !defects::is_on(Mutation::AnyProcessCompletes)
}

/// Aborts the failover after failover-timeout, counted from when this leader first saw the stage.
fn expire(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) {
    if is_coordinated(failover) && !attempt.promote_sent {
        return coordinated::expire(builder, failover, attempt);
    }
    let lease_ms = if builder.group.manages_minimum() { LEASE_MS } else { 0 };
    let deadline = attempt.entered_at.plus(builder.group.config.failover_timeout_ms.saturating_add(lease_ms));
    if builder.now >= deadline {
        abort(builder, failover, FailoverAbortReason::Timeout);
    } else {
        builder.wake_by(deadline);
    }
}

/// Handles a candidate that is Down for this node: another candidate is the quickest way; without one, a node that
/// reaches this candidate should lead.
fn out_of_reach(builder: &mut PlanBuilder<'_>, failover: &Failover, why: Arc<str>, since: Instant) {
    let others = choose(builder, SelectionPurpose::Outage);
    if others.chosen.is_none()
        && let leader_handover::Handover::Node(node) = leader_handover::node_for_candidate(builder, failover.candidate)
    {
        let settled = since.plus(REACH_SETTLE_MS);
        if builder.now < settled {
            builder.wake_by(settled);
        } else {
            builder.act(Action::HandOver(node));
        }
        return;
    }
    abort(builder, failover, FailoverAbortReason::Candidate(why));
}

/// Whether the failover may be cancelled. *No way back* allows that only when the primary is back and this leader knows
/// that the order was never sent.
fn may_cancel(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> bool {
    // The process of a primary that is being recovered is on record by now, but it is not the one that failed.
    let is_outage = failover.kind == FailoverKind::Automatic && failover.check != DurabilityCheck::Recovery;
    let cancellable = attempt.mine && !attempt.promote_sent && is_outage;
    let agreed_down = builder.input.tally.down >= builder.group.config.quorum;
    if !cancellable || agreed_down || !builder.sees_up(failover.old_primary) || builder.input.primary_is_gone() {
        return false;
    }
    builder.info(failover.old_primary).is_some_and(|(info, _)| {
        let same = failover.old_run_id.as_ref() == Some(&info.run_id);
        same && info.role == Role::Primary
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests;
