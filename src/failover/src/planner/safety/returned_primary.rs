//! Fails over from a restarted primary that is proven to have less data than a replica. The replicas would resync from it within
//! seconds, so neither down-after nor the *brake on flapping* delays this. Without proof it stays, as under Sentinel.

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, AofState, DurationMs, FailoverKind, InstanceInfo, Instant, Lineage, LoadedKeys, Member,
    ReplicationPosition, Role, RunId, Sighting, StaleReason, UnmanagedReason,
};

use crate::planner::candidates::selection::{SelectionPurpose, select};
use crate::planner::data::freshness::{self, SHORT_GAP_MS};
use crate::planner::data::{ObservedReplica, age, missing_keys, waiting};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::record_members::{in_sync, kept_its_data, record_resync};
use crate::planner::safety::identity::{of_group_lineage, related, same_replid};
use crate::planner::stages::no_failover;
use crate::planner::{Ineligible, PlannerInput, PlannerState, adopt, host_names, maintenance};

/// How long to wait for fresh INFO of the replicas.
const FRESH_WITHIN_MS: DurationMs = 500;

/// A primary that may have less data than its replicas, because it restarted or was promoted with
/// stale data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SuspectPrimary {
    /// When this leader first noticed it.
    pub(crate) at: Instant,
    /// Otherwise it was promoted with a stale mark.
    pub(crate) is_restarted: bool,
    /// The primary started without keys and still has none, although the group had keys.
    pub(crate) is_emptied: bool,
    pub(crate) run_id: RunId,
    pub(crate) began_with: InitialData,
    /// Until when a primary that started without keys is replaced, although clients write to it.
    replaceable_until: Instant,
    /// The primary's replication ids when first noticed. Redis forgets them, and the offset in
    /// `began_with`, when the first replica attaches to a process that has never replicated.
    lineage: Option<Lineage>,
}

/// What a primary had when it was started or promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InitialData {
    /// No keys; or before Redis 7, which does not show what it loaded, at most this many.
    AtMost(u64),
    /// [No keys](InstanceInfo::is_blank), perhaps because they had expired.
    Blank,
    /// The group's history up to this offset.
    Until(u64),
    /// An append-only file, or a snapshot before Redis 7.
    Unknown,
}

impl InitialData {
    fn of(input: &PlannerInput<'_>, member: &Member, primary: &InstanceInfo) -> Self {
        let is_ephemeral = input
            .sightings
            .get(&input.group.primary)
            .and_then(Sighting::is_ephemeral);
        let wrote_all_keys = is_ephemeral.unwrap_or(member.ephemeral) && primary.loaded == LoadedKeys::AtLeast(0);
        match primary.fork_position() {
            Some(fork) => Self::Until(fork.offset),
            None if related(input.group.primary_lineage(), primary.lineage.as_ref()) => Self::Unknown,
            None if primary.loaded_nothing() => Self::AtMost(0),
            // Even without persistence, the primary may have loaded the RDB of its last full sync. Each key deleted
            // since counts as a change, which bounds what it loaded.
            None if wrote_all_keys => Self::AtMost(primary.keys + primary.unsaved_changes),
            None if primary.is_blank() => Self::Blank,
            // A snapshot without a replication position predates the first replica.
            None if matches!(primary.loaded, LoadedKeys::Snapshot(_)) => Self::Until(0),
            None => Self::Unknown,
        }
    }

    pub(crate) fn is_empty(self) -> bool {
        matches!(self, Self::AtMost(_) | Self::Blank)
    }
}

