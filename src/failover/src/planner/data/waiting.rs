//! The one rule for waiting: a failover waits as many seconds as its best candidate is known to lack, for a named instance that may still
//! have them. `accept-loss-after-milliseconds` limits the wait, and is its length if the gap is unknown. A replica that was away when the primary
//! failed may lack more than is known, so it can also give a primary with files the time to start.

use cfgserver_model::{Address, DurationMs, InstanceInfo, Instant, Member, Role, Sighting, Timestamp, Verdict};

use crate::planner::SelectionPurpose;
use crate::planner::data::age::{self, Gap};
use crate::planner::data::{DataGrade, ObservedReplica, freshness};
use crate::planner::plan_builder::PlanBuilder;

/// A node sees instances that end at the same moment up to this far apart.
const AT_ONCE_MS: DurationMs = 20;

/// Returns the instance that the promotion of this replica waits for, and until when; without a time, until an operator decides.
pub(crate) fn awaited(
    builder: &PlanBuilder<'_>,
    purpose: SelectionPurpose,
    replica: ObservedReplica<'_>,
    grade: DataGrade,
) -> Option<(Address, Option<Timestamp>)> {
    if grade == DataGrade::Current || purpose.accepts_old_data() {
        return None;
    }
    let group = builder.group;
    let is_automatic = purpose == SelectionPurpose::Outage && !builder.input.is_taken_over();
    let may_restart = is_automatic && may_restart_with_more(builder);
    let lack = lacking_writes(builder, purpose, replica, grade);
    let on = lack.map_or(group.primary, |lack| lack.on);
    let Some(limit_ms) = group.config.accept_loss_after_ms else {
        let awaits_files = may_restart && age::is_from_files(builder, replica);
        return (awaits_files || lack.is_some()).then_some((on, None));
    };
    let since = wait_start(builder, replica);
    let restart_end = restart_end(builder, replica).filter(|_| may_restart);
    let restart_ms = restart_end.map_or(0, |end| end.since(since));
    let gap_ms = lack.map_or(0, |lack| lack.gap_ms.unwrap_or(limit_ms));
    let wait_ms = restart_ms.saturating_add(gap_ms).min(limit_ms);
    let left_ms = wait_ms.saturating_sub(builder.now.since(since));
    let until = Timestamp(builder.input.times.log.0.saturating_add(left_ms));
    (left_ms > 0).then_some((on, Some(until)))
}

/// Writes that a replica lacks, and an instance that may have them.
#[derive(Clone, Copy)]
struct Lack {
    on: Address,
    /// `None` if unknown.
    gap_ms: Option<DurationMs>,
}

fn lacking_writes(
    builder: &PlanBuilder<'_>,
    purpose: SelectionPurpose,
    replica: ObservedReplica<'_>,
    grade: DataGrade,
) -> Option<Lack> {
    if grade < DataGrade::Behind {
        return None;
    }
    let (group, gap) = (builder.group, age::gap(builder, replica));
    let has_more = |(address, member): &(&Address, &Member)| {
        // If the candidate is empty, also wait for a replica that left earlier: old keys on its disk beat none.
        may_return_with_more(builder, **address, member)
            || grade == DataGrade::Empty && may_return_with_keys(builder, **address, member)
            || grade == DataGrade::Behind && is_complete_replica(builder, **address, member)
    };
    let mut awaited = Vec::from_iter(others(builder, replica).filter(has_more).map(|(address, _)| *address));
    awaited.retain(|address| purpose != SelectionPurpose::Emptied || *address != group.primary);
    awaited.sort_by_key(|address| *address != group.primary);
    let on = *awaited.first()?;
    // An operator who forces a failover or gives up a region accepts as much lag as Sentinel would.
    let is_asked = purpose == SelectionPurpose::Forced || builder.input.is_taken_over();
    let gap_ms = match (grade, gap) {
        (DataGrade::Empty, _) | (_, Gap::Unknown) => None,
        (DataGrade::Unverified, _) if awaited != [group.primary] => None,
        (_, Gap::Known(ms)) if !is_asked || ms > freshness::max_lag_ms(&group.config) => Some(ms),
        _ => return None,
    };
    Some(Lack { on, gap_ms })
}

