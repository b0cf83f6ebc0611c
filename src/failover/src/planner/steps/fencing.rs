//! Fences an old primary that the leader may not reach: its replicas are disconnected, and without their acknowledgements it confirms no
//! write, and soon accepts none. Also fences its successor until the promotion is committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, Durability, DurabilityCheck, DurationMs, Failover, InstanceInfo, Instant, MinimumProblem, Role,
    WriteMinimum,
};

use crate::planner::durations::ROUNDING_MS;
use crate::planner::facts::group::Facts;
use crate::planner::facts::witnesses::{possible_confirmers, witness};
use crate::planner::order::{Action, Order};
use crate::planner::rules::confirmed_writes;
use crate::planner::rules::confirmed_writes::Unconfirmed;
use crate::planner::state::FailoverAttempt;
use crate::planner::state::watches::Unlinked;
use crate::planner::steps::plan_builder::{OrderLinkStatus, PlanBuilder};
use crate::planner::steps::upkeep;

/// How long a primary may accept writes after the last acknowledgement. Redis counts the lag in whole seconds, checks it once a second,
/// and its timer can be late: a second each.
pub const LEASE_MS: DurationMs = (WriteMinimum::MAX_LAG_S as DurationMs + 3) * 1_000;
/// How often the instances are read while the lease runs.
const READ_MS: DurationMs = 500;
/// Maximum age of the INFO on which a promotion rests.
const FRESH_MS: DurationMs = 1_500;
/// How long the candidate stays connected after the other replicas were told to disconnect, so that it ends with the most.
const OTHERS_FIRST_MS: DurationMs = 200;
/// How often replicas are read while they have yet to notice that the primary's process has ended.
const NOTICE_MS: DurationMs = 100;
/// The `min-replicas-to-write` of a candidate. One would not do: a joining instance may replicate from it.
const UNREACHABLE_MINIMUM: u32 = 1_000;

pub(crate) enum Fencing {
    /// Neither the old primary nor the candidate accepts writes, and the candidate has every confirmed one.
    Done,
    Pending,
    /// The candidate may lack a confirmed write.
    Failed,
}

pub(crate) fn unlinked_at(facts: &Facts<'_>, known: &BTreeMap<Address, Unlinked>) -> BTreeMap<Address, Unlinked> {
    let since = |address: &Address| {
        let (info, at) = facts.info(*address).filter(|_| facts.accepts_commands(*address))?;
        if info.role == Role::Replica && info.has_link() {
            return None;
        }
        // The link may have been up between two INFOs, so check the replica's own downtime counter. Trust it only while
        // the replica points at the primary: some releases reset it on repointing.
        let down_ms = info.primary_link_down_ms.filter(|_| info.primary == Some(facts.group.primary));
        let linked_at = down_ms.map(|ms| at.minus(ms + ROUNDING_MS / 2));
        let offset = info.replica_offset;
        let known = known.get(address).filter(|known| known.offset == offset);
        let since = known.map_or(at, |known| known.since).max(linked_at.unwrap_or_default());
        Some((*address, Unlinked { since, offset }))
    };
    facts.group.replicas().filter_map(|(address, _)| since(address)).collect()
}

/// Reads the replicas of a primary whose port is closed, so that its lease runs out during down-after, not after it.
pub(crate) fn watch_links(builder: &mut PlanBuilder<'_>) {
    let (Some(watch), Some(primary)) = (builder.state.durability.as_deref(), builder.sighting(builder.group.primary))
    else {
        return;
    };
    let is_linked = |(address, _): (&Address, _)| builder.sees_up(*address) && !watch.unlinked_at.contains_key(address);
    if primary.refused && builder.now.since(primary.reply_at) < LEASE_MS && builder.group.replicas().any(is_linked) {
        builder.refresh_info_since(builder.now.minus(NOTICE_MS - 1));
        builder.wake_by(builder.now.plus(NOTICE_MS));
    }
}