impl SuspectPrimary {
    /// Updates the suspicion from the primary's latest INFO. Returns `None` if the primary need not
    /// be compared with its replicas.
    pub(crate) fn observe(
        known: Option<Self>,
        input: &PlannerInput<'_>,
        primary: &InstanceInfo,
        now: Instant,
    ) -> Option<Self> {
        let group = input.group;
        let member = group.primary_member()?;
        // If the primary has just moved, the last INFO at its new address may be from the replica that had it.
        let is_recorded_for = |other: &Member| other.run_id.as_ref() == Some(&primary.run_id);
        if primary.run_id.is_real() && group.replicas().any(|(_, other)| is_recorded_for(other)) {
            return None;
        }
        let known = known.filter(|known| known.run_id == primary.run_id);
        let has_new_id = !related(group.primary_lineage(), primary.lineage.as_ref());
        let began_with = known
            .as_ref()
            .map_or_else(|| InitialData::of(input, member, primary), |known| known.began_with);
        // Without a run id only the replication id shows a restart.
        let is_restarted =
            member.was_restarted(primary) || began_with.is_empty() && !primary.run_id.is_real() && has_new_id;
        let is_emptied = is_restarted && began_with.is_empty() && primary.keys == 0 && member.non_empty;
        let is_compared = match group.config.unmanaged_reason(input.times.wall) {
            Some(UnmanagedReason::Observed) => false,
            // An operator may have restored a backup on purpose, so only an empty primary is suspect.
            Some(UnmanagedReason::FailoverOff(_)) => is_emptied,
            None => is_emptied || (is_restarted || member.old.is_some()) && !defects::is_on(Mutation::OldSnapshotStays),
        };
        // A quarantined primary's process is never recorded and so looks restarted. Compare it only if it is empty.
        if !is_compared
            || primary.loading
            || primary.role != Role::Primary
            || member.quarantine.is_some() && !is_emptied
        {
            return None;
        }
        let started_at = now.minus(primary.uptime_s.saturating_mul(1_000));
        let mut suspect = known.unwrap_or_else(|| Self {
            at: now,
            is_restarted,
            is_emptied,
            run_id: primary.run_id.clone(),
            began_with: if is_restarted || !began_with.is_empty() {
                began_with
            } else {
                InitialData::Unknown
            },
            replaceable_until: started_at.plus(PlannerState::replica_wait_ms(group).max(SHORT_GAP_MS)),
            lineage: primary.lineage.clone(),
        });
        // Extend the deadline while an instance is loading: a large data set may take longer than the wait.
        let mut seen = input.sightings.values().filter_map(|seen| seen.last_info.as_ref());
        if now <= suspect.replaceable_until && seen.any(|info| info.loading) {
            suspect.replaceable_until = suspect.replaceable_until.max(now.plus(SHORT_GAP_MS));
        }
        Some(Self { is_emptied, ..suspect })
    }
}

/// Opens a failover to the replica with the most data, if the primary came back with less. Returns
/// whether other planning has to wait for that decision.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) -> bool {
    let Some(since) = builder.state.suspect_primary.as_ref().map(|returned| returned.at) else {
        return false;
    };
    builder.open_links_early();
    builder.refresh_info_since(since);
    let deadline = since.plus(FRESH_WITHIN_MS);
    if no_failover::waits_for_info(builder, since, deadline) {
        return true;
    }
    // A new leader's INFO of the primary may predate its election, and show outdated key counts.
    let is_outdated = builder
        .info(builder.group.primary)
        .is_some_and(|(_, at)| at < builder.state.took_over_at);
    // The process may belong to another pod, while the real primary has moved to a new address.
    if builder.now < deadline && (is_outdated || host_names::may_have_moved(builder, builder.group.primary)) {
        builder.wake_by(deadline);
        return true;
    }
    if adopts_promoted(builder) {
        return true;
    }
    let selection = select(
        builder.input,
        builder.state,
        SelectionPurpose::Returned { since },
        builder.now,
    );
    let Some((candidate, run_id)) = selection.chosen else {
        no_failover::wake_for_failed_candidates(builder);
        return false;
    };
    match record_resync(builder, candidate) {
        Some(command) => builder.propose(command),
        None => no_failover::open(builder, FailoverKind::Emptied, candidate, run_id),
    }
    true
}

/// Adopts a replica that an operator promoted while the primary was down and no leader could see that, if it has all that the primary
/// came back with. Returns whether other planning has to wait.
fn adopts_promoted(builder: &mut PlanBuilder<'_>) -> bool {
    let returned = builder
        .state
        .suspect_primary
        .as_ref()
        .filter(|returned| returned.is_restarted);
    let Some((returned, (primary, _))) = returned.zip(builder.info(builder.group.primary)) else {
        return false;
    };
    let (saved, is_unused) = match returned.began_with {
        InitialData::AtMost(0) | InitialData::Blank => (0, returned.is_emptied),
        InitialData::Until(saved) => (saved, primary.primary_offset <= saved),
        InitialData::AtMost(_) | InitialData::Unknown => return false,
    };
    let (until, is_recent) = (returned.replaceable_until, builder.now < returned.replaceable_until);
    let Some(successor) = adopt::promoted_from(builder, saved).filter(|_| is_unused || is_recent) else {
        return false;
    };
    if let Some(command) = adopt::adopt(builder, successor) {
        builder.propose(command);
        return true;
    }
    // The votes that show which nodes reach it may be on their way.
    let until = until.max(builder.state.took_over_at.plus(SHORT_GAP_MS));
    if builder.now < until {
        builder.wake_by(until);
    }
    builder.now < until
}

