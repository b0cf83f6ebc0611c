//! *A restarted primary stays*, as under Sentinel, unless it is proven to have less data than a replica.
//!
//! [`suspect`] decides whether the primary is compared at all, [`compare`] compares it with one replica, and [`pending`] says whether a
//! replica that could replace it may still come.

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, Instant, UnmanagedReason};

use crate::planner::case::{Case, Decision};
use crate::planner::durations::SHORT_GAP_MS;
use crate::planner::facts::age;
use crate::planner::facts::group::Facts;
use crate::planner::facts::member::{Link, MemberFacts, Origin, Process};
use crate::planner::facts::missing_keys::are_deleted_later;
use crate::planner::facts::restart::{
    BeyondSnapshot, Start, has_resynced, hides_position, is_process_of_replica, kept_by_predecessor,
    was_promoted_with_all, written_since_snapshot,
};
use crate::planner::rules::adoption::only;
use crate::planner::rules::freshness;
use crate::planner::state::PlannerState;
use crate::planner::state::watches::{InitialData, SuspectPrimary};

/// What becomes of the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Replaced,
    Stays,
}

/// Updates the suspicion from the primary's latest INFO. Returns `None` if the primary need not be compared with its replicas.
pub(crate) fn suspect(facts: &Facts<'_>) -> Option<SuspectPrimary> {
    // With `confirming-replicas`, `recovery` decides about a restarted primary.
    if facts.group.manages_minimum() {
        return None;
    }
    let (primary, now) = (facts.primary()?, facts.now);
    let known = facts.state.suspect_primary.as_ref();
    let known = known.filter(|known| known.run_id == primary.info.run_id);
    let start = Start::of(facts, primary, known);
    if !is_compared(facts, primary, &start) {
        return None;
    }
    let mut suspect = match known {
        Some(known) => known.clone(),
        None => new_suspect(facts, primary, &start),
    };
    suspect.is_emptied = start.is_emptied;
    // Extend the deadline while an instance is loading: a large data set may take longer than the wait.
    let mut seen = facts.input.sightings.values().filter_map(|seen| seen.last_info.as_ref());
    if now <= suspect.replaceable_until && seen.any(|info| info.loading) {
        suspect.replaceable_until = suspect.replaceable_until.max(now.plus(SHORT_GAP_MS));
    }
    Some(suspect)
}

fn is_compared(facts: &Facts<'_>, primary: &MemberFacts<'_>, start: &Start) -> bool {
    if primary.link != Link::Master || primary.info.loading || is_process_of_replica(facts.group, primary) {
        return false;
    }
    match facts.group.config.unmanaged_reason(facts.input.times.wall) {
        Some(UnmanagedReason::Observed) => false,
        _ if start.is_emptied => true,
        // An operator may have restored a backup on purpose.
        Some(UnmanagedReason::FailoverOff(_)) => false,
        // A quarantined primary's process is never recorded, and so always looks restarted.
        None if primary.record.quarantine.is_some() => false,
        None => (start.is_restarted || primary.record.old.is_some()) && !defects::is_on(Mutation::OldSnapshotStays),
    }
}

fn new_suspect(facts: &Facts<'_>, primary: &MemberFacts<'_>, start: &Start) -> SuspectPrimary {
    let started_at = facts.now.minus(primary.info.uptime_s.saturating_mul(1_000));
    // What a process loaded says nothing about its data if it was promoted since.
    let was_promoted_since = !start.is_restarted && !matches!(start.began_with, InitialData::Until(_));
    SuspectPrimary {
        at: facts.now,
        is_restarted: start.is_restarted,
        is_emptied: start.is_emptied,
        run_id: primary.info.run_id.clone(),
        began_with: if was_promoted_since { InitialData::Unknown } else { start.began_with },
        replaceable_until: started_at.plus(PlannerState::replica_wait_ms(facts.group).max(SHORT_GAP_MS)),
        loaded_history: start.loaded_history.clone(),
    }
}

/// The suspect primary beside one replica.
struct Pair<'f, 'a, 'r> {
    facts: &'f Facts<'a>,
    suspect: &'f SuspectPrimary,
    primary: &'f MemberFacts<'a>,
    replica: &'f MemberFacts<'r>,
}

