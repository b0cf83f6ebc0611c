//! Grades a member's data by its [age], and holds the limits beyond which only an operator promotes it.

use cfgserver_model::{DurationMs, Group, GroupConfig, InstanceInfo, Lineage, Role, StaleReason};
use cfgserver_state::STALE_DATA_LEVEL;

use crate::planner::data::age::{self, Gap};
use crate::planner::data::marks::out_of_sync_since;
use crate::planner::data::{DataGrade, ObservedReplica, waiting};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::same_replid;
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

fn max_away_ms(config: &GroupConfig) -> DurationMs {
    config.effective_down_after_ms().saturating_mul(STALE_DOWN_AFTERS)
}

/// Returns the replication lag beyond which data is stale.
pub(super) fn max_lag_ms(config: &GroupConfig) -> DurationMs {
    max_away_ms(config).max(LAG_MS)
}

/// Whether a replica still streams from a former primary, as both do after a partition. Its offset is not one of the primary's stream.
fn follows_former_primary(builder: &PlanBuilder<'_>, info: &InstanceInfo) -> bool {
    let group = builder.group;
    let former = group.primary_lineage().and_then(|lineage| lineage.replid2.as_ref());
    let is_former = |its: &Lineage| former == Some(&its.replid) || group.histories.contains(&its.replid);
    let is_present = same_replid(info.lineage.as_ref(), group.primary_lineage());
    is_linked(info)
        && info.primary != Some(group.primary)
        && !is_present
        && info.lineage.as_ref().is_some_and(is_former)
}

/// Returns the grade and the reason if a member's data is not current.
pub(super) fn staleness(
    builder: &PlanBuilder<'_>,
    purpose: SelectionPurpose,
    replica: ObservedReplica<'_>,
) -> Option<(DataGrade, Ineligible)> {
    let ObservedReplica { address, info, .. } = replica;
    let stale = Some((DataGrade::Stale, Ineligible::DisconnectedTooLong));
    let is_restarted = !is_linked(info) && is_restarted(builder, replica);
    if purpose.has_healthy_primary() {
        let is_away = out_of_sync_since(builder, address, info).is_some();
        return match info.role {
            Role::Replica if lags_too_far(builder, replica) => stale,
            _ if purpose.is_switchover() && follows_former_primary(builder, info) => {
                Some((DataGrade::Recent, Ineligible::NotConnected))
            }
            _ if is_linked(info) => None,
            _ if purpose.is_coordinated() => Some((DataGrade::Recent, Ineligible::NotConnected)),
            _ if is_restarted => Some((DataGrade::Uncertain, Ineligible::StaleAfterRestart)),
            Role::Primary if is_away => Some((DataGrade::Recent, Ineligible::StrayMaster)),
            Role::Replica if is_away => Some((DataGrade::Recent, Ineligible::NotConnected)),
            _ => stale.filter(|_| is_stale(builder, replica, false)),
        };
    }
    let why = match is_restarted {
        true => Ineligible::StaleAfterRestart,
        false => Ineligible::Behind,
    };
    match age::gap(builder, replica) {
        Gap::None | Gap::Idle if is_restarted => Some((DataGrade::Recent, why)),
        _ if is_stale(builder, replica, is_restarted) => stale,
        Gap::None if !age::was_absent_at_the_end(builder, replica) => None,
        Gap::None | Gap::Idle => Some((DataGrade::Recent, why)),
        Gap::Known(_) => Some((DataGrade::Behind, why)),
        Gap::Unknown => Some((DataGrade::Uncertain, why)),
    }
}

fn is_linked(info: &InstanceInfo) -> bool {
    info.role == Role::Replica && info.primary_link_up
}

/// Whether a member lags too far, or left too long before the primary did.
fn is_stale(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>, is_restarted: bool) -> bool {
    let (config, ObservedReplica { address, info, .. }) = (&builder.group.config, replica);
    let lags = match is_restarted {
        // Without persistence, the member's RDB file is as old as its last full sync. Do not reject it for lag: the
        // wait for other members decides whether better data exists.
        true if waiting::is_ephemeral(builder, address) => false,
        true => age::lag_ms(builder, replica) > LONG_AGO_MS.max(max_lag_ms(config)),
        false => info.role == Role::Replica && lags_too_far(builder, replica),
    };
    // Before this node began watching, a restarted member may have been in sync. And if the member never had a link
    // that dates the primary's end, the primary may have served until then.
    let watched_since = builder.sighting(address).map(|seen| seen.watched_since);
    let until = age::current_until(builder, replica).max(watched_since.filter(|_| is_restarted));
    let end = age::primary_end(builder, replica).max(watched_since.filter(|_| !has_replicated(info)));
    let away_ms = until.zip(end).map_or(0, |(until, end)| end.since(until));
    lags || !is_linked(info) && away_ms > max_away_ms(config)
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
