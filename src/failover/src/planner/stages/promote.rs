//! Stage Promote: the candidate is committed. Fences the old primary, waits for equal offsets,
//! sends the order, verifies the new role, and proposes the entry that completes the promotion; or
//! aborts.
//!
//! A former leader may have sent the order. So this stage only goes forward, with one exception: the leader that opened
//! the failover and has not sent the order may cancel it when the primary is back (*no way back*).

pub(super) mod fence;

use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, Age, Failover, FailoverKind, Fault, InstanceInfo, Instant, Role, Verdict};
use cfgserver_state::{Command, SwitchProof};
pub(crate) use fence::PAUSE_MS;
use fence::{Gate, fence};

use crate::planner::candidates::selection::{Purpose, select};
use crate::planner::plan_builder::{LinkView, OrderView, PlanBuilder};
use crate::planner::safety::identity;
use crate::planner::safety::identity::related;
use crate::planner::state::{Attempt, OrderMemory};
use crate::planner::{Action, Order, OrderFault, leader_handover};

/// Maximum age of the candidate's INFO when the order is sent.
const FRESH_MS: Age = 2_000;
/// Backoff before an order with an unknown outcome is repeated.
pub(super) const RETRY_MS: Age = 100;
/// How long a candidate must be unreachable before another node's report that it reaches the
/// candidate counts.
const REACH_SETTLE_MS: Age = 1_000;

pub(crate) fn plan(builder: &mut PlanBuilder<'_>, failover: &Failover) {
    let attempt = builder.attempt();
    builder.open_links_early();
    match candidate_state(builder, failover, &attempt) {
        Candidate::Promoted(facts) => match &failover.twin {
            None => complete(builder, failover, &facts),
            Some(twin) => super::twin::promote(builder, failover, &attempt, &facts, twin),
        },
        Candidate::Lost(why) => abort(builder, failover, Fault::Candidate(why)),
        // The primary is healthy: the failover is undone instead of looking for another way.
        Candidate::OutOfReach { why, .. } if is_coordinated(failover) => {
            abort(builder, failover, Fault::Candidate(why))
        }
        Candidate::OutOfReach { why, since } => out_of_reach(builder, failover, why, since),
        Candidate::Wait => expire(builder, failover, &attempt),
        Candidate::Ready => {
            if may_cancel(builder, failover, &attempt) {
                return abort(builder, failover, Fault::PrimaryBack);
            }
            let gate = if is_coordinated(failover) {
                super::coordinated::gate(builder, failover, &attempt)
            } else {
                fence(builder, failover, &attempt)
            };
            match gate {
                Gate::Open => builder.order(failover.candidate, &failover.candidate_run_id, Order::Promote),
                Gate::Shut => expire(builder, failover, &attempt),
                Gate::Hopeless(why) => abort(builder, failover, Fault::Primary(why)),
            }
        }
    }
}

/// State of the committed candidate.
enum Candidate {
    /// The committed process reported `role:master` on the connection of the order.
    Promoted(Arc<InstanceInfo>),
    /// The order can be sent as soon as the old primary is fenced.
    Ready,
    /// A connection or a reply is pending.
    Wait,
    /// Down, but maybe only for this node.
    OutOfReach { why: Arc<str>, since: Instant },
    /// The candidate cannot be promoted, for this reason.
    Lost(Arc<str>),
}

