//! Determines how stale a member's data is: for a stopped, detached or partitioned instance by the
//! length of its absence, and for one that loaded a snapshot by the snapshot's age.

use cfgserver_model::{
    AofState, DurationMs, Group, InstanceInfo, Instant, ReplicationPosition, Role, StaleReason, Verdict,
};
use cfgserver_state::STALE_DATA_LEVEL;

use crate::planner::data::estimate::{self, LONG_AGO_MS, SHORT_GAP_MS};
use crate::planner::data::marks::out_of_sync_since;
use crate::planner::data::missing_keys::is_only_pings;
use crate::planner::data::{DataGrade, ObservedReplica, recent_key_counts, waiting};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::{Ineligible, SelectionPurpose};

/// Allowance for Redis reporting link downtime in whole seconds.
const LINK_ROUNDING_MS: DurationMs = 2_000;

/// Returns the grade and the reason if a member's data is not current.
pub(super) fn staleness(
    builder: &PlanBuilder<'_>,
    purpose: SelectionPurpose,
    replica: ObservedReplica<'_>,
) -> Option<(DataGrade, Ineligible)> {
    let ObservedReplica { address, member, info } = replica;
    let stale = Some((DataGrade::Stale, Ineligible::DisconnectedTooLong));
    let is_linked = info.role == Role::Replica && info.primary_link_up;
    let is_restarted = !is_linked && is_restarted(builder, replica);
    if is_restarted && !purpose.has_healthy_primary() {
        return match grade_of_restarted(builder, replica) {
            DataGrade::Stale => stale,
            grade => Some((grade, Ineligible::StaleAfterRestart)),
        };
    }
    if info.role == Role::Replica && lags_too_far(builder, replica) {
        return stale;
    }
    if is_linked {
        return None;
    }
    if purpose.is_coordinated() {
        return Some((DataGrade::Recent, Ineligible::NotConnected));
    }
    if is_restarted {
        return Some((DataGrade::Uncertain, Ineligible::StaleAfterRestart));
    }
    if purpose.has_healthy_primary() && out_of_sync_since(builder, address, info).is_some() {
        return Some(match info.role {
            Role::Primary => (DataGrade::Recent, Ineligible::StrayMaster),
            Role::Replica => (DataGrade::Recent, Ineligible::NotConnected),
        });
    }
    let link_ms = info.primary_link_down_ms.filter(|_| info.role == Role::Replica);
    // INFO can be newer than the record: it may have been in sync since.
    let marked_ms = match member.old.filter(|_| !is_complete(builder.group, info)) {
        Some(StaleReason::Since(since)) => Some(builder.input.times.log.0.saturating_sub(since.0)),
        _ => None,
    };
    stale.filter(|_| link_ms.max(marked_ms).is_some_and(|ms| is_too_long_ago(builder, ms)))
}

/// Whether the process has its data from a file, and has not been in sync since.
fn is_restarted(builder: &PlanBuilder<'_>, ObservedReplica { member, info, .. }: ObservedReplica<'_>) -> bool {
    let never_connected = info.role == Role::Replica && info.primary_link_down_ms.is_none() && info.run_id.is_real();
    let is_unmarked = never_connected && !builder.input.fleet.has_level(STALE_DATA_LEVEL);
    let is_marked = member.old == Some(StaleReason::Restarted) || member.was_restarted(info);
    is_unmarked || is_marked && !is_complete(builder.group, info)
}

/// Sentinel's rule: a replica may be out of sync for as long as the primary is down, plus ten times down-after.
fn is_too_long_ago(builder: &PlanBuilder<'_>, ms: DurationMs) -> bool {
    ms > primary_down_ms(builder).saturating_add(estimate::max_link_down_ms(&builder.group.config))
}

