//! Grades a member's data by its [age](super::age), and holds the limits beyond which only an operator promotes it.

use cfgserver_model::{DurationMs, Group, GroupConfig, InstanceInfo, Role, StaleReason, Verdict};
use cfgserver_state::STALE_DATA_LEVEL;

use crate::planner::data::age::{self, Gap};
use crate::planner::data::marks::out_of_sync_since;
use crate::planner::data::{DataGrade, ObservedReplica, waiting};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::{Ineligible, SelectionPurpose};

/// Data is stale if it lacks the writes of this many down-after periods (Sentinel's rule).
const STALE_DOWN_AFTERS: u64 = 10;
/// Replication lag that is tolerated on a busy replica, however short down-after is.
const LAG_MS: DurationMs = 20_000;
/// A broken link is back within a second or two, and a busy replica catches up as fast. Anything longer counts.
pub(crate) const SHORT_GAP_MS: DurationMs = 5_000;
/// Age beyond which a snapshot is not promoted automatically. By then the clients of a replaced
/// primary have found the new one, and any delayed order has taken effect.
pub(crate) const LONG_AGO_MS: DurationMs = 600_000;
/// Window within which instances that lose power together are judged down, or start again.
pub(crate) const SIMULTANEOUS_MS: DurationMs = 30_000;

/// Returns the replication lag beyond which data is stale.
pub(super) fn max_lag_ms(config: &GroupConfig) -> DurationMs {
    config
        .effective_down_after_ms()
        .saturating_mul(STALE_DOWN_AFTERS)
        .max(LAG_MS)
}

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
        return match age::gap(builder, replica) {
            Gap::None | Gap::Idle => Some((DataGrade::Recent, Ineligible::StaleAfterRestart)),
            _ if is_too_old_file(builder, replica) => stale,
            Gap::Known(_) => Some((DataGrade::Behind, Ineligible::StaleAfterRestart)),
            Gap::Unknown => Some((DataGrade::Uncertain, Ineligible::StaleAfterRestart)),
        };
    }
    if info.role == Role::Replica && lags_too_far(builder, replica) {
        return stale;
    }
    if !is_linked && purpose.is_coordinated() {
        return Some((DataGrade::Recent, Ineligible::NotConnected));
    }
    if is_restarted {
        return Some((DataGrade::Uncertain, Ineligible::StaleAfterRestart));
    }
    if !is_linked && purpose.has_healthy_primary() && out_of_sync_since(builder, address, info).is_some() {
        return Some(match info.role {
            Role::Primary => (DataGrade::Recent, Ineligible::StrayMaster),
            Role::Replica => (DataGrade::Recent, Ineligible::NotConnected),
        });
    }
    let link_ms = info.primary_link_down_ms.filter(|_| info.role == Role::Replica);
    // INFO can be newer than the record: it may have been in sync since.
    let marked_ms = match member.old.filter(|_| !is_linked && !is_complete(builder.group, info)) {
        Some(StaleReason::Since(since)) => Some(builder.input.times.log.0.saturating_sub(since.0)),
        _ => None,
    };
    if link_ms.max(marked_ms).is_some_and(|ms| is_too_long_ago(builder, ms)) {
        return stale;
    }
    match (!purpose.has_healthy_primary()).then(|| age::gap(builder, replica))? {
        Gap::None => None,
        Gap::Idle => Some((DataGrade::Recent, Ineligible::Behind)),
        Gap::Known(_) => Some((DataGrade::Behind, Ineligible::Behind)),
        Gap::Unknown => Some((DataGrade::Uncertain, Ineligible::Behind)),
    }
}

/// Whether a replica's process is or was connected to a source.
pub(crate) fn has_replicated(info: &InstanceInfo) -> bool {
    info.role == Role::Replica && (info.primary_link_up || info.primary_link_down_ms.is_some())
}

/// Whether the process has its data from a file, and has not been in sync since.
pub(super) fn is_restarted(
    builder: &PlanBuilder<'_>,
    ObservedReplica { member, info, .. }: ObservedReplica<'_>,
) -> bool {
    let never_connected = info.role == Role::Replica && info.primary_link_down_ms.is_none() && info.run_id.is_real();
    let is_unmarked = never_connected && !builder.input.fleet.has_level(STALE_DATA_LEVEL);
    let is_marked = member.old == Some(StaleReason::Restarted) || member.was_restarted(info);
    is_unmarked || is_marked && !is_complete(builder.group, info)
}

/// Sentinel's rule: a replica may be out of sync for as long as the primary is down, plus ten times down-after.
fn is_too_long_ago(builder: &PlanBuilder<'_>, ms: DurationMs) -> bool {
    let away_ms = builder
        .group
        .config
        .effective_down_after_ms()
        .saturating_mul(STALE_DOWN_AFTERS);
    ms > primary_down_ms(builder).saturating_add(away_ms)
}

/// Whether a restarted member left too long before the primary, or loaded too old a snapshot.
fn is_too_old_file(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> bool {
    let (group, seen) = (builder.group, builder.sighting(replica.address));
    let in_sync_at = seen.map_or(builder.now, |seen| {
        seen.continuity.in_sync_at.unwrap_or(seen.watched_since)
    });
    let replaced_at = group
        .switches_from(replica.address)
        .next_back()
        .map(|switch| builder.instant_of(switch.at));
    // The file of an instance that persists nothing is as old as its last full sync. The wait decides whether better data exists.
    let is_old_snapshot = !waiting::is_ephemeral(builder, replica.address)
        && age::lag_ms(builder, replica) > LONG_AGO_MS.max(max_lag_ms(&group.config));
    is_old_snapshot
        || is_too_long_ago(
            builder,
            builder.now.since(in_sync_at.max(replaced_at.unwrap_or_default())),
        )
}

/// Whether a member is known to lack writes from long before the primary's last one.
pub(crate) fn lags_too_far(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> bool {
    age::lag_ms(builder, replica) > max_lag_ms(&builder.group.config)
}

/// Whether a member without persistence has loaded the now outdated RDB file of its last full
/// resync.
pub(crate) fn loaded_stale_sync_file(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> bool {
    is_restarted(builder, replica)
        && waiting::is_ephemeral(builder, replica.address)
        && age::lag_ms(builder, replica) > SHORT_GAP_MS
        && !age::lacks_only_pings(builder, replica.info)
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
    let has_place = info.replica_offset != InstanceInfo::NO_OFFSET && !info.loading;
    let is_its = info.lineage.as_ref().is_some_and(|its| *its.replid == *replid);
    has_replicated(info) && has_place && is_its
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
    let lost_ms = primary_down_ms(builder) + builder.group.config.effective_down_after_ms() + age::ROUNDING_MS;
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
