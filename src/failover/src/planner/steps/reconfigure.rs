//! Stage Reconfigure: the switch is committed. Points the old primary at the new one first, if it
//! is reachable; then the other replicas, at most `parallel-syncs` at a time; then ends the
//! failover.

use std::collections::BTreeMap;

use cfgserver_model::{
    Address, DurationMs, Failover, FailoverKind, FailoverStage, GroupMode, InstanceInfo, Instant, ReconfStep, Role,
};
use cfgserver_state::Command;

use crate::planner::facts::ended_process::linked_replica;
use crate::planner::facts::history::streams_current_history;
use crate::planner::facts::release::needs_upgrade;
use crate::planner::facts::remote_promotion::is_in_remote_promotion;
use crate::planner::facts::restart::needs_recovery;
use crate::planner::facts::sync_source::has_keys_alone;
use crate::planner::facts::topology::{DesiredSource, is_primary_itself};
use crate::planner::order::{Action, Order};
use crate::planner::rules::restarted_primary;
use crate::planner::state::OrderFailure;
use crate::planner::steps::fail_over::DemotionStatus;
use crate::planner::steps::plan_builder::{LastOrderStatus, OrderLinkStatus, PlanBuilder};
use crate::planner::steps::sources::{may_sync_from_new_primary, order_replicaof};
use crate::planner::steps::{fail_over, fencing, record_members, replace_ended, same_process, upkeep};

/// Timeout for a replica to start replicating from the new primary after it got the order
/// (Sentinel's 10 s).
const SENT_MS_MAX: DurationMs = 10_000;
/// Timeout for a replica with an older release. If it is not in sync by then, it needs a full
/// resync that it cannot load before its upgrade.
const TOO_OLD_MS: DurationMs = 3_000;
/// Backoff before a failed order is repeated.
const RETRY_MS: DurationMs = 1_000;
/// INFO polling interval while replicas are reconfigured.
const REFRESH_MS: DurationMs = 200;

pub(crate) fn plan(builder: &mut PlanBuilder<'_>, failover: &Failover, steps: &BTreeMap<Address, ReconfStep>) {
    if builder.group.config.mode == GroupMode::Manage {
        fencing::release_candidate(builder, failover);
    }
    let reached = reached(builder, steps);
    if !reached.is_empty() {
        let (group, on) = builder.target();
        builder.propose(Command::Reconfigured { group, on, epoch: failover.epoch, steps: reached.clone() });
    }
    let now_at = |address: &Address, step: ReconfStep| reached.get(address).copied().unwrap_or(step);
    let steps: BTreeMap<Address, ReconfStep> =
        steps.iter().map(|(address, step)| (*address, now_at(address, *step))).collect();
    // Repoint nothing while the new primary is suspect: a replica with more data would lose it in the resync.
    if builder.group.config.mode == GroupMode::Manage && !restarted_primary::is_outdone(builder) {
        reconfigure_old_primary(builder, failover, &steps);
        reconfigure_replicas(builder, failover, &steps);
    }
    if !builder.has_proposal() {
        end(builder, failover, &steps);
    }
    same_process::plan(builder);
    if !builder.has_proposal() {
        record_members::plan(builder);
    }
    if builder.group.config.mode == GroupMode::Manage && !builder.input.outage_agreed() {
        upkeep::plan(builder);
    }
    watch_progress(builder, &steps);
}

/// Returns the reconfiguration steps that replicas have reached since the last commit.
fn reached(builder: &PlanBuilder<'_>, steps: &BTreeMap<Address, ReconfStep>) -> BTreeMap<Address, ReconfStep> {
    let mut reached = BTreeMap::new();
    for (address, step) in steps {
        let next = next_step(builder, *address, *step);
        if next > *step {
            reached.insert(*address, next);
        }
    }
    reached
}