fn grade_of_restarted(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> DataGrade {
    let (group, seen) = (builder.group, builder.sighting(replica.address));
    // A primary that answers can be reinstated, with everything.
    let recent = match builder.accepts_commands(group.primary) {
        true => DataGrade::Uncertain,
        false => DataGrade::Recent,
    };
    if has_recent_offset(builder, replica.info) {
        return recent;
    }
    let in_sync_at = seen.and_then(|seen| seen.in_sync_at);
    let synced_ms = in_sync_at.map(|at| builder.now.since(at));
    let watched_ms = seen.map_or(0, |seen| builder.now.since(seen.watched_since));
    let replaced = group.switches_from(replica.address).next_back();
    let replaced_ms = replaced.map_or(DurationMs::MAX, |switch| {
        builder.input.times.log.0.saturating_sub(switch.at.0)
    });
    // The file of an instance that persists nothing is as old as its last full sync. The wait decides whether better data exists.
    let is_old_file = !waiting::is_ephemeral(builder, replica.address)
        && lag_ms(builder, replica) > LONG_AGO_MS.max(estimate::max_lag_ms(&group.config));
    if is_old_file || is_too_long_ago(builder, synced_ms.unwrap_or(watched_ms).min(replaced_ms)) {
        return DataGrade::Stale;
    }
    let has_every_write = replica.info.aof == AofState::InUse && synced_ms.is_some_and(|ms| ms < replaced_ms);
    let (primary, lately) = (builder.info(group.primary), recent_key_counts(builder));
    let is_short = primary.is_some_and(|(primary, _)| estimate::has_lost_keys(replica.info, &primary, &lately, false));
    if has_every_write && !is_short {
        recent
    } else {
        DataGrade::Uncertain
    }
}

/// Returns where the data ends in each stream that a primary may have had: its own, and the one it
/// forked from.
fn positions(info: &InstanceInfo) -> impl Iterator<Item = ReplicationPosition> {
    let fork = info.fork_position().map(|fork| ReplicationPosition {
        offset: fork.offset.min(info.data_offset()),
        ..fork
    });
    info.position().into_iter().chain(fork)
}

/// Whether the data includes what the primary had written shortly before its last reply.
fn has_recent_offset(builder: &PlanBuilder<'_>, info: &InstanceInfo) -> bool {
    let Some(primary) = builder.sighting(builder.group.primary) else {
        return false;
    };
    positions(info).any(|ReplicationPosition { replid, offset }| {
        let written = |at: Instant| primary.offset_history.offset_at(&replid, at);
        let is_idle = |written: u64| {
            let since = primary
                .offset_history
                .first_exceeded_at(&replid, offset)
                .unwrap_or(primary.ok_reply_at);
            is_only_pings(written.saturating_sub(offset), primary.ok_reply_at.since(since))
        };
        let shortly_before = written(primary.ok_reply_at.minus(SHORT_GAP_MS));
        shortly_before.is_some_and(|written| written <= offset) || written(builder.now).is_some_and(is_idle)
    })
}

/// Returns a lower bound for the member's replication lag. Also detects a replica that stalled, or
/// whose packets were dropped, while its link is up.
fn lag_ms(builder: &PlanBuilder<'_>, ObservedReplica { address, info, .. }: ObservedReplica<'_>) -> DurationMs {
    let group = builder.group;
    let Some(primary) = builder.sighting(group.primary) else {
        return 0;
    };
    let read_at = builder.info(address).map_or(builder.now, |(_, at)| at);
    // Offsets continue over switches: a snapshot from an earlier timeline lacks what came later in the present one.
    let is_earlier = |at: &ReplicationPosition| group.histories.contains(&at.replid);
    let earlier = positions(info).find(is_earlier).zip(group.primary_lineage());
    let continued = earlier.map(|(at, present)| ReplicationPosition {
        replid: present.replid.clone(),
        ..at
    });
    let lag = positions(info)
        .chain(continued)
        .find_map(|ReplicationPosition { replid, offset }| {
            let since = primary.offset_history.first_exceeded_at(&replid, offset)?;
            let until = primary.offset_history.ended_at(&replid).unwrap_or(primary.ok_reply_at);
            Some(until.min(read_at).since(since))
        });
    lag.unwrap_or_default()
}

/// Whether a member is known to lack writes from long before the primary's last one.
pub(crate) fn lags_too_far(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> bool {
    lag_ms(builder, replica) > estimate::max_lag_ms(&builder.group.config)
}

/// Whether a member without persistence has loaded the now outdated RDB file of its last full
/// resync.
pub(crate) fn loaded_stale_sync_file(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> bool {
    is_restarted(builder, replica)
        && waiting::is_ephemeral(builder, replica.address)
        && lag_ms(builder, replica) > SHORT_GAP_MS
        && !has_recent_offset(builder, replica.info)
}

/// Whether this process has fully synced with the group's current history and still knows its
/// offset. Its data is then what the primary had at that offset, even if that was nothing.
pub(crate) fn is_complete(group: &Group, info: &InstanceInfo) -> bool {
    let ours = group.primary_lineage().filter(|_| !info.sync_in_progress);
    ours.is_some_and(|ours| is_complete_copy(&ours.replid, info))
}

/// Whether this replica has fully synced with the history `replid` and still knows its offset, even
/// while another full resync is under way.
pub(crate) fn is_complete_copy(replid: &str, info: &InstanceInfo) -> bool {
    let was_connected = info.primary_link_up || info.primary_link_down_ms.is_some();
    let has_place = info.replica_offset != InstanceInfo::NO_OFFSET && !info.loading;
    let is_its = info.lineage.as_ref().is_some_and(|its| *its.replid == *replid);
    info.role == Role::Replica && was_connected && has_place && is_its
}

/// Whether the replica had fully synced with the group's history and stayed connected until the
/// primary was lost. If it has received nothing, or has no keys yet, it merely lacks the last
/// writes like any other replica: Redis sends the first ones up to a second after it reports a new
/// replica as online.
pub(super) fn replicated_until_outage(builder: &PlanBuilder<'_>, info: &InstanceInfo) -> bool {
    // A primary that is back as a replica may have everything itself.
    let primary = builder.info(builder.group.primary);
    if primary.is_some_and(|(primary, _)| primary.role == Role::Replica) {
        return false;
    }
    let lost_ms = primary_down_ms(builder) + builder.group.config.effective_down_after_ms() + LINK_ROUNDING_MS;
    let until_the_end = info.primary_link_up || info.primary_link_down_ms.is_some_and(|ms| ms <= lost_ms);
    until_the_end && is_complete(builder.group, info)
}

/// Returns how long the primary has been down. A node that never got a reply does not know when it
/// died (all nodes may have been offline), and assumes that it was alive until the last replica
/// lost its link.
pub(super) fn primary_down_ms(builder: &PlanBuilder<'_>) -> DurationMs {
    let Some(sighting) = builder.sighting(builder.group.primary) else {
        return 0;
    };
    let seen_ms = match sighting.verdict {
        Verdict::Down { since } => {
            // A node that stood still judges late, and must not take the replicas for older than that.
            let silence_ms = builder.group.config.effective_down_after_ms();
            builder.now.since(since.min(sighting.ok_reply_at.plus(silence_ms)))
        }
        _ => 0,
    };
    // A primary that is judged down for loading too long has served nothing since its start.
    let loading = builder.info(builder.group.primary).filter(|(info, _)| info.loading);
    let seen_ms = loading.map_or(seen_ms, |(info, at)| {
        seen_ms.max(info.uptime_s * 1_000 + builder.now.since(at))
    });
    // A primary that came back as a replica replies, but does not serve: its replicas report since when.
    let demoted = builder
        .info(builder.group.primary)
        .is_some_and(|(info, _)| info.role == Role::Replica);
    let ever_replied = sighting.ok_reply_at > sighting.watched_since;
    if !demoted && (ever_replied || !sighting.verdict.is_down()) {
        return seen_ms;
    }
    let lost_ms = builder.group.replicas().filter_map(|(address, member)| {
        let (info, _) = builder.info(*address).filter(|_| member.synced)?;
        info.primary_link_down_ms.filter(|_| info.role == Role::Replica)
    });
    let demoted_ms = demoted.then(|| builder.now.since(sighting.role_since));
    lost_ms.min().max(demoted_ms).unwrap_or(0).max(seen_ms)
}
