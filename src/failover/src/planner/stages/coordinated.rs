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
use cfgserver_model::{Address, Age, Failover, Fault, HostName, InstanceInfo, Instant, NamedReplica, Role, RunId};

use super::promote::{RETRY_MS, abort};
use crate::planner::candidates::leading;
use crate::planner::plan_builder::{LinkView, OrderView, PlanBuilder};
use crate::planner::stages::promote::fence::{
    Gate, PAUSE_MS, Pausing, Written, has_all, pause, promoted_before, read_meanwhile, written,
};
use crate::planner::state::{Attempt, LinkMemory, OrderMemory};
use crate::planner::{Action, Order, OrderFault};

/// Timeout for the old primary to step down, which also bounds the write pause. Longer than
/// FAILOVER waits for the replica's next report, and shorter than the pause.
pub(crate) const STEP_DOWN_MS: Age = 2_500;
/// Maximum replication lag of the candidate when writes are paused. It catches up while clients
/// wait.
const BEHIND_BYTES_MAX: u64 = 1 << 20;
/// How long to wait for a lagging candidate while writes continue. After that they are paused
/// anyway, since the candidate may be unable to keep up.
const CATCH_UP_MS: Age = 10_000;
/// Maximum age of the old primary's INFO when the order to promote is sent.
const FRESH_MS: Age = 500;
/// INFO polling interval while offsets are compared or Redis's own FAILOVER runs.
const POLL_MS: Age = 20;
/// How long to wait for an unreachable old primary when the candidate is already a master.
const GONE_MS: Age = 1_000;