/// Returns when the replica could first have been promoted.
fn wait_start(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> Instant {
    // Count from the log's time, so that a new leader continues the wait, but no earlier than this node's own verdict,
    // so that a clock jump cannot end it.
    let agreed_at = age::lost_at(builder);
    let judged_at = builder
        .sighting(builder.group.primary)
        .and_then(|seen| match seen.verdict {
            Verdict::Down { since } => seen.continuity.served_at.and(Some(since)),
            // The primary is back, and the other nodes' votes may not show that yet, so restart the wait.
            Verdict::Up => Some(seen.continuity.ready_at),
            Verdict::Unknown => None,
        });
    let ready_at = builder.sighting(replica.address).map(|seen| seen.continuity.ready_at);
    agreed_at.max(judged_at.max(ready_at).unwrap_or_default())
}

/// Whether the primary persists its data, and may be available with it soon.
fn may_restart_with_more(builder: &PlanBuilder<'_>) -> bool {
    let primary = builder.group.primary;
    let member = builder.group.primary_member();
    !is_ephemeral(builder, primary) && member.is_some_and(|member| may_return_with_more(builder, primary, member))
}

/// Returns until when the primary has to start again, if this replica was stopped or away when the primary failed.
///
/// The short timings that come with refused-after are meant for a complete replica. They would otherwise turn the restart of a primary
/// into a loss, above all when a whole group is stopped: the role then moves on, and the last instance alone has the last writes.
fn restart_end(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> Option<Instant> {
    let ready_at = builder.sighting(replica.address)?.continuity.ready_at;
    let stopped_at = builder.sighting(builder.group.primary)?.continuity.served_until;
    let was_away = match stopped_at {
        Some(stopped_at) => {
            let has_left_first = age::current_until(builder, replica).is_none_or(|at| at.plus(AT_ONCE_MS) < stopped_at);
            has_left_first && ready_at > stopped_at || age::was_absent_at_the_end(builder, replica)
        }
        // This node was restarted along with the group, and has not seen the order in which the instances stopped.
        None => age::is_from_files(builder, replica),
    };
    let is_awaited = builder.group.config.refused_after_ms > 0 && was_away;
    is_awaited.then(|| {
        ready_at
            .max(stopped_at.unwrap_or_default())
            .plus(freshness::SIMULTANEOUS_MS)
    })
}

/// Whether the keys that an empty replica lacks exist on a disk or on a running member, which would be overwritten as its replica.
pub(super) fn do_keys_exist(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> bool {
    let group = builder.group;
    let had_keys = group
        .primary_member()
        .is_none_or(|primary| primary.non_empty || !primary.synced);
    others(builder, replica).any(|(address, member)| {
        let info = builder.info(*address).filter(|_| builder.accepts_commands(*address));
        let has_more = info.is_some_and(|(info, _)| info.keys > replica.info.keys);
        has_more && (member.synced || *address == group.primary)
            || had_keys && may_return_with_more(builder, *address, member) && !is_ephemeral(builder, *address)
    })
}

fn others<'a>(
    builder: &PlanBuilder<'a>,
    replica: ObservedReplica<'_>,
) -> impl Iterator<Item = (&'a Address, &'a Member)> + use<'a> {
    let (members, own) = (builder.group.members.iter(), replica.address);
    members.filter(move |(address, member)| **address != own && member.quarantine.is_none())
}

/// Whether a member that does not answer has the group's keys on its disk.
pub(crate) fn may_return_with_keys(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> bool {
    let answers = builder.accepts_commands(address) && builder.is_connected(address);
    member.synced && !answers && member.non_empty && !is_ephemeral(builder, address)
}

/// Whether a replica answers and lacks no known write, although it may not be promoted.
fn is_complete_replica(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> bool {
    let info = builder
        .info(address)
        .filter(|_| member.synced && address != builder.group.primary);
    let lacks = |info: &InstanceInfo| age::gap(builder, ObservedReplica { address, member, info });
    builder.accepts_commands(address) && info.is_some_and(|(info, _)| info.keys > 0 && lacks(&info) <= Gap::Idle)
}

/// Whether a member had the latest data, and may be available with it soon.
fn may_return_with_more(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> bool {
    let is_primary = address == builder.group.primary;
    if builder.accepts_commands(address) {
        let info = builder.info(address).map(|(info, _)| info);
        let may_have_more = |info: &InstanceInfo| match is_primary {
            // The demoted primary may replicate from a successor that is not a known member.
            true if info.role == Role::Replica => {
                info.keys > 0 || info.primary.is_none_or(|source| !builder.group.has_address(source))
            }
            true => info.keys > 0 || builder.sees_up(address),
            false => info.keys > 0 && member.was_restarted(info),
        };
        return info.is_none_or(|info| info.loading || may_have_more(&info));
    }
    let lost_at = age::lost_at(builder);
    let had_it = member.has_current_data() && builder.state.was_lost_with_primary(builder.input, address, lost_at);
    (is_primary || had_it) && !is_gone_with_its_data(builder, address)
}

/// Whether the process is known to have ended, and has left nothing on disk.
pub(crate) fn is_gone_with_its_data(builder: &PlanBuilder<'_>, address: Address) -> bool {
    builder.sighting(address).is_some_and(|seen| seen.refused) && is_ephemeral(builder, address)
}

/// Whether a member has no persistence. If that is unknown, it counts as persistent.
pub(crate) fn is_ephemeral(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let recorded = || Some(builder.group.members.get(&address)?.ephemeral);
    let seen = builder.sighting(address).and_then(Sighting::is_ephemeral);
    seen.or_else(recorded).unwrap_or_default()
}