fn next_step(builder: &PlanBuilder<'_>, address: Address, step: ReconfStep) -> ReconfStep {
    if matches!(step, ReconfStep::Done | ReconfStep::GivenUp) {
        return step;
    }
    if unreachable(builder, address) {
        return step;
    }
    // An old primary that stepped down may already replicate, but still needs the order that disconnects its clients.
    let order = follow_order(builder, address);
    let no_follow_order = !matches!(order, ReconfigureOrderStatus::Accepted { .. } | ReconfigureOrderStatus::Refused);
    if step == ReconfStep::Waiting && no_follow_order && stepped_down(builder, address) {
        return step;
    }
    // An order sent while the bridge was unreachable takes the replica off it, so its link there no longer counts.
    let seen = builder.info(address);
    let is_leaving = match order {
        ReconfigureOrderStatus::InFlight | ReconfigureOrderStatus::Accepted { .. } => true,
        ReconfigureOrderStatus::Failed { at, maybe_done } => {
            maybe_done && seen.as_ref().is_none_or(|(_, read_at)| *read_at <= at)
        }
        ReconfigureOrderStatus::None | ReconfigureOrderStatus::Refused => false,
    };
    match behind_bridge(builder, address) {
        _ if is_leaving => {}
        BridgeLinkStatus::InSync => return ReconfStep::Done,
        // A replica that cannot sync from its bridge would keep the failover open. Leave it to a later repair.
        BridgeLinkStatus::Disconnected if builder.now.since(builder.attempt().entered_at) >= SENT_MS_MAX => {
            return ReconfStep::GivenUp;
        }
        BridgeLinkStatus::Disconnected => return step,
        BridgeLinkStatus::NotBridged => {}
    }
    let following = seen.filter(|(info, _)| follows(builder, info));
    let entered_at = builder.attempt().entered_at;
    if let Some((info, _)) = following {
        let synced = info.primary_link_up && !info.sync_in_progress;
        let is_too_old = needs_upgrade(builder.group, builder.input.sightings, address).is_some();
        return match synced {
            true => ReconfStep::Done,
            // The replica's release cannot load the primary's RDB, so it would resync forever.
            false if is_too_old && builder.now.since(entered_at) >= TOO_OLD_MS => ReconfStep::GivenUp,
            false => ReconfStep::InProgress,
        };
    }
    match order {
        ReconfigureOrderStatus::Refused => ReconfStep::GivenUp,
        ReconfigureOrderStatus::Accepted { at } if builder.now.since(at) >= SENT_MS_MAX => ReconfStep::GivenUp,
        ReconfigureOrderStatus::Accepted { .. } => step.max(ReconfStep::Sent),
        // A former leader sent the order, or another order has since repointed the replica. Stop waiting for it.
        ReconfigureOrderStatus::None | ReconfigureOrderStatus::Failed { .. } | ReconfigureOrderStatus::InFlight
            if step > ReconfStep::Waiting && builder.now.since(entered_at) >= SENT_MS_MAX =>
        {
            ReconfStep::GivenUp
        }
        // A replica with the only keys gets no order, and `status` reports it only after the failover ends.
        ReconfigureOrderStatus::None
            if has_the_only_keys(builder, address) && builder.now.since(entered_at) >= SENT_MS_MAX =>
        {
            ReconfStep::GivenUp
        }
        ReconfigureOrderStatus::None | ReconfigureOrderStatus::Failed { .. } | ReconfigureOrderStatus::InFlight => step,
    }
}

/// Whether a member has keys, and the new primary has none.
fn has_the_only_keys(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let both = builder.info(builder.group.primary).zip(builder.info(address));
    both.is_some_and(|((primary, _), (own, _))| has_keys_alone(builder.group, &primary, &own))
}

/// Whether this is the old primary of a coordinated failover.
fn stepped_down(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let failover = builder.group.failover.as_ref();
    failover.is_some_and(|open| open.kind == FailoverKind::Coordinated && open.old_primary == address)
}

fn follows(builder: &PlanBuilder<'_>, info: &InstanceInfo) -> bool {
    // An instance that is stuck in its own FAILOVER reports the replica role, but still blocks writes.
    if info.role != Role::Replica || info.failing_over == Some(true) {
        return false;
    }
    match info.primary {
        Some(primary) => primary == builder.group.primary,
        // The replica points at a host name, so the replication id decides. Compare only the new primary's newer id:
        // replicas of the old primary have the older one.
        None => streams_current_history(builder.group, info),
    }
}

/// Whether a replica receives the new primary's writes through its region's bridge. If so, only the
/// bridge needs the order.
#[derive(PartialEq, Eq)]
enum BridgeLinkStatus {
    /// The replica does not replicate from a bridge, or its bridge receives no writes.
    NotBridged,
    /// The bridge is still being reconfigured.
    Disconnected,
    InSync,
}

fn behind_bridge(builder: &PlanBuilder<'_>, address: Address) -> BridgeLinkStatus {
    let (DesiredSource::Bridge(bridge), Some((info, _))) =
        (DesiredSource::of(builder.input, address), builder.info(address))
    else {
        return BridgeLinkStatus::NotBridged;
    };
    // Bypass the bridge: the new primary may need every replica directly attached before it accepts writes.
    let primary = builder.info(builder.group.primary);
    if builder.group.counts_replicas(primary.as_ref().map(|(info, _)| &**info)) {
        return BridgeLinkStatus::NotBridged;
    }
    let stage = builder.group.failover.as_ref().map(|failover| &failover.stage);
    let is_given_up =
        matches!(stage, Some(FailoverStage::Reconfigure { steps }) if steps.get(&bridge) == Some(&ReconfStep::GivenUp));
    if info.primary != Some(bridge) || is_given_up || !builder.sees_up(bridge) {
        return BridgeLinkStatus::NotBridged;
    }
    match info.is_streaming() {
        true => BridgeLinkStatus::InSync,
        false => BridgeLinkStatus::Disconnected,
    }
}