/// Whether the candidate may be promoted. Orders the old primary to step down first.
pub(super) fn gate(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> Gate {
    let primary = failover.old_primary;
    let Some(run_id) = failover.old_run_id.clone() else {
        return Gate::Hopeless("its run id is not recorded".into());
    };
    let promoted = promoted_before(builder, failover, attempt);
    let promoted_by_this_failover = promoted && may_be_promoted_by_this_failover(builder, failover, attempt);
    let (facts, facts_at, reading) = match builder.link(primary, &run_id) {
        LinkView::Ready {
            facts,
            facts_at,
            reading,
        } => (facts, facts_at, reading),
        // The candidate is a master because the old primary had stepped down, so the old primary is not needed any
        // more.
        LinkView::Refused | LinkView::OtherProcess if promoted_by_this_failover => return Gate::Open,
        LinkView::NotYet
            if promoted_by_this_failover
                && (builder.out_of_reach(primary) || old_primary_had_time(builder, attempt)) =>
        {
            return Gate::Open;
        }
        LinkView::Refused => return Gate::Hopeless("connection refused".into()),
        LinkView::OtherProcess => return Gate::Hopeless("restarted".into()),
        LinkView::NotYet => return Gate::Shut,
    };
    let facts = builder.scene.with_names_found(facts);
    let fresh_since = if facts.role == Role::Replica {
        attempt.entered_at.max(builder.now.minus(FRESH_MS))
    } else {
        attempt.entered_at
    };
    if facts_at < fresh_since {
        if !reading {
            builder.act(Action::ReadInfo(primary));
        }
        read_meanwhile(builder, failover, attempt);
        return Gate::Shut;
    }
    if facts.failing_over == Some(true) {
        poll_info(builder, primary);
        poll_info(builder, failover.candidate);
        return Gate::Shut;
    }
    // Its own FAILOVER, and older versions of cfgserver, make it a replica of the candidate.
    let has_stepped_down = facts.has_stepped_down() || facts.primary == Some(failover.candidate);
    match facts.role {
        Role::Replica if has_stepped_down && promoted => Gate::Open,
        Role::Replica if has_stepped_down => {
            let written = facts.primary_offset;
            match has_all(builder, failover, attempt, written) {
                Gate::Shut if cannot_catch_up(builder, failover, facts_at) => {
                    Gate::Hopeless("wrote more than its candidate has".into())
                }
                gate => gate,
            }
        }
        Role::Replica => Gate::Hopeless("follows another instance".into()),
        Role::Primary if promoted => Gate::Hopeless("is still a master, and the candidate was promoted by hand".into()),
        // The end of the failover may take time to commit. Until then no writes are paused again.
        Role::Primary if !attempt.promote_sent && builder.now >= deadline(builder, failover, attempt) => Gate::Shut,
        Role::Primary => step_down(builder, failover, attempt, &run_id, &facts),
    }
}

/// Whether the candidate can never get the missing data: it lost its link after the old primary had
/// stepped down. The pause had then expired, and the old primary has acknowledged writes that a
/// full resync from the candidate would delete.
fn cannot_catch_up(builder: &mut PlanBuilder<'_>, failover: &Failover, stepped_down_at: Instant) -> bool {
    failover.candidates().any(|(candidate, run_id)| {
        let link = builder.link(candidate, run_id);
        matches!(link, LinkView::Ready { facts, facts_at, .. } if facts_at > stepped_down_at && !facts.primary_link_up)
    })
}

/// Aborts the failover if the old primary has not stepped down in time.
pub(super) fn expire(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) {
    let deadline = deadline(builder, failover, attempt);
    if builder.now >= deadline {
        abort(builder, failover, Fault::Primary("did not step down in time".into()));
    } else {
        builder.wake_by(deadline);
    }
}

/// Returns when the old primary must have stepped down, counted from the start of the pause, or
/// from when this leader first saw the stage.
fn deadline(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> Instant {
    let paused = builder.memory.paused.as_ref();
    let since = paused
        .and_then(|paused| paused.since)
        .filter(|since| *since >= attempt.entered_at);
    let deadline = match since {
        Some(since) => since.plus(STEP_DOWN_MS),
        // Before the pause the candidate gets time to catch up.
        None if behind(builder, failover, attempt).is_some() => attempt.entered_at.plus(CATCH_UP_MS + STEP_DOWN_MS),
        None => attempt.entered_at.plus(STEP_DOWN_MS),
    };
    deadline.min(attempt.entered_at.plus(builder.group.config.failover_timeout_ms))
}

/// Whether this failover may have promoted the candidate: a former leader sent the order after the old primary had
/// stepped down, or the old primary carried out its own FAILOVER. Otherwise the candidate was promoted by hand, and the
/// old primary may still acknowledge writes.
fn may_be_promoted_by_this_failover(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> bool {
    let yields = |order: &Order| matches!(order, Order::Yield { .. });
    let ordered = match builder.last_order(failover.old_primary, attempt.entered_at, yields) {
        OrderView::None => false,
        OrderView::UnderWay => true,
        // A FAILOVER that was refused or never sent promoted nothing.
        OrderView::Ended(order) => matches!(order.answer, Some(Ok(_) | Err(OrderFault::Unknown))),
    };
    !attempt.mine || attempt.promote_sent || ordered
}

fn old_primary_had_time(builder: &mut PlanBuilder<'_>, attempt: &Attempt) -> bool {
    let until = attempt.entered_at.plus(GONE_MS);
    if builder.now < until {
        builder.wake_by(until);
    }
    builder.now >= until
}

/// Reads INFO on a connection every [`POLL_MS`].
fn poll_info(builder: &mut PlanBuilder<'_>, address: Address) {
    let Some(LinkMemory::Open { facts_at, reading, .. }) = builder.memory.links.get(&address) else {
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
    attempt: &Attempt,
    run_id: &RunId,
    facts: &InstanceInfo,
) -> Gate {
    let primary = failover.old_primary;
    let is_any = |_: &Order| true;
    let (order, answer) = match builder.last_order(primary, attempt.entered_at, is_any) {
        OrderView::None if wait_for_catch_up(builder, failover, attempt) => {
            read_meanwhile(builder, failover, attempt);
            poll_info(builder, primary);
            for (candidate, _) in failover.candidates() {
                poll_info(builder, candidate);
            }
            return Gate::Shut;
        }
        OrderView::None if has_lost_its_link(builder, failover, attempt) => {
            return Gate::Hopeless("its candidate is not connected to it".into());
        }
        OrderView::None => return pause_and_step_down(builder, failover, attempt, run_id, facts),
        OrderView::UnderWay => {
            read_meanwhile(builder, failover, attempt);
            return Gate::Shut;
        }
        OrderView::Ended(OrderMemory { order, answer, at, .. }) => {
            if let Some(Err(OrderFault::Unknown | OrderFault::LeaseLost)) = answer
                && builder.now < at.plus(RETRY_MS)
            {
                builder.wake_by(at.plus(RETRY_MS));
                return Gate::Shut;
            }
            (order.clone(), answer.clone())
        }
    };
    match (order, answer) {
        (Order::Pause { .. }, _) => pause_and_step_down(builder, failover, attempt, run_id, facts),
        (_, Some(Err(OrderFault::OtherProcess))) => Gate::Hopeless("restarted".into()),
        (_, Some(Err(OrderFault::Unreachable))) => Gate::Hopeless("connection refused".into()),
        (Order::StepDown { .. }, Some(Err(OrderFault::Refused(text)))) => {
            order_own_failover(builder, failover, run_id, facts, &text)
        }
        (Order::Yield { .. }, Some(Err(OrderFault::Refused(text)))) => Gate::Hopeless(text),
        (Order::Yield { .. }, Some(Err(_))) => order_own_failover(builder, failover, run_id, facts, "no answer"),
        // The order had no effect. The pause may have run out meanwhile, so it is ordered again first.
        (Order::StepDown { .. }, Some(Err(_))) => {
            builder.order(primary, run_id, Order::Pause { ms: PAUSE_MS });
            Gate::Shut
        }
        (Order::Yield { .. }, _) => Gate::Hopeless("gave up its own FAILOVER".into()),
        _ => Gate::Hopeless("is a master again".into()),
    }
}

/// Whether the candidate is too far behind to pause writes now, or not connected, or its offset is not known yet.
fn wait_for_catch_up(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> bool {
    let waits = builder.now < attempt.entered_at.plus(CATCH_UP_MS);
    let behind = behind(builder, failover, attempt);
    let is_far = behind.is_none_or(|bytes| bytes > BEHIND_BYTES_MAX) || has_lost_its_link(builder, failover, attempt);
    waits && is_far
}

/// Returns the largest replication lag of the candidates in bytes; `None` until all offsets were
/// read in this stage.
fn behind(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> Option<u64> {
    let primary = read_in_stage(builder, failover.old_primary, attempt)?;
    let mut most = 0;
    for (candidate, _) in failover.candidates() {
        let candidate = read_in_stage(builder, candidate, attempt)?;
        most = primary
            .primary_offset
            .saturating_sub(candidate.replica_offset)
            .max(most);
    }
    Some(most)
}

/// Whether a candidate has lost the link to its primary. It may need a full resync, which writes
/// must not wait for.
fn has_lost_its_link(builder: &PlanBuilder<'_>, failover: &Failover, attempt: &Attempt) -> bool {
    let mut candidates = failover.candidates();
    candidates.any(|(candidate, _)| {
        let facts = read_in_stage(builder, candidate, attempt);
        facts.is_some_and(|facts| facts.role == Role::Replica && !facts.primary_link_up)
    })
}

/// The last INFO on an order connection, if it was read in this stage.
fn read_in_stage(builder: &PlanBuilder<'_>, address: Address, attempt: &Attempt) -> Option<Arc<InstanceInfo>> {
    match builder.memory.links.get(&address) {
        Some(LinkMemory::Open { facts, facts_at, .. }) if *facts_at >= attempt.entered_at => Some(facts.clone()),
        _ => None,
    }
}

/// Pauses writes, and orders the primary to step down once the candidate has all of them.
fn pause_and_step_down(
    builder: &mut PlanBuilder<'_>,
    failover: &Failover,
    attempt: &Attempt,
    run_id: &RunId,
    facts: &InstanceInfo,
) -> Gate {
    let primary = failover.old_primary;
    let since = match pause(builder, primary, run_id, attempt) {
        Pausing::Done { at } => at,
        Pausing::UnderWay => {
            read_meanwhile(builder, failover, attempt);
            return Gate::Shut;
        }
        Pausing::Impossible => return order_own_failover(builder, failover, run_id, facts, "does not pause writes"),
        Pausing::Hopeless => return Gate::Hopeless("connection refused".into()),
    };
    match written(builder, primary, run_id, since) {
        Written::Unknown => Gate::Shut,
        Written::Hopeless => Gate::Hopeless("connection refused".into()),
        Written::Offset(offset) => match has_all(builder, failover, attempt, offset) {
            Gate::Open if defects::is_on(Mutation::PromotedBeside) => Gate::Open,
            Gate::Open => {
                if let Some(why) = unfit_at_end(builder, failover, run_id) {
                    return Gate::Hopeless(why);
                }
                let to = failover.candidate;
                builder.order(primary, run_id, Order::StepDown { to });
                Gate::Shut
            }
            waits => waits,
        },
    }
}

/// Rechecks the candidates for blockers once they have the primary's offset. The leader's earlier
/// INFO may be half a minute old.
fn unfit_at_end(builder: &mut PlanBuilder<'_>, failover: &Failover, run_id: &RunId) -> Option<Arc<str>> {
    let mut read = |address: Address, run_id: &RunId| match builder.link(address, run_id) {
        LinkView::Ready { facts, .. } => Some(facts),
        _ => None,
    };
    let primary = read(failover.old_primary, run_id)?;
    failover.candidates().find_map(|(candidate, run_id)| {
        let its = read(candidate, run_id)?;
        let why = leading::fault_beside(&its, &primary)?;
        Some(format!("its candidate {candidate} {why}").into())
    })
}

/// Orders Redis's own FAILOVER from a primary that refused a pause or the order to step down.
fn order_own_failover(
    builder: &mut PlanBuilder<'_>,
    failover: &Failover,
    run_id: &RunId,
    facts: &InstanceInfo,
    why: &str,
) -> Gate {
    if facts.failing_over.is_none() {
        let why: Arc<str> = format!("{why}, and has no FAILOVER").into();
        return Gate::Hopeless(why);
    }
    let order = Order::Yield {
        to: failover.candidate,
        host: announced_name(builder, failover),
        ms: PAUSE_MS,
    };
    builder.order(failover.old_primary, run_id, order);
    Gate::Shut
}

/// The host name that the candidate has announced to the old primary, if there is one.
fn announced_name(builder: &PlanBuilder<'_>, failover: &Failover) -> Option<HostName> {
    let Some(LinkMemory::Open { facts, .. }) = builder.memory.links.get(&failover.old_primary) else {
        return None;
    };
    let is_it = |line: &&NamedReplica| builder.group.member_named(&line.host, line.port) == Some(failover.candidate);
    facts.named_replicas.iter().find(is_it).map(|line| line.host.clone())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