/// Decides whether this replica has more of the group's data than the suspect primary. The cases are the rows of "A restarted
/// primary" in `docs/internals/failover-policy.md`.
pub(crate) fn compare(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> Decision<Fate> {
    if !replica.record.synced {
        return Case::NotTheGroupsData.so(Fate::Stays);
    }
    // A cache is better off empty.
    if freshness::loaded_stale_sync_file(facts, replica) {
        return Case::OutdatedSyncFile.so(Fate::Stays);
    }
    let Some((suspect, primary)) = facts.state.suspect_primary.as_ref().zip(facts.primary()) else {
        return Case::NoPosition.so(Fate::Stays);
    };
    let pair = Pair { facts, suspect, primary, replica };
    if let Some(case) = pair.is_no_rival() {
        return case.so(Fate::Stays);
    }
    let decision = match suspect.began_with {
        InitialData::AtMost(loaded) => pair.against_empty_primary(loaded),
        InitialData::LastingAtMost(loaded) => pair.against_few_keys(loaded),
        InitialData::Until(_) => pair.against_snapshot(),
        InitialData::Unknown if pair.is_predecessor_with_files() => pair.unless_too_late(Case::PredecessorHasFiles),
        InitialData::Unknown => Case::NoPosition.so(Fate::Stays),
    };
    if decision.outcome == Fate::Stays && pair.beats_any_snapshot() {
        return Case::ConnectedUntilRestart.so(Fate::Replaced);
    }
    decision
}

impl Pair<'_, '_, '_> {
    fn is_no_rival(&self) -> Option<Case> {
        let (group, info) = (self.facts.group, &self.replica.info);
        let source = group.upstream_replica(info).and_then(|source| group.members.get(&source));
        if has_resynced(self.replica, self.primary) {
            Some(Case::AlreadyResynced)
        } else if info.keys == 0 || info.loading {
            Some(Case::NoMoreKeys)
        } else if source.is_some_and(|source| source.promoted) {
            // The replica's source has more.
            Some(Case::FollowsRemotePromotion)
        } else {
            None
        }
    }

    /// Before Redis 7.0, a master does not show how old its snapshot is, but a replica that was connected to the end has at least as much.
    /// The snapshot may be complete, so the primary stays once clients have written to it for longer than a moment.
    fn beats_any_snapshot(&self) -> bool {
        let facts = self.facts;
        let info = &self.primary.info;
        let ready_at = facts.sighting(self.primary.address).map_or(facts.now, |seen| seen.continuity.ready_at);
        let is_in_time = info.unsaved_changes == 0 || facts.now.since(ready_at) <= SHORT_GAP_MS;
        self.suspect.is_restarted
            && hides_position(info)
            && is_in_time
            && self.replica.origin != Origin::Unknown
            && age::was_connected_until_restart(facts, self.replica)
            && !are_deleted_later(facts, self.replica, 0)
    }

    /// The primary has loaded at most this many keys.
    fn against_empty_primary(&self, loaded: u64) -> Decision<Fate> {
        let has_more_keys = self.replica.info.keys > loaded || self.is_predecessor_with_files();
        if !has_more_keys || are_deleted_later(self.facts, self.replica, 0) {
            return Case::NoMoreKeys.so(Fate::Stays);
        }
        if self.replica.origin == Origin::Unknown {
            return Case::NotTheGroupsData.so(Fate::Stays);
        }
        self.unless_too_late(Case::ReplicaHasTheKeys)
    }

    /// The primary may have loaded a snapshot, with at most this many lasting keys. Only a replica in sync that has more proves a loss.
    fn against_few_keys(&self, loaded: u64) -> Decision<Fate> {
        let replica = self.replica;
        let was_in_sync =
            replica.link != Link::Master && replica.record.old.is_none() && replica.process != Process::Restarted;
        if !was_in_sync || replica.info.lasting_keys() <= loaded || are_deleted_later(self.facts, replica, loaded) {
            return Case::KeysMayHaveExpired.so(Fate::Stays);
        }
        self.against_empty_primary(loaded)
    }

    /// The primary has loaded a snapshot. The side that would lose fewer bytes of replication stream gives way.
    fn against_snapshot(&self) -> Decision<Fate> {
        let written_since = written_since_snapshot(self.primary, self.suspect);
        if written_since > 0 && freshness::lags_too_far(self.facts, self.replica) {
            return Case::ReplicaIsStale.so(Fate::Stays);
        }
        let Some(beyond) = BeyondSnapshot::of(self.facts, self.replica, self.suspect) else {
            return Case::ReplicaShowsNoPosition.so(Fate::Stays);
        };
        if beyond.bytes > written_since {
            Case::MoreThanWrittenSince.so(Fate::Replaced)
        } else if written_since == 0 && beyond.has_own_writes {
            Case::WrittenToByHand.so(Fate::Replaced)
        } else if beyond.bytes == 0 {
            Case::SnapshotHasAll.so(Fate::Stays)
        } else {
            Case::ClientsWroteMore.so(Fate::Stays)
        }
    }

    fn is_predecessor_with_files(&self) -> bool {
        kept_by_predecessor(self.facts, self.replica, self.suspect).is_some()
    }

    /// A primary that clients have written to is replaced only for a limited time, and not with stale data.
    fn unless_too_late(&self, case: Case) -> Decision<Fate> {
        if self.suspect.is_emptied {
            case.so(Fate::Replaced)
        } else if self.facts.now > self.suspect.replaceable_until {
            Case::TooLate.so(Fate::Stays)
        } else if freshness::lags_too_far(self.facts, self.replica) {
            Case::ReplicaIsStale.so(Fate::Stays)
        } else {
            case.so(Fate::Replaced)
        }
    }
}