/// Whether a connected replica has more data than the suspect primary.
pub(crate) fn is_suspected(builder: &PlanBuilder<'_>) -> bool {
    let has_more =
        |(address, member): (&Address, &Member)| builder.is_connected(*address) && had_more(builder, *address, member);
    builder.state.suspect_primary.is_some() && builder.group.replicas().any(has_more)
}

/// Whether the primary's new process must stay unrecorded because a replica may yet replace it. No
/// replica is pointed at it meanwhile.
pub(crate) fn is_undecided(builder: &mut PlanBuilder<'_>) -> bool {
    let (group, returned) = (builder.group, builder.state.suspect_primary.as_ref());
    let Some(returned) = returned.filter(|returned| returned.is_restarted || group.failover.is_none()) else {
        return false;
    };
    let limit = returned.at.plus(PlannerState::replica_wait_ms(group));
    let copies = || {
        group
            .replicas()
            .filter(|(_, member)| member.synced && member.quarantine.is_none())
    };
    if copies().any(|(address, member)| is_back(builder, *address, member, returned)) {
        return true;
    }
    let waits =
        builder.now < limit && copies().any(|(address, member)| may_return(builder, *address, member, returned.at));
    if waits {
        builder.wake_by(limit);
    }
    waits
}

/// Whether to wait for a connected replica without a timeout: it is loading, or it has more data
/// and must first be recorded or wait for maintenance to end.
fn is_back(builder: &PlanBuilder<'_>, address: Address, member: &Member, returned: &SuspectPrimary) -> bool {
    let Some((info, _)) = builder.info(address).filter(|_| builder.is_connected(address)) else {
        return false;
    };
    if info.loading {
        return member.was_restarted(&info) || returned.is_emptied;
    }
    (member.was_restarted(&info) || maintenance::is_on(builder.input)) && had_more(builder, address, member)
}

/// Whether a replica has fully synced with the suspect primary: with its unrecorded process, or
/// with the one before the restart.
pub(crate) fn is_fully_synced_replica(builder: &PlanBuilder<'_>, replica: &InstanceInfo) -> bool {
    let primary = builder
        .info(builder.group.primary)
        .filter(|_| builder.state.suspect_primary.is_some());
    let mut timelines = primary
        .iter()
        .flat_map(|(primary, _)| &primary.lineage)
        .flat_map(Lineage::ids);
    timelines.any(|replid| freshness::is_complete_copy(replid, replica))
}

/// Whether a replica that does not answer, or has just failed as a candidate, may have more than the primary, which came back at `since`.
fn may_return(builder: &PlanBuilder<'_>, address: Address, member: &Member, since: Instant) -> bool {
    // Without INFO, as on a node that has just started, assume that the replica may have more.
    let info = builder.info(address);
    let may_have_more = info.is_none() || had_more(builder, address, member);
    if !builder.is_connected(address) {
        let was_lost = builder.state.was_lost_with_primary(builder.input, address, since)
            && !waiting::is_gone_with_its_data(builder, address);
        return may_have_more && was_lost;
    }
    info.is_none_or(|(info, at)| {
        // A replica that has just reconnected is Up only after its next reply, so keep waiting for it.
        let is_passed_over = !builder.sees_up(address) || builder.excluded_candidate(address, &info.run_id).is_some();
        at < since || is_passed_over && may_have_more
    })
}

/// Whether a replica had more data than the primary, by its last INFO.
fn had_more(builder: &PlanBuilder<'_>, address: Address, member: &Member) -> bool {
    let has_more = |info: &InstanceInfo| check(builder, ObservedReplica { address, member, info }).is_ok();
    builder.info(address).is_some_and(|(info, _)| has_more(&info))
}

/// Checks that a replica has more of the group's history than the primary.
pub(crate) fn check(builder: &PlanBuilder<'_>, rival: ObservedReplica<'_>) -> Result<(), Ineligible> {
    let primary = builder
        .info(builder.group.primary)
        .zip(builder.state.suspect_primary.as_ref());
    match primary {
        _ if !rival.member.synced => Err(Ineligible::NeverInSync),
        // A cache is better off empty.
        _ if freshness::loaded_stale_sync_file(builder, rival) => Err(Ineligible::StaleSyncFile),
        Some(((primary, _), returned)) if has_more(builder, rival, &primary, returned) => Ok(()),
        _ => Err(Ineligible::NotAhead),
    }
}

