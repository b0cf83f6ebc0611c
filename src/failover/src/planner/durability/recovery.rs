//! Gives a group its next primary when the recorded one answers as a restarted process. That process has only its files, and does not
//! serve, so it counts as dead.
//!
//! ```text
//! a replica is proven to have every confirmed write  ->  an ordinary failover, at once
//! otherwise  ->  wait for all members -> disconnect them -> promote the best data -> report that confirmed writes may be lost
//! ```

use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::text::{format_duration, shell};
use cfgserver_model::{Address, Durability, DurabilityCheck, DurationMs, FailoverKind, InstanceInfo, Instant, Role};

use super::best_data::best_data;
use super::witnesses::{self, answer, possible_confirmers};
use super::{fencing, restored, start_fence};
use crate::planner::candidates::home;
use crate::planner::candidates::selection::{Selection, SelectionPurpose, priority, select};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::same_replid;
use crate::planner::sources::recorded_process;
use crate::planner::stages::no_failover::{self, FRESH_INFO_MS};
use crate::planner::{PlannerInput, PlannerState, host_names, maintenance, record_members};

/// How often the members are read while the group waits.
const READ_MS: DurationMs = 500;

/// Returns the INFO of the recorded primary, if it answers as another process than the one that confirmed the group's writes.
pub(crate) fn restarted_primary(builder: &PlanBuilder<'_>) -> Option<Arc<InstanceInfo>> {
    let (group, primary) = (builder.group, builder.group.primary);
    let record = group.active_durability().filter(|_| !group.unproven)?;
    let member = group.primary_member()?;
    let process = record.process.as_ref().or(member.run_id.as_ref())?;
    let (info, _) = builder.info(primary).filter(|(info, _)| info.run_id != *process)?;
    // If the primary has just moved, the last INFO at its new address may be from the replica that had it.
    let mut replicas = group.replicas();
    let is_replica = info.run_id.is_real() && replicas.any(|(_, other)| other.run_id.as_ref() == Some(&info.run_id));
    let is_other = is_replica || builder.identify(primary, member, &info).is_unrelated();
    (!is_other).then_some(info)
}

/// Whether the primary has restarted, and answers now.
pub(crate) fn is_due(builder: &PlanBuilder<'_>) -> bool {
    let primary = builder.group.primary;
    builder.is_connected(primary) && builder.accepts_commands(primary) && restarted_primary(builder).is_some()
}

/// Plans the next step for a group whose primary has restarted. Returns whether other planning has to wait.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) -> bool {
    let (group, watch) = (builder.group, builder.state.durability.as_deref());
    let since = watch.and_then(|watch| watch.restarted_since);
    let Some((record, since)) = group.active_durability().zip(since).filter(|_| is_due(builder)) else {
        return false;
    };
    builder.open_links_early();
    builder.refresh_info_since(since.max(builder.now.minus(READ_MS - 1)));
    builder.wake_by(builder.now.plus(READ_MS));
    let Some(primary) = confirmed_restart(builder, since) else {
        return true;
    };
    if primary.role == Role::Primary && !primary.loading && !may_stay(builder, &primary) {
        fencing::is_disconnected(builder, group.primary);
    }
    if no_failover::waits_for_info(builder, since, since.plus(FRESH_INFO_MS)) {
        return true;
    }
    record_members::plan(builder);
    if builder.has_proposal() {
        return true;
    }
    let selection = if maintenance::is_on(builder.input) {
        Selection::default()
    } else {
        select(builder.input, builder.state, SelectionPurpose::Outage, builder.now)
    };
    let proven = selection.chosen.as_ref().map(|(candidate, _)| *candidate);
    let candidate = match proven {
        Some(candidate) => Some(candidate),
        None if may_stay(builder, &primary) => Some(group.primary).filter(|_| !primary.loading),
        None => recover(builder, record, since),
    };
    match candidate {
        Some(candidate) => open(builder, candidate),
        None => no_failover::wait_for_candidate(builder, &selection),
    }
    true
}

