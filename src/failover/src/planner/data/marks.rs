//! Staleness marks ([`StaleReason`]) for members that are out of sync. The marks are replicated, so
//! they survive member restarts and leader changes.

use cfgserver_model::{Address, InstanceInfo, Instant, Member, Role, StaleReason, Timestamp};
use cfgserver_state::STALE_DATA_LEVEL;

use crate::planner::data::freshness::{SHORT_GAP_MS, is_complete};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::record_members::in_sync;
use crate::planner::safety::returned_primary::is_fully_synced_replica;

/// Returns the staleness mark to record for a replica, if any.
///
/// A replica that loses its link together with its primary is not marked: an outage must not wait
/// for one more log entry.
pub(crate) fn stale_mark(
    builder: &PlanBuilder<'_>,
    address: Address,
    member: &Member,
    info: &InstanceInfo,
) -> Option<StaleReason> {
    let is_new_copy = is_fully_synced_replica(builder, info);
    if in_sync(builder.group, info)
        || is_new_copy && info.primary_link_up
        || !builder.input.fleet.has_level(STALE_DATA_LEVEL)
    {
        return None;
    }
    let is_complete = is_complete(builder.group, info) || is_new_copy;
    let restarted = member.was_restarted(info);
    if restarted && !is_complete {
        return Some(StaleReason::Restarted);
    }
    let in_log = |at: Instant| Timestamp(builder.input.times.log.0.saturating_sub(builder.now.since(at)));
    // Drop an outdated mark: the replica may have been in sync since, without this node seeing it.
    let was_in_sync_since = |old: &StaleReason| match old {
        StaleReason::Since(at) => in_log(not_in_sync_since(builder, address, info)).0 > at.0 + SHORT_GAP_MS,
        StaleReason::Restarted => true,
    };
    let known = member.old.filter(|old| !is_complete || !was_in_sync_since(old));
    known.or_else(|| {
        let since = out_of_sync_since(builder, address, info).filter(|_| builder.group.failover.is_none())?;
        Some(StaleReason::Since(in_log(since)))
    })
}

/// Returns the staleness mark for an out-of-sync master. A former primary keeps the time since it
/// left the group's history, because clients may still write to it. A restarted member is marked as
/// such, because it lost its role and was not promoted.
pub(crate) fn stale_mark_of_master(member: &Member, info: &InstanceInfo) -> Option<StaleReason> {
    let restarted = member.was_restarted(info);
    let mark = member.old.or(restarted.then_some(StaleReason::Restarted));
    mark.filter(|_| info.role == Role::Primary)
}

/// Returns since when a replica has been out of sync, if the primary stayed alive for a while after
/// that.
pub(super) fn out_of_sync_since(builder: &PlanBuilder<'_>, address: Address, info: &InstanceInfo) -> Option<Instant> {
    let primary = builder.group.primary;
    let serves = builder
        .info(primary)
        .is_some_and(|(info, _)| info.role == Role::Primary);
    let alive_at = builder.sighting(primary).filter(|_| serves)?.ok_reply_at;
    let since = not_in_sync_since(builder, address, info);
    (alive_at >= since.plus(SHORT_GAP_MS)).then_some(since)
}

/// Returns when an out-of-sync replica lost sync, as far as this node knows.
fn not_in_sync_since(builder: &PlanBuilder<'_>, address: Address, info: &InstanceInfo) -> Instant {
    let read_at = builder.info(address).map_or(builder.now, |(_, at)| at);
    match info.primary_link_down_ms.filter(|_| info.role == Role::Replica) {
        Some(ms) => read_at.minus(ms),
        None => {
            let role_since = builder.sighting(address).map_or(builder.now, |seen| seen.role_since);
            // A former primary was in sync until the switch, although it has had its role for longer.
            let switched_at = builder.group.last_promotion().map(|last| builder.instant_of(last.at));
            role_since.max(switched_at.unwrap_or_default())
        }
    }
}