/// Status of this leader's order to replicate from the new primary.
enum ReconfigureOrderStatus {
    None,
    InFlight,
    Accepted {
        at: Instant,
    },
    /// `maybe_done`: the reply was lost, and the order may have taken effect.
    Failed {
        at: Instant,
        maybe_done: bool,
    },
    Refused,
}

fn follow_order(builder: &PlanBuilder<'_>, address: Address) -> ReconfigureOrderStatus {
    let primary = builder.group.primary;
    let is_follow = |order: &Order| matches!(order, Order::ReplicaOf { primary: followed, .. } if *followed == primary);
    match builder.last_order(address, builder.attempt().entered_at, is_follow) {
        LastOrderStatus::None => ReconfigureOrderStatus::None,
        LastOrderStatus::InFlight => ReconfigureOrderStatus::InFlight,
        LastOrderStatus::Ended(memory) => match &memory.answer {
            Some(Ok(_)) => ReconfigureOrderStatus::Accepted { at: memory.at },
            Some(Err(OrderFailure::Refused(_))) => ReconfigureOrderStatus::Refused,
            answer => ReconfigureOrderStatus::Failed {
                at: memory.at,
                maybe_done: matches!(answer, Some(Err(OrderFailure::Unknown))),
            },
        },
    }
}

/// Whether the failover skips a member: it is unreachable, loading after a restart, removed, quarantined, externally
/// promoted in another region, or the primary at another address.
fn unreachable(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let Some(member) = builder.group.members.get(&address) else {
        return true;
    };
    let seen = builder.info(address).map(|(info, _)| info);
    let is_left_alone = seen.as_ref().is_some_and(|info| is_in_remote_promotion(builder.input, address, info));
    // Loading can take longer than failover-timeout. A repair attaches the member afterwards.
    let is_starting = seen.as_ref().is_some_and(|info| info.loading && member.was_restarted(info));
    let process = seen.map(|info| info.run_id.clone()).or_else(|| member.run_id.clone());
    let is_primary = process.is_some_and(|run_id| is_primary_itself(builder.group, &run_id));
    member.quarantine.is_some() || is_left_alone || is_starting || is_primary || builder.is_unreachable(address)
}

fn reconfigure_old_primary(builder: &mut PlanBuilder<'_>, failover: &Failover, steps: &BTreeMap<Address, ReconfStep>) {
    let address = failover.old_primary;
    if let Some(step) = steps.get(&address) {
        reconfigure(builder, failover, address, *step);
    }
    let Some(paused) = builder.state.paused.clone().filter(|paused| paused.address == address) else {
        return;
    };
    // Unpause once the order has disconnected the old primary's clients: the pause may stall its replication.
    let reconfigured = steps.get(&address).is_none_or(|step| *step > ReconfStep::Waiting);
    let settled = reconfigured || matches!(follow_order(builder, address), ReconfigureOrderStatus::Refused);
    // A new leader knows of the pause from the log, and may have no connection to the old primary yet.
    let reachable = failover.kind != FailoverKind::Coordinated
        || matches!(builder.link(address, &paused.run_id), OrderLinkStatus::Ready { .. });
    if settled && reachable && builder.group.members.contains_key(&address) && !builder.order_in_flight(address) {
        builder.order(address, &paused.run_id, Order::Unpause);
    }
}