/// Returns the restarted primary's INFO, once it is recent and known to be that member's.
fn confirmed_restart(builder: &PlanBuilder<'_>, since: Instant) -> Option<Arc<InstanceInfo>> {
    let (address, member) = (builder.group.primary, builder.group.primary_member()?);
    // An earlier INFO may be from before the primary's promotion, and of its process before that.
    let (info, _) = builder.info(address).filter(|(_, at)| *at >= since)?;
    (!host_names::address_in_doubt(builder, address, member, &info)).then_some(info)
}

/// Whether the restarted primary keeps its role unless a replica is proven to have every confirmed write.
fn may_stay(builder: &PlanBuilder<'_>, primary: &InstanceInfo) -> bool {
    if maintenance::is_on(builder.input) {
        // This is how an operator restores a backup. But nobody means to replace all keys with nothing.
        return primary.keys > 0
            || primary.loading
            || !restored::members(builder).any(|member| may_have_keys(builder, member));
    }
    let mut replicas = builder
        .group
        .replicas()
        .filter_map(|(address, _)| builder.info(*address));
    // It has started without its fence, and may have had writes confirmed since.
    let is_copy = |(info, _): (Arc<InstanceInfo>, _)| same_replid(info.lineage.as_ref(), primary.lineage.as_ref());
    primary.role == Role::Primary && (primary.acking_replicas.all > 0 || replicas.any(is_copy))
}

fn may_have_keys(builder: &PlanBuilder<'_>, address: Address) -> bool {
    match answer(builder, address) {
        Some(info) => info.keys > 0,
        None => builder
            .group
            .members
            .get(&address)
            .is_some_and(|member| member.non_empty),
    }
}

/// Disconnects all members. Returns the one to promote, once they have all shown their data.
fn recover(builder: &mut PlanBuilder<'_>, record: &Durability, since: Instant) -> Option<Address> {
    if maintenance::is_on(builder.input) {
        return None;
    }
    let mut is_pending = false;
    for address in Vec::from_iter(restored::members(builder)) {
        let is_known = address == builder.group.primary || recorded_process(builder, address).is_some();
        let is_ready = is_known && fencing::is_disconnected(builder, address);
        is_pending |= !is_ready && is_awaited(builder, record, address, since);
    }
    if is_pending {
        return None;
    }
    let best = best_data(builder, record).filter(|best| is_promotable(builder, *best))?;
    // The next best member may lack confirmed writes, so one whose promotion has failed is tried again.
    let run_id = answer(builder, best)?.run_id.clone();
    let has_failed = builder.excluded_candidate(best, &run_id).is_some();
    (!has_failed && start_fence::save_while_disconnected(builder, best)).then_some(best)
}

/// Whether the recovery still waits for a member that has not shown its data.
fn is_awaited(builder: &PlanBuilder<'_>, record: &Durability, address: Address, since: Instant) -> bool {
    let seen = builder.sighting(address);
    let is_loading = builder.info(address).is_some_and(|(info, _)| info.loading);
    if is_loading && builder.is_connected(address) && builder.accepts_commands(address) {
        return true;
    }
    let limit_ms = builder.group.config.accept_loss_after_ms;
    if answer(builder, address).is_some() {
        return limit_ms.is_none_or(|ms| builder.now < since.plus(ms));
    }
    let may_have_writes = address == builder.group.primary || possible_confirmers(builder, record).contains(&address);
    if !may_have_writes || defects::is_on(Mutation::RecoveryDoesNotWait) {
        return false;
    }
    let Some(limit_ms) = limit_ms else {
        return true;
    };
    let replied_at = seen.map_or(since, |seen| seen.reply_at.max(seen.watched_since));
    let served_at = builder.sighting(builder.group.primary);
    let served_at = served_at.and_then(|seen| seen.continuity.served_at);
    // A member that was away for that long while the primary still served is given up already.
    let was_given_up = served_at.is_some_and(|at| replied_at.plus(limit_ms) <= at);
    !was_given_up && builder.now < replied_at.max(since).plus(limit_ms)
}