fn has_more(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    compare(facts, replica).outcome == Fate::Replaced
}

/// Whether a connected replica has more data than the primary.
pub(crate) fn is_outdone(facts: &Facts<'_>) -> bool {
    if facts.state.suspect_primary.is_none() {
        return false;
    }
    let mut connected = facts.replicas().filter(|replica| facts.is_connected(replica.address));
    connected.any(|replica| has_more(facts, replica))
}

/// Returns the replica that an operator promoted while the primary was down and no leader could see that, if it has all that the primary
/// came back with.
pub(crate) fn promoted_meanwhile(facts: &Facts<'_>) -> Option<Address> {
    let (group, suspect) = (facts.group, facts.state.suspect_primary.as_ref()?);
    let is_unused = match suspect.began_with {
        InitialData::AtMost(0) | InitialData::LastingAtMost(0) => suspect.is_emptied,
        InitialData::Until(_) => written_since_snapshot(facts.primary()?, suspect) == 0,
        InitialData::AtMost(_) | InitialData::LastingAtMost(_) | InitialData::Unknown => return None,
    };
    if !suspect.is_restarted || !is_unused && facts.now >= suspect.replaceable_until {
        return None;
    }
    only(facts.replicas().filter(|replica| {
        let is_near = !facts.input.fleet.are_apart(group.primary, replica.address);
        let is_operators = is_near && !group.given_up.contains_key(&replica.address);
        is_operators
            && facts.is_healthy_master(replica)
            && replica.info.keys > 0
            && was_promoted_with_all(facts, replica, suspect)
    }))
}

/// For how long a replica may yet replace the suspect primary. Until then, the primary's new process stays unrecorded, and no replica is
/// pointed at it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pending {
    No,
    Until(Instant),
    /// The replica is connected, so the wait needs no timeout.
    WhileConnected,
}

pub(crate) fn pending(facts: &Facts<'_>) -> Pending {
    let group = facts.group;
    let suspect = match &facts.state.suspect_primary {
        Some(suspect) if suspect.is_restarted || group.failover.is_none() => suspect,
        _ => return Pending::No,
    };
    let copies = group.replicas().filter(|(_, record)| record.synced && record.quarantine.is_none());
    let copies = Vec::from_iter(copies.map(|(address, _)| *address));
    let limit = suspect.at.plus(PlannerState::replica_wait_ms(group));
    if copies.iter().any(|address| is_getting_ready(facts, *address, suspect)) {
        Pending::WhileConnected
    } else if facts.now < limit && copies.iter().any(|address| may_return(facts, *address, suspect)) {
        Pending::Until(limit)
    } else {
        Pending::No
    }
}

/// Whether a connected replica is loading, or has more data and must first be recorded or wait for maintenance to end.
fn is_getting_ready(facts: &Facts<'_>, address: Address, suspect: &SuspectPrimary) -> bool {
    let Some(replica) = facts.member(address).filter(|_| facts.is_connected(address)) else {
        return false;
    };
    let is_new = replica.process == Process::Restarted;
    if replica.info.loading {
        return is_new || suspect.is_emptied;
    }
    (is_new || facts.input.is_failover_off()) && has_more(facts, replica)
}

/// Whether a replica that does not answer, or has just failed as a candidate, may have more than the primary.
fn may_return(facts: &Facts<'_>, address: Address, suspect: &SuspectPrimary) -> bool {
    let replica = facts.member(address);
    // Without INFO, as on a node that has just started, assume that the replica may have more.
    let may_have_more = replica.is_none_or(|replica| has_more(facts, replica));
    if !facts.is_connected(address) {
        let was_lost_too = facts.state.was_lost_with_primary(facts.input, address, suspect.at);
        return may_have_more && was_lost_too && !facts.is_gone_with_its_data(address);
    }
    let Some(replica) = replica.filter(|replica| replica.read_at >= suspect.at) else {
        return true;
    };
    // A replica that has just reconnected is Up only after its next reply, so keep waiting for it.
    let is_passed_over = !facts.sees_up(address) || facts.excluded_candidate(address, &replica.info.run_id).is_some();
    is_passed_over && may_have_more
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
