//! Staleness marks ([`OldCopy`]) for members that are out of sync. The marks are replicated, so
//! they survive member restarts and leader changes.

use cfgserver_model::{Address, InstanceInfo, Instant, Member, OldCopy, Role, Timestamp};
use cfgserver_state::OLD_COPIES_LEVEL;

use crate::planner::data::estimate::MOMENT_MS;
use crate::planner::data::freshness::is_complete;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::record_members::in_sync;
use crate::planner::safety::returned_primary::is_copied_by;

/// Returns the staleness mark to record for a replica, if any.
///
/// A replica that loses its link together with its primary is not marked: an outage must not wait
/// for one more log entry.
pub(crate) fn mark(
    builder: &PlanBuilder<'_>,
    address: Address,
    member: &Member,
    facts: &InstanceInfo,
) -> Option<OldCopy> {
    let is_new_copy = is_copied_by(builder, facts);
    if in_sync(builder.group, facts)
        || is_new_copy && facts.primary_link_up
        || !builder.scene.elsewhere.has_level(OLD_COPIES_LEVEL)
    {
        return None;
    }
    let is_complete = is_complete(builder.group, facts) || is_new_copy;
    let restarted = member.was_restarted(facts);
    if restarted && !is_complete {
        return Some(OldCopy::Restarted);
    }
    let in_log = |at: Instant| Timestamp(builder.scene.times.log.0.saturating_sub(builder.now.since(at)));
    // It may have been in sync since it was marked, unseen.
    let was_in_sync_since = |old: &OldCopy| match old {
        OldCopy::Since(at) => in_log(not_in_sync_since(builder, address, facts)).0 > at.0 + MOMENT_MS,
        OldCopy::Restarted => true,
    };
    let known = member.old.filter(|old| !is_complete || !was_in_sync_since(old));
    known.or_else(|| {
        let since = absent_since(builder, address, facts).filter(|_| builder.group.failover.is_none())?;
        Some(OldCopy::Since(in_log(since)))
    })
}

/// Returns the staleness mark for an out-of-sync master. A former primary keeps the time since it
/// left the group's history, because clients may still write to it. A restarted member is marked as
/// such, because it lost its role and was not promoted.
pub(crate) fn mark_of_master(member: &Member, facts: &InstanceInfo) -> Option<OldCopy> {
    let restarted = member.was_restarted(facts);
    let mark = member.old.or(restarted.then_some(OldCopy::Restarted));
    mark.filter(|_| facts.role == Role::Primary)
}

/// Returns since when a replica has been out of sync, if the primary stayed alive for a while after
/// that.
pub(super) fn absent_since(builder: &PlanBuilder<'_>, address: Address, facts: &InstanceInfo) -> Option<Instant> {
    let primary = builder.group.primary;
    let serves = builder
        .facts(primary)
        .is_some_and(|(facts, _)| facts.role == Role::Primary);
    let alive_at = builder.sighting(primary).filter(|_| serves)?.ok_reply_at;
    let since = not_in_sync_since(builder, address, facts);
    (alive_at >= since.plus(MOMENT_MS)).then_some(since)
}

/// Returns when an out-of-sync replica lost sync, as far as this node knows.
fn not_in_sync_since(builder: &PlanBuilder<'_>, address: Address, facts: &InstanceInfo) -> Instant {
    let read_at = builder.facts(address).map_or(builder.now, |(_, at)| at);
    match facts.primary_link_down_ms.filter(|_| facts.role == Role::Replica) {
        Some(ms) => read_at.minus(ms),
        None => {
            let role_since = builder.sighting(address).map_or(builder.now, |seen| seen.role_since);
            // A former primary has had its role for longer than it has been a replica by the log.
            role_since.max(switched_at(builder))
        }
    }
}

fn switched_at(builder: &PlanBuilder<'_>) -> Instant {
    let last = builder.group.switches.last();
    let age_ms = last.map(|last| builder.scene.times.log.0.saturating_sub(last.at.0));
    age_ms.map_or(Instant::default(), |age_ms| builder.now.minus(age_ms))
}