/// Disconnects the replicas, and checks the candidate again once their offsets are final.
pub(crate) fn fence(builder: &mut PlanBuilder<'_>, failover: &Failover, attempt: &FailoverAttempt) -> Fencing {
    let candidate = failover.candidate;
    // Lookups already name a recorded primary, so it must refuse writes until its promotion is committed, and reported.
    let is_reinstated = candidate == failover.old_primary;
    let is_needed = (failover.check != DurabilityCheck::Waived || is_reinstated) && !attempt.promote_sent;
    let Some(record) = builder.group.active_durability().filter(|_| is_needed) else {
        return Fencing::Done;
    };
    // A recovery has disconnected the members before its choice.
    if failover.check != DurabilityCheck::All {
        builder.wake_by(builder.now.plus(READ_MS));
        return if fence_candidate(builder, candidate) { Fencing::Done } else { Fencing::Pending };
    }
    if is_reinstated {
        return Fencing::Done;
    }
    let checked = confirmed_writes::check(builder, candidate);
    // Streaming replicas overtake each other, so `Behind` is not final yet. Fail early for any other reason, because
    // disconnecting the replicas in vain would block writes on a working primary.
    if checked.as_ref().is_err_and(|why| !matches!(why, Unconfirmed::Behind(_))) {
        return Fencing::Failed;
    }
    builder.wake_by(builder.now.plus(READ_MS));
    let all = possible_confirmers(builder, record);
    let (mut pending, mut unlinked) = (false, Vec::new());
    for address in all.iter().copied().filter(|address| *address != candidate) {
        let since = disconnect(builder, address);
        pending |= since.is_none() && builder.answer(address).is_some();
        unlinked.push(since);
    }
    if pending && !builder.is_due(attempt.entered_at.plus(OTHERS_FIRST_MS)) {
        return Fencing::Pending;
    }
    let Some(own) = disconnect(builder, candidate) else {
        return Fencing::Pending;
    };
    if checked.is_err() {
        return Fencing::Failed;
    }
    unlinked.push(Some(own));
    // A connected replica can still confirm writes, and may overtake the candidate at any moment.
    let is_settled = |address: &Address| {
        let other = witness(builder, record, *address);
        let has = witness(builder, record, candidate).and_then(|own| own.progress);
        other.is_some_and(|other| other.vouches && other.progress <= has)
    };
    let others = all.iter().filter(|address| **address != candidate).chain([&candidate]);
    let unsettled = others.zip(&unlinked).filter(|(address, since)| since.is_none() || !is_settled(address)).count();
    let are_all_disconnected = unlinked.iter().all(Option::is_some);
    if !are_all_disconnected && unsettled + record.unidentified as usize >= record.required as usize {
        return Fencing::Pending;
    }
    let is_candidate_fenced = fence_candidate(builder, candidate);
    match is_primary_fenced(builder, failover, record, &unlinked) {
        Fencing::Done if !is_candidate_fenced => Fencing::Pending,
        fencing => fencing,
    }
}

/// Gives the candidate a minimum, so that it refuses writes until its promotion is committed: a leader that is cut off can still promote
/// it, while the next one keeps the old primary. Returns whether that is done, or the candidate denies it.
fn fence_candidate(builder: &mut PlanBuilder<'_>, candidate: Address) -> bool {
    let Some(info) = fresh_info(builder, candidate) else {
        return false;
    };
    let is_denied = upkeep::last_result(builder, candidate, UNREACHABLE_MINIMUM) == Some(Some(MinimumProblem::Denied));
    let is_done = info.needs_replicas || is_denied || defects::is_on(Mutation::CandidateNotFenced);
    if !is_done {
        let replicas = UNREACHABLE_MINIMUM;
        builder.order_with_backoff((candidate, &info.run_id), Order::Require { replicas });
    }
    is_done
}

/// Lets a candidate accept writes once its promotion is committed. This does not wait for the next poll, because clients are on their way.
pub(crate) fn release_candidate(builder: &mut PlanBuilder<'_>, failover: &Failover) {
    let (candidate, run_id) = (failover.candidate, &failover.candidate_run_id);
    let is_fenced = |(info, _): (Arc<InstanceInfo>, _)| info.run_id == *run_id && info.needs_replicas;
    let has_no_minimum = builder
        .group
        .durability
        .as_ref()
        .is_some_and(|record| record.minimum == 0 && record.configured.contains(&candidate));
    if has_no_minimum && builder.info(candidate).is_some_and(is_fenced) {
        builder.order_with_backoff((candidate, run_id), Order::Require { replicas: 0 });
    }
}

