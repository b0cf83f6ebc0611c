//! Determines for how long the primary took writes that a member lacks. Data is as old as its offset or its link shows; an append-only
//! file is as old as the moment when its member was last in sync or the primary. Every figure is a lower bound.

use cfgserver_model::{
    Address, AofState, DurationMs, InstanceInfo, Instant, ReplicationPosition, Sighting, StaleReason, Switch,
};
use cfgserver_state::FILES_LEVEL;

use crate::planner::data::ObservedReplica;
use crate::planner::data::freshness::{SHORT_GAP_MS, has_replicated, is_restarted};
use crate::planner::data::missing_keys::{PING_BYTES, is_only_pings};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::same_replid;

/// The spread of a time that Redis reports in whole seconds.
pub(crate) const ROUNDING_MS: DurationMs = 2 * InstanceInfo::LINK_ROUNDING_MS;
/// Instances that are stopped together end this far apart.
const TOGETHER_MS: DurationMs = 250;

/// The last writes that a member lacks, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Gap {
    /// The member was connected to the end.
    None,
    /// The member left earlier, and the primary was not seen to take a write since.
    Idle,
    Known(DurationMs),
    Unknown,
}

pub(crate) fn gap(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> Gap {
    let (info, away_ms, is_from_files) = (replica.info, away_ms(builder, replica), is_from_files(builder, replica));
    let lag_ms = Some(lag_ms(builder, replica)).filter(|ms| is_from_files || *ms > SHORT_GAP_MS);
    let is_dated = match info.aof {
        AofState::InUse => away_ms.is_some(),
        AofState::Off | AofState::Created => is_sampled(builder, info),
    };
    let gap = match away_ms.max(lag_ms).unwrap_or_default() {
        _ if is_from_files && !is_dated => Gap::Unknown,
        ..=TOGETHER_MS => Gap::None,
        _ if is_idle_since(builder, replica) => Gap::Idle,
        ms => Gap::Known(ms),
    };
    // A demoted primary still has every write. An unknown gap makes the failover wait until it is reinstated.
    let is_demoted = builder.state.demoted.is_some() && builder.accepts_commands(builder.group.primary);
    if is_demoted && (is_from_files || gap > Gap::Idle) {
        Gap::Unknown
    } else {
        gap
    }
}

/// Returns for how long the primary is known to have taken writes that a member lacks.
pub(crate) fn known_gap_ms(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> Option<DurationMs> {
    match gap(builder, replica) {
        Gap::Known(ms) => Some(ms),
        Gap::None | Gap::Idle | Gap::Unknown => None,
    }
}

/// Returns the known gap that the promotion of a member gives up. A primary that answers is asked what was lost instead.
pub(crate) fn accepted_gap_ms(builder: &PlanBuilder<'_>, address: Address) -> Option<DurationMs> {
    let group = builder.group;
    if !builder.input.fleet.has_level(FILES_LEVEL) || builder.accepts_commands(group.primary) {
        return None;
    }
    let (member, (info, _)) = group.members.get(&address).zip(builder.info(address))?;
    let info = &*info;
    known_gap_ms(builder, ObservedReplica { address, member, info })
}

/// Returns for how long the primary served after the member had left.
pub(super) fn away_ms(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> Option<DurationMs> {
    Some(primary_end(builder, replica)?.since(current_until(builder, replica)?))
}

/// Whether a replica that kept running was paused or cut off when the primary's process ended. Its link does not show for how long.
pub(crate) fn was_absent_at_the_end(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> bool {
    let ended = builder.state.ended_primary.as_ref();
    has_replicated(replica.info) && ended.is_some_and(|ended| ended.absent.contains(&replica.address))
}

/// Whether the process has only what it loaded when it started.
pub(crate) fn is_from_files(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> bool {
    is_restarted(builder, replica) && !has_replicated(replica.info)
}

/// Returns the latest moment at which the member can have had every write. A chained replica is no newer than the one it is linked to.
pub(crate) fn current_until(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> Option<Instant> {
    let source = builder.group.upstream_replica(replica.info);
    let source_until = source.filter(|_| replica.info.primary_link_up).and_then(|address| {
        let (member, (info, _)) = builder.group.members.get(&address).zip(builder.info(address))?;
        let info = &*info;
        own_current_until(builder, ObservedReplica { address, member, info }).filter(|_| has_replicated(info))
    });
    own_current_until(builder, replica).map(|own| source_until.map_or(own, |until| own.min(until)))
}

fn own_current_until(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> Option<Instant> {
    let ObservedReplica { address, member, info } = replica;
    let (group, seen, (_, read_at)) = (builder.group, builder.sighting(address)?, builder.info(address)?);
    let replaced_at = group
        .switches_from(address)
        .next_back()
        .map(|switch| builder.instant_of(switch.at));
    // A node that began watching after the switch cannot know whether the member has been in sync since.
    let replaced_at = replaced_at.filter(|at| seen.watched_since <= *at || !is_from_files(builder, replica));
    let marked_at = match member.old {
        Some(StaleReason::Since(since)) => Some(builder.instant_of(since)),
        _ => None,
    };
    // An idle primary sends only a PING every ten seconds, so a silent link does not prove that the replica lags.
    let received = info.received_until(read_at);
    let is_former = info
        .lineage
        .as_ref()
        .is_some_and(|its| group.histories.contains(&its.replid));
    let is_live = info.primary_link_up && !is_former && !is_outrun(builder, info);
    let received = received.map(|at| if is_live { builder.now } else { at });
    // Repointing a replica resets its link's downtime. One that is two streams behind has received nothing since it was marked.
    let parent = group.primary_lineage().and_then(|lineage| lineage.replid2.as_ref());
    let is_left_behind = is_former && info.lineage.as_ref().map(|its| &its.replid) != parent;
    let received = received.map(|at| {
        marked_at
            .filter(|_| is_left_behind)
            .map_or(at, |marked_at| marked_at.min(at))
    });
    let until = received.or(seen.continuity.in_sync_at.max(replaced_at)).or(marked_at);
    let Some(last) = group.last_promotion() else {
        return until;
    };
    let switched_at = builder.instant_of(last.at);
    let fork = last.fork.as_ref().zip(info.position());
    let has_left_stream = fork.is_some_and(|(fork, at)| fork.replid == at.replid);
    let until = until.or(has_left_stream.then_some(switched_at))?;
    let outage_ms = outage_before(builder, last);
    let is_at_switch = until.plus(outage_ms) >= switched_at && (until < switched_at || has_left_stream);
    Some(if is_at_switch { switched_at } else { until })
}

/// Returns for how long the former primary may have taken no writes before a switch. That time is not missing data.
fn outage_before(builder: &PlanBuilder<'_>, switch: &Switch) -> DurationMs {
    if !switch.automatic {
        return 0;
    }
    let (switched_at, down_after_ms) = (
        builder.instant_of(switch.at),
        builder.group.config.effective_down_after_ms(),
    );
    // A refused connection, or a crash that `cfgserver run` reports, ends the outage long before down-after.
    let served_at = builder.sighting(switch.from).and_then(|seen| seen.continuity.served_at);
    let silent_ms = served_at
        .filter(|at| *at <= switched_at)
        .map(|at| switched_at.since(at));
    silent_ms.unwrap_or(down_after_ms).min(down_after_ms) + ROUNDING_MS
}

/// Returns the last moment at which the primary is known to have served.
pub(super) fn primary_end(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> Option<Instant> {
    let group = builder.group;
    let served_at = builder.sighting(group.primary)?.continuity.served_at;
    // Ignore replicas in other regions: they may be linked to a keeper, which outlives the primary.
    let near = group
        .replicas()
        .filter(|(other, _)| !builder.input.fleet.are_apart(group.primary, **other));
    let heard = near.filter_map(|(other, _)| {
        let (other, read_at) = builder
            .info(*other)
            .filter(|(other, _)| other.primary == Some(group.primary))?;
        let is_ahead = other.primary_link_up && other.data_offset() > replica.info.data_offset();
        let until = other
            .received_until(read_at)
            .filter(|_| is_ahead || served_at.is_none())?;
        Some(until.minus(ROUNDING_MS))
    });
    let switched_at = group.last_promotion().map(|last| builder.instant_of(last.at));
    let end = served_at
        .max(heard.max())
        .map(|at| at.min(lost_at(builder)))
        .max(switched_at)?;
    let read_at = builder.info(replica.address).filter(|(info, _)| info.primary_link_up);
    Some(read_at.map_or(end, |(_, read_at)| end.min(read_at)))
}

/// Returns when the outage was agreed, or the present. A gap ends there, or it would grow with the wait on a node that still reaches the primary.
pub(super) fn lost_at(builder: &PlanBuilder<'_>) -> Instant {
    let outage = builder.group.outage.as_ref();
    outage.map_or(builder.now, |outage| builder.instant_of(outage.since))
}

/// Whether any member showed more writes of the same stream.
fn is_outrun(builder: &PlanBuilder<'_>, info: &InstanceInfo) -> bool {
    let others = builder
        .group
        .members
        .keys()
        .filter_map(|address| builder.info(*address))
        .flat_map(|(other, _)| Vec::from_iter(positions(&other)));
    // A process that has replicated since its fork has left the older stream, so compare only its current one.
    let streams = if has_replicated(info) { 1 } else { 2 };
    let mut both = others.flat_map(|other| positions(info).take(streams).map(move |own| (own, other.clone())));
    both.any(|(own, other)| {
        own.replid == other.replid && !other.offset.saturating_sub(own.offset).is_multiple_of(PING_BYTES)
    })
}

/// Whether the primary's last INFO is from after the member left, and no write that the member lacks was seen.
fn is_idle_since(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> bool {
    let (info, since) = (replica.info, current_until(builder, replica));
    let primary = builder.sighting(builder.group.primary);
    let primary = primary.filter(|seen| seen.last_info_at >= since);
    let Some((primary, end)) = primary.and_then(|seen| Some((seen, seen.last_info.as_ref()?.position()?))) else {
        return false;
    };
    let in_file = since.filter(|_| info.aof == AofState::InUse && is_from_files(builder, replica));
    let in_file = in_file.and_then(|at| primary.offset_history.offset_at(&end.replid, at));
    let own = positions(info).find(|own| own.replid == end.replid);
    let offset = own.map(|own| own.offset).or(in_file);
    offset.is_some_and(|offset| wrote_only_pings(primary, &ReplicationPosition { offset, ..end }))
        && !is_outrun(builder, info)
}

/// Whether a primary's stream shows nothing but PINGs after a position.
fn wrote_only_pings(primary: &Sighting, ReplicationPosition { replid, offset }: &ReplicationPosition) -> bool {
    let (history, until) = (&primary.offset_history, primary.ok_reply_at);
    let since = history.first_exceeded_at(replid, *offset).unwrap_or(until);
    // The offset history does not sample every INFO, so prefer the offset of the latest one.
    let latest = primary.last_info.as_ref().and_then(|info| info.position());
    let latest = latest.filter(|at| at.replid == *replid).map(|at| at.offset);
    let written = history.offset_at(replid, primary.last_info_at.unwrap_or(until));
    let written = written.map(|sampled| latest.unwrap_or(sampled));
    written.is_some_and(|written| is_only_pings(written.saturating_sub(*offset), until.since(since)))
}

/// Whether the data lacks only PINGs of a stream that this node has sampled, which may have ended with a restart of the primary.
pub(super) fn lacks_only_pings(builder: &PlanBuilder<'_>, info: &InstanceInfo) -> bool {
    builder
        .sighting(builder.group.primary)
        .is_some_and(|primary| positions(info).any(|at| wrote_only_pings(primary, &at)))
}

/// Whether a snapshot can be dated: this node sampled the primary's stream before it was taken, or it reaches the last switch.
fn is_sampled(builder: &PlanBuilder<'_>, info: &InstanceInfo) -> bool {
    let (group, seen) = (builder.group, builder.sighting(builder.group.primary));
    let fork = group
        .last_promotion()
        .and_then(|last| Some(last.fork.as_ref()?.position()));
    let is_dated = |ReplicationPosition { replid, offset }| {
        let earlier = seen.and_then(|seen| {
            let exceeded_at = seen.offset_history.first_exceeded_at(&replid, offset);
            seen.offset_history
                .offset_at(&replid, exceeded_at.map_or(builder.now, |at| at.minus(1)))
        });
        earlier.is_some()
            || fork
                .as_ref()
                .is_some_and(|fork| fork.replid == replid && fork.offset <= offset)
    };
    positions(info).any(is_dated) || lacks_only_pings(builder, info)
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

/// Returns the member's replication lag by the samples of the primary's offset. Also detects a replica that stalled, or
/// whose packets were dropped, while its link is up.
pub(crate) fn lag_ms(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> DurationMs {
    lag_until_ms(builder, replica, lost_at(builder))
}

/// Returns for how long the primary is known to have served after the last write that a member has.
pub(crate) fn served_without_ms(builder: &PlanBuilder<'_>, replica: ObservedReplica<'_>) -> DurationMs {
    let served_at = builder
        .sighting(builder.group.primary)
        .and_then(|seen| seen.continuity.served_at);
    let lag_ms = served_at.map(|end| lag_until_ms(builder, replica, end));
    lag_ms.max(away_ms(builder, replica)).unwrap_or_default()
}

fn lag_until_ms(
    builder: &PlanBuilder<'_>,
    ObservedReplica { address, info, .. }: ObservedReplica<'_>,
    end: Instant,
) -> DurationMs {
    let group = builder.group;
    let Some(primary) = builder.sighting(group.primary) else {
        return 0;
    };
    let read_at = builder.info(address).map_or(builder.now, |(_, at)| at);
    // Offsets continue across switches, so a snapshot of an earlier timeline can be dated by the current one. Data of the current
    // one has passed its fork.
    let own = info.lineage.as_ref();
    let present = group
        .primary_lineage()
        .filter(|present| !same_replid(own, Some(present)));
    let is_earlier = |at: &ReplicationPosition| group.histories.contains(&at.replid);
    let earlier = positions(info).find(is_earlier).zip(present);
    let continued = earlier.map(|(at, present)| ReplicationPosition {
        replid: present.replid.clone(),
        ..at
    });
    let lag = positions(info)
        .chain(continued)
        .find_map(|ReplicationPosition { replid, offset }| {
            let since = primary.offset_history.first_exceeded_at(&replid, offset)?;
            let until = primary.offset_history.ended_at(&replid).unwrap_or(primary.ok_reply_at);
            Some(until.min(read_at).min(end).since(since))
        });
    lag.unwrap_or_default()
}