/// Whether a replica has synced with the primary's present process, under an id that this process drew after its last INFO.
fn has_unseen_id(builder: &PlanBuilder<'_>, ObservedReplica { address, member, info }: ObservedReplica<'_>) -> bool {
    let (group, read_at) = (builder.group, builder.info(address).map(|(_, at)| at));
    let started_at = builder
        .info(group.primary)
        .map(|(primary, at)| at.minus(primary.uptime_s * 1_000));
    let linked_at = read_at
        .and_then(|at| info.received_until(at))
        .map(|at| at.minus(age::ROUNDING_MS));
    let is_linked_since = info.primary == Some(group.primary) && (info.primary_link_up || linked_at > started_at);
    is_linked_since && !of_group_lineage(group, member, info) && !group.shares_history_with(info)
}

/// Returns the offset that a former primary's files are taken to reach, if they show none and the restarted primary persists nothing.
/// That one can only have loaded the file of a full resync, which is older than its own promotion.
fn kept_by_predecessor(
    builder: &PlanBuilder<'_>,
    rival: ObservedReplica<'_>,
    returned: &SuspectPrimary,
) -> Option<u64> {
    let has_lost_its_data = returned.is_restarted && waiting::is_ephemeral(builder, builder.group.primary);
    let shows_position = rival.info.aof != AofState::InUse && matches!(rival.info.loaded, LoadedKeys::Snapshot(_));
    let has_own_file =
        !shows_position && !waiting::is_ephemeral(builder, rival.address) && age::is_from_files(builder, rival);
    let replaced = builder.group.switches_from(rival.address).next_back()?;
    let fork = replaced.fork.as_ref().filter(|_| has_lost_its_data && has_own_file)?;
    Some(fork.position().offset)
}

fn has_more(
    builder: &PlanBuilder<'_>,
    rival: ObservedReplica<'_>,
    primary: &InstanceInfo,
    returned: &SuspectPrimary,
) -> bool {
    let (group, member, replica) = (builder.group, rival.member, rival.info);
    let copies_it = match &replica.lineage {
        Some(_) => same_replid(replica.lineage.as_ref(), primary.lineage.as_ref()) || has_unseen_id(builder, rival),
        None => primary.keys > 0 && in_sync(group, replica),
    };
    // A replica of an instance that was promoted in another region is no rival: its source has more.
    let source = group
        .upstream_replica(replica)
        .and_then(|source| group.members.get(&source));
    if copies_it || replica.keys == 0 || replica.loading || source.is_some_and(|source| source.promoted) {
        return false;
    }
    // Do not replace a primary that is serving clients with stale data.
    let is_stale = || freshness::lags_too_far(builder, rival);
    let is_replaceable = || returned.is_emptied || builder.now <= returned.replaceable_until && !is_stale();
    let in_file = kept_by_predecessor(builder, rival, returned);
    let end = match returned.began_with {
        InitialData::AtMost(loaded) => {
            let is_ahead = replica.keys > loaded || in_file.is_some();
            let has_more_keys = is_ahead && !missing_keys::are_deleted_later(builder, replica);
            return has_more_keys && is_replaceable() && kept_its_data(builder, rival);
        }
        InitialData::Blank => {
            let was_in_sync = replica.role == Role::Replica && member.old.is_none() && !member.was_restarted(replica);
            let was_in_sync = was_in_sync && !missing_keys::are_deleted_later(builder, replica);
            return is_replaceable() && was_in_sync && replica.has_lasting_keys() && kept_its_data(builder, rival);
        }
        InitialData::Until(end) if primary.primary_offset <= end || !is_stale() => end,
        InitialData::Until(_) => return false,
        InitialData::Unknown => return in_file.is_some() && is_replaceable(),
    };
    let is_newest = same_replid(replica.lineage.as_ref(), group.primary_lineage());
    // Offsets continue across switches. A replica that restarted as a master has the stream up to its own fork.
    let origin = returned.lineage.as_ref().and_then(|lineage| lineage.replid2.as_ref());
    let is_shared = |at: &ReplicationPosition| is_newest || Some(&at.replid) == origin;
    let own = replica.position().filter(is_shared);
    let has = own
        .clone()
        .or(replica.fork_position().filter(is_shared))
        .map_or(in_file.unwrap_or_default(), |at| at.offset);
    let written = primary.primary_offset.saturating_sub(end);
    // A restarted replica has no backlog, so after a manual promotion only its unsaved changes reveal client writes.
    let is_restarted = member.old == Some(StaleReason::Restarted) || member.was_restarted(replica);
    let has_forked = replica.role == Role::Primary && own.is_none() && !member.promoted;
    let was_written_to = has_forked && is_restarted && replica.unsaved_changes > 0;
    has.saturating_sub(end) > written || written == 0 && has >= end.max(1) && was_written_to
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