fn is_primary_fenced(
    builder: &mut PlanBuilder<'_>,
    failover: &Failover,
    record: &Durability,
    unlinked: &[Option<Instant>],
) -> Fencing {
    let primary = failover.old_primary;
    let exited = builder.state.durability.as_ref().and_then(|watch| watch.exited.as_ref());
    // `cfgserver run` starts the next process as a replica.
    if exited.is_some() && exited == record.process.as_ref() {
        return Fencing::Done;
    }
    let is_reachable = builder.accepts_commands(primary) && builder.is_connected(primary);
    if is_reachable && let Some(info) = fresh_info(builder, primary) {
        let has_replicas = info.acking_replicas.all > 0 || !info.replicas.is_empty() || !info.named_replicas.is_empty();
        if info.role == Role::Replica || info.needs_replicas && !has_replicas {
            return Fencing::Done;
        }
        if !info.needs_replicas {
            builder.order_with_backoff((primary, &info.run_id), Order::Require { replicas: record.minimum.max(1) });
        }
    }
    let required = record.required.max(defects::is_on(Mutation::LonePrimaryReplaced).into());
    if required == 0 {
        return if is_reachable { Fencing::Pending } else { Fencing::Failed };
    }
    let has_ended = |builder: &mut PlanBuilder<'_>, since: Instant| {
        defects::is_on(Mutation::LeaseNotAwaited) || builder.is_due(since.plus(LEASE_MS))
    };
    let counting = unlinked.iter().filter(|since| !since.is_some_and(|since| has_ended(builder, since))).count();
    if counting + (record.unidentified as usize) < required as usize { Fencing::Done } else { Fencing::Pending }
}

/// Fences the candidates of a switchover while the primary still accepts writes. Returns whether to wait for that.
pub(crate) fn before_stepping_down(builder: &mut PlanBuilder<'_>, failover: &Failover) -> bool {
    if !builder.group.manages_minimum() {
        return false;
    }
    let mut is_pending = false;
    for candidate in failover.fenced_candidates() {
        is_pending |= !fence_candidate(builder, candidate);
    }
    if is_pending {
        builder.wake_by(builder.now.plus(NOTICE_MS));
    }
    is_pending
}

/// Makes a member a replica of nobody, whatever its role. Returns whether its order connection shows that.
pub(crate) fn is_disconnected(builder: &mut PlanBuilder<'_>, address: Address) -> bool {
    let Some(info) = builder.answer(address).and_then(|_| fresh_info(builder, address)) else {
        return false;
    };
    if info.role == Role::Primary || is_attached(&info) {
        builder.order_with_backoff((address, &info.run_id), Order::Disconnect);
        return false;
    }
    if info.saving.is_none() {
        builder.act(Action::ReadInfo(address));
    }
    info.saving.is_some()
}

fn is_attached(info: &InstanceInfo) -> bool {
    info.role == Role::Replica && !info.has_stepped_down() && !info.is_detached()
}

/// Disconnects a replica. Returns since when it has acknowledged nothing, once its order connection shows that: opening that connection
/// has closed those on which an earlier order could still attach it again.
fn disconnect(builder: &mut PlanBuilder<'_>, address: Address) -> Option<Instant> {
    let (member, seen) = builder.group.members.get(&address).zip(builder.answer(address))?;
    // A quarantined instance gets no orders, but may be disconnected already.
    let info = match member.quarantine {
        Some(_) if is_attached(&seen) => return None,
        Some(_) => seen,
        None => fresh_info(builder, address)?,
    };
    if defects::is_on(Mutation::ReplicasNotDisconnected) {
        return Some(builder.attempt().entered_at);
    }
    if is_attached(&info) {
        builder.order_with_backoff((address, &info.run_id), Order::Disconnect);
        return None;
    }
    unlinked_since(builder, address)
}

/// Returns since when this leader has seen a replica without a link.
fn unlinked_since(builder: &PlanBuilder<'_>, address: Address) -> Option<Instant> {
    let watch = builder.state.durability.as_ref()?;
    watch.unlinked_at.get(&address).map(|unlinked| unlinked.since)
}

/// Returns the INFO on an instance's order connection, if it is recent and no order is pending. Otherwise asks for it.
fn fresh_info(builder: &mut PlanBuilder<'_>, address: Address) -> Option<Arc<InstanceInfo>> {
    let (latest, _) =
        builder.info(address).filter(|_| !builder.order_in_flight(address) && !builder.has_order_for(address))?;
    let OrderLinkStatus::Ready { info, facts_at, reading } = builder.link(address, &latest.run_id) else {
        return None;
    };
    let age_ms = builder.now.since(facts_at);
    if !reading && age_ms >= READ_MS {
        builder.act(Action::ReadInfo(address));
    }
    (age_ms < FRESH_MS).then_some(info)
}