fn candidate_state(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> Candidate {
    let candidate = failover.candidate;
    let is_promote = |order: &Order| *order == Order::Promote;
    let last = builder.last_order(candidate, attempt.entered_at, is_promote);
    if let OrderView::Ended(memory) = &last
        && let Some(verdict) = state_by_reply(builder, failover, memory)
    {
        return verdict;
    }
    if let Some(since) = down_since(builder, failover) {
        let why = "down".into();
        return Candidate::OutOfReach { why, since };
    }
    if defects::is_on(Mutation::AnyProcessCompletes)
        && let Some((facts, at)) = builder.facts(candidate)
        && at > attempt.entered_at
        && facts.role == Role::Primary
    {
        return Candidate::Promoted(facts);
    }
    if restarted(builder, failover, attempt) {
        return Candidate::Lost("restarted".into());
    }
    // An order from before this stage counts as well, such as the end of a pause from when the candidate was the
    // primary.
    if builder.order_under_way(candidate) {
        return Candidate::Wait;
    }
    if copied_other_data(builder, failover) {
        return Candidate::Lost("copied other data".into());
    }
    // Its own data is deleted while a copy is loaded.
    let newest = builder.facts(candidate);
    if newest.is_some_and(|(facts, _)| identity::is_loading_copy(&facts)) {
        return Candidate::Lost("loading its data".into());
    }
    match builder.link(candidate, &failover.candidate_run_id) {
        LinkView::Ready {
            facts,
            facts_at,
            reading,
        } if info_is_too_old(builder, candidate)
            || connection_info_is_outdated(builder, failover, &facts)
            || order_was_held_back(&last, facts_at) =>
        {
            if !reading {
                builder.act(Action::ReadInfo(candidate));
            }
            Candidate::Wait
        }
        LinkView::Ready { .. } => Candidate::Ready,
        LinkView::NotYet => {
            // The old primary is fenced meanwhile. A coordinated failover pauses no writes before the candidate is
            // reached.
            if !is_coordinated(failover) {
                fence(builder, failover, attempt);
            }
            Candidate::Wait
        }
        LinkView::Refused => Candidate::Lost("connection refused".into()),
        LinkView::OtherProcess => Candidate::Lost("restarted".into()),
    }
}

/// Returns since when the candidate is Down. A primary that is being reinstated does not count: it
/// is reachable, and Down only for its role.
fn down_since(builder: &PlanBuilder<'_>, failover: &Failover) -> Option<Instant> {
    let reinstated = failover.candidate == failover.old_primary && builder.is_connected(failover.candidate);
    match builder.sighting(failover.candidate)?.verdict {
        Verdict::Down { since } if !reinstated => Some(since),
        _ => None,
    }
}

/// Whether the INFO of the candidate is too old, after a stall of this node or a delayed order.
fn info_is_too_old(builder: &PlanBuilder<'_>, candidate: Address) -> bool {
    let newest = builder.facts(candidate);
    newest.is_none_or(|(_, at)| builder.now.since(at) > FRESH_MS)
}

/// Whether the order was blocked because of INFO on its own connection, and no newer INFO was read
/// there.
fn order_was_held_back(last: &OrderView<'_>, read_at: Instant) -> bool {
    matches!(last, OrderView::Ended(memory) if matches!(memory.answer, Some(Err(OrderFault::LeaseLost))) && read_at <= memory.at)
}

/// Whether the last INFO on the connection is from before the candidate had the group's data.
/// [`order_guard`](crate::planner::safety::order_guard) would hold the order back for that, although the probe
/// has newer INFO.
fn connection_info_is_outdated(builder: &PlanBuilder<'_>, failover: &Failover, read: &InstanceInfo) -> bool {
    let member = builder.group.members.get(&failover.candidate);
    identity::copied_other_data(builder.group, member, read) || identity::is_loading_copy(read)
}

/// Whether the candidate has resynced other data since it was selected, such as from a primary that
/// came back empty while the order was delayed or lost.
fn copied_other_data(builder: &PlanBuilder<'_>, failover: &Failover) -> bool {
    let newest = builder.facts(failover.candidate);
    let Some((facts, _)) = newest.filter(|(facts, _)| facts.run_id == failover.candidate_run_id) else {
        return false;
    };
    let member = builder.group.members.get(&failover.candidate);
    identity::copied_other_data(builder.group, member, &facts)
}

/// Whether the candidate completed a full resync from an empty primary just before its promotion.
fn lost_its_data(builder: &PlanBuilder<'_>, failover: &Failover, facts: &InstanceInfo) -> bool {
    let Some(member) = builder.group.members.get(&failover.candidate) else {
        return false;
    };
    let its = facts.lineage.as_ref();
    let known = [member.lineage.as_ref(), builder.group.primary_lineage()];
    let kept = its.is_none() || known.into_iter().any(|known| related(its, known));
    member.non_empty && facts.keys == 0 && !kept
}

/// Whether the candidate completed a full resync of another group's data just before its promotion.
fn has_data_of_another_group(builder: &PlanBuilder<'_>, failover: &Failover, facts: &InstanceInfo) -> bool {
    let (group, address) = (builder.group, failover.candidate);
    let member = group.members.get(&address);
    member.is_some_and(|member| identity::data_owner(group, builder.scene.elsewhere, address, member, facts).is_some())
}

/// Derives the candidate's state from the reply to Promote; `None` if the order must be repeated.
fn state_by_reply(builder: &mut PlanBuilder<'_>, failover: &Failover, memory: &OrderMemory) -> Option<Candidate> {
    match memory.answer.as_ref()? {
        Ok(Some(facts)) if is_other_process(failover, facts) => Some(Candidate::Lost("restarted".into())),
        // The candidate stays a stray master, and the next failover selects a replica that still has the data.
        Ok(Some(facts)) if lost_its_data(builder, failover, facts) => Some(Candidate::Lost("lost its data".into())),
        Ok(Some(facts)) if has_data_of_another_group(builder, failover, facts) => {
            Some(Candidate::Lost("copied other data".into()))
        }
        Ok(Some(facts)) if facts.role == Role::Primary => Some(Candidate::Promoted(facts.clone())),
        Ok(Some(_)) => Some(Candidate::Lost("stayed a replica".into())),
        Err(OrderFault::OtherProcess) => Some(Candidate::Lost("restarted".into())),
        Err(OrderFault::Unreachable) => Some(Candidate::Lost("connection refused".into())),
        Err(OrderFault::Refused(text)) => Some(Candidate::Lost(format!("refused: {text}").into())),
        Ok(None) | Err(OrderFault::LeaseLost | OrderFault::Unknown) => {
            let retry_at = memory.at.plus(RETRY_MS);
            if builder.now < retry_at && down_since(builder, failover).is_none() {
                builder.wake_by(retry_at);
                return Some(Candidate::Wait);
            }
            None
        }
    }
}

/// Whether the probe has seen another process at the address since this leader first saw the stage.
fn restarted(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> bool {
    builder.sighting(failover.candidate).is_some_and(|sighting| {
        let other = |facts: &Arc<InstanceInfo>| facts.run_id != failover.candidate_run_id;
        let fresh = sighting.facts_at.is_some_and(|at| at > attempt.entered_at);
        fresh && sighting.facts.as_ref().is_some_and(other)
    })
}

fn complete(builder: &mut PlanBuilder<'_>, failover: &Failover, facts: &InstanceInfo) {
    if is_other_process(failover, facts) {
        return builder.record_defect("only the committed process completes a promotion");
    }
    let (group, on) = builder.target();
    builder.propose(Command::CompletePromotion {
        group,
        on,
        epoch: failover.epoch,
        proof: SwitchProof::of(facts),
    });
}

fn is_other_process(failover: &Failover, facts: &InstanceInfo) -> bool {
    facts.run_id != failover.candidate_run_id && !defects::is_on(Mutation::AnyProcessCompletes)
}

fn is_coordinated(failover: &Failover) -> bool {
    failover.kind == FailoverKind::Coordinated
}

/// Proposes to abort the failover. A coordinated one goes through stage Undo first.
pub(super) fn abort(builder: &mut PlanBuilder<'_>, failover: &Failover, fault: Fault) {
    let (group, on) = builder.target();
    let epoch = failover.epoch;
    builder.propose(if is_coordinated(failover) {
        Command::UndoFailover {
            group,
            on,
            epoch,
            fault,
        }
    } else {
        Command::AbortFailover {
            group,
            on,
            epoch,
            fault,
        }
    });
}

/// Aborts the failover after failover-timeout, counted from when this leader first saw the stage.
fn expire(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) {
    if is_coordinated(failover) && !attempt.promote_sent {
        return super::coordinated::expire(builder, failover, attempt);
    }
    let deadline = attempt.entered_at.plus(builder.group.config.failover_timeout_ms);
    if builder.now >= deadline {
        abort(builder, failover, Fault::Timeout);
    } else {
        builder.wake_by(deadline);
    }
}

/// Handles a candidate that is Down for this node: another candidate is the quickest way; without one, a node that
/// reaches this candidate should lead.
fn out_of_reach(builder: &mut PlanBuilder<'_>, failover: &Failover, why: Arc<str>, since: Instant) {
    let others = select(builder.scene, builder.memory, Purpose::Outage, builder.now);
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
    abort(builder, failover, Fault::Candidate(why));
}

/// Whether the failover may be cancelled. *No way back* allows that only when the primary is back and this leader knows
/// that the order was never sent.
fn may_cancel(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> bool {
    let cancellable = attempt.mine && !attempt.promote_sent && failover.kind == FailoverKind::Automatic;
    let agreed_down = builder.scene.tally.down >= builder.group.config.quorum;
    if !cancellable || agreed_down || !builder.sees_up(failover.old_primary) {
        return false;
    }
    builder.facts(failover.old_primary).is_some_and(|(facts, _)| {
        let same = failover.old_run_id.as_ref() == Some(&facts.run_id);
        same && facts.role == Role::Primary
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) mod tests;