/// Whether a member may become the primary without an operator.
pub(super) fn is_promotable(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let seen = builder.group.members.get(&address).zip(builder.info(address));
    let has_priority = seen.is_some_and(|(member, (info, _))| priority(member, &info) > 0);
    address == builder.group.primary || has_priority && home::check(builder, address).is_ok()
}

fn open(builder: &mut PlanBuilder<'_>, candidate: Address) {
    let Some((info, _)) = builder.info(candidate) else {
        return;
    };
    if builder.excluded_candidate(candidate, &info.run_id).is_some() {
        return;
    }
    if let Some(command) = record_members::accept_as_candidate(builder, candidate) {
        return builder.propose(command);
    }
    let is_proven = candidate != builder.group.primary && witnesses::check(builder, candidate).is_ok();
    let check = if is_proven || defects::is_on(Mutation::RecoveryNotReported) && candidate == builder.group.primary {
        DurabilityCheck::All
    } else {
        DurabilityCheck::Recovery
    };
    // While automatic failover is off, it is the operator who has chosen the primary.
    let kind = if maintenance::is_on(builder.input) {
        FailoverKind::Operator
    } else {
        FailoverKind::Automatic
    };
    no_failover::open_with_check(builder, kind, (candidate, info.run_id.clone()), check);
}

/// Returns the member that `ALLOW-OLD-DATA` without a target promotes, if the recorded primary is one of the choices.
pub(crate) fn default_target(builder: &PlanBuilder<'_>) -> Option<Address> {
    let record = builder.group.active_durability().filter(|_| is_due(builder))?;
    best_data(builder, record).filter(|best| is_promotable(builder, *best))
}

/// Says what a group with `confirming-replicas` and without a primary waits for, and which command ends the wait.
pub fn recovery_advice(input: &PlannerInput<'_>, state: &PlannerState, now: Instant) -> Option<String> {
    let (builder, group) = (&PlanBuilder::new(input, state, now), input.group);
    let record = group.active_durability().filter(|_| group.failover.is_none())?;
    let (why, best) = if group.unproven {
        let why = "the nodes were restored, and the members do not all replicate from one primary";
        (why.to_owned(), restored::likely_primary(builder)?)
    } else if is_due(builder) {
        let best = best_data(builder, record)?;
        (
            format!("the primary has restarted{}", obstacle(builder, record, best)),
            best,
        )
    } else {
        let best = best_data(builder, record).filter(|_| group.outage.is_some())?;
        let selection = select(input, state, SelectionPurpose::Outage, now);
        if selection.chosen.is_some() || selection.wait().is_some() || best == group.primary {
            return None;
        }
        let why = match witnesses::check(builder, best) {
            Err(why) => why.to_string(),
            Ok(()) => format!("{best} {}", selection.ineligible.get(&best)?),
        };
        (why, best)
    };
    // Only the leader knows whether the restarted primary syncs every write, so the choice is left to it.
    let options = if is_due(builder) && is_promotable(builder, best) {
        "--allow-old-data".to_owned()
    } else {
        format!("--allow-old-data --to {best}")
    };
    let arguments = shell::operand_with(&group.name, &options);
    Some(format!(
        "{why}. To go on now, at the risk of confirmed writes: cfgserver failover {arguments}"
    ))
}

/// Continues the sentence that the primary has restarted.
fn obstacle(builder: &PlanBuilder<'_>, record: &Durability, best: Address) -> String {
    if maintenance::is_on(builder.input) {
        return ", and automatic failover is off".to_owned();
    }
    let is_missing =
        |address: &Address| answer(builder, *address).is_none() && is_awaited(builder, record, *address, builder.now);
    let missing = Vec::from_iter(
        restored::members(builder)
            .filter(is_missing)
            .map(|address| address.to_string()),
    );
    if !missing.is_empty() {
        let limit = builder.group.config.accept_loss_after_ms;
        let limit = limit.map_or_else(String::new, |ms| {
            format!(", for at most {} unless it is loading", format_duration(ms))
        });
        return format!("; waiting for {}, which may have more{limit}", missing.join(", "));
    }
    if is_promotable(builder, best) {
        return ", and the members are being compared".to_owned();
    }
    format!("; {best} has the best data, but has priority 0 or is in another region")
}