fn reconfigure_replicas(builder: &mut PlanBuilder<'_>, failover: &Failover, steps: &BTreeMap<Address, ReconfStep>) {
    let replicas = || steps.iter().filter(|(address, _)| **address != failover.old_primary);
    let in_progress = |address: Address, step: ReconfStep| {
        let ordered = matches!(step, ReconfStep::Sent | ReconfStep::InProgress);
        (ordered && !unreachable(builder, address)) || builder.order_in_flight(address)
    };
    // A replica whose reply was lost may already be syncing, so it keeps its slot and gets the order again.
    let in_doubt = |address: Address, step: ReconfStep| {
        let maybe_done =
            matches!(follow_order(builder, address), ReconfigureOrderStatus::Failed { maybe_done: true, .. });
        maybe_done && step == ReconfStep::Waiting && !unreachable(builder, address)
    };
    let again: Vec<Address> =
        replicas().filter(|(address, step)| in_doubt(**address, **step)).map(|(address, _)| *address).collect();
    let busy = replicas().filter(|(address, step)| in_progress(**address, **step)).count();
    let mut slots = (builder.group.config.parallel_syncs.max(1) as usize).saturating_sub(busy);
    let waiting: Vec<(Address, ReconfStep)> = replicas()
        .filter(|(address, step)| **step == ReconfStep::Waiting && !in_progress(**address, **step))
        .filter(|(address, _)| !again.contains(address))
        .map(|(address, step)| (*address, *step))
        .collect();
    for address in again {
        // Another replica may have taken the slot while this one was unreachable.
        if slots > 0 {
            reconfigure(builder, failover, address, ReconfStep::Waiting);
            slots -= 1;
        }
    }
    for (address, step) in waiting {
        if slots > 0 && reconfigure(builder, failover, address, step) {
            slots -= 1;
        }
    }
}

/// Orders an instance to replicate from the new primary, if that is due. Returns whether the order
/// was planned.
fn reconfigure(builder: &mut PlanBuilder<'_>, failover: &Failover, address: Address, step: ReconfStep) -> bool {
    if step != ReconfStep::Waiting || !builder.accepts_commands(address) || unreachable(builder, address) {
        return false;
    }
    if behind_bridge(builder, address) != BridgeLinkStatus::NotBridged {
        return false;
    }
    if builder.order_in_flight(address) || !may_sync_from_new_primary(builder, address) {
        return false;
    }
    if let ReconfigureOrderStatus::Failed { at, .. } = follow_order(builder, address) {
        let retry_at = at.plus(RETRY_MS);
        if builder.now < retry_at {
            builder.wake_by(retry_at);
            return false;
        }
    }
    let Some(run_id) = builder.recorded_process(address) else {
        return false;
    };
    let is_master = builder.info(address).is_some_and(|(info, _)| info.role == Role::Primary);
    let was_primary = address == failover.old_primary || is_master;
    order_replicaof(builder, (address, &run_id), builder.group.primary, was_primary)
}

/// Ends the failover when all replicas are settled, the time is over, the new primary is down, lost its data or is a
/// replica again, or no orders may be sent any more.
fn end(builder: &mut PlanBuilder<'_>, failover: &Failover, steps: &BTreeMap<Address, ReconfStep>) {
    let deadline = builder.attempt().entered_at.plus(builder.group.config.failover_timeout_ms);
    let settled = |(address, step): (&Address, &ReconfStep)| {
        matches!(step, ReconfStep::Done | ReconfStep::GivenUp) || unreachable(builder, *address)
    };
    let all_settled = steps.iter().all(settled);
    let must_end =
        has_lost_new_primary(builder) || builder.now >= deadline || builder.group.config.mode == GroupMode::Observe;
    // The failover stays open while only this node sees the new primary Down.
    if !must_end && (!all_settled || builder.sees_down(builder.group.primary)) {
        return builder.wake_by(deadline);
    }
    let (group, on) = builder.target();
    builder.propose(Command::EndFailover { group, on, epoch: failover.epoch, timed_out: !all_settled });
}

/// Whether the new primary has to be replaced in turn.
fn has_lost_new_primary(builder: &mut PlanBuilder<'_>) -> bool {
    let is_demoted = matches!(fail_over::demotion(builder), DemotionStatus::Yes);
    let has_ended = replace_ended::overdue_since(builder).is_some() && linked_replica(builder).is_none();
    let has_less = builder.state.emptied_at().is_some() || restarted_primary::is_outdone(builder);
    builder.input.outage_agreed() || has_ended || is_demoted || has_less || needs_recovery(builder)
}

/// Reads INFO often while replicas are reconfigured.
fn watch_progress(builder: &mut PlanBuilder<'_>, steps: &BTreeMap<Address, ReconfStep>) {
    let moving = |address: Address, step: ReconfStep| match step {
        ReconfStep::Sent | ReconfStep::InProgress => true,
        // Keep polling: this replica can be repointed as soon as the new primary has keys.
        ReconfStep::Waiting => has_the_only_keys(builder, address),
        ReconfStep::Done | ReconfStep::GivenUp => false,
    };
    let any = steps.iter().any(|(address, step)| moving(*address, *step) && !unreachable(builder, *address));
    if !any {
        return;
    }
    let asked_at = builder.state.info_asked_at.unwrap_or_default().max(builder.attempt().entered_at);
    let due = asked_at.plus(REFRESH_MS);
    if builder.now >= due {
        builder.act(Action::RefreshInfo);
    } else {
        builder.wake_by(due);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
