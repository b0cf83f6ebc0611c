//! Determines what a restarted primary began with, and what a replica has beyond that.

use std::sync::Arc;

use cfgserver_model::{AofState, Group, InstanceInfo, LoadedKeys, ReplicationPosition};

use crate::planner::durations::ROUNDING_MS;
use crate::planner::facts::diverged_writes::effective_fork;
use crate::planner::facts::group::Facts;
use crate::planner::facts::history::{History, Kinship};
use crate::planner::facts::member::{Link, MemberFacts, Process};
use crate::planner::state::watches::{InitialData, SuspectPrimary};

/// How the primary's present process started.
pub(crate) struct Start {
    pub(crate) began_with: InitialData,
    pub(crate) is_restarted: bool,
    /// The primary started without keys and still has none, although the group had keys.
    pub(crate) is_emptied: bool,
    /// See [`SuspectPrimary::loaded_history`].
    pub(crate) loaded_history: Option<Arc<str>>,
}

impl Start {
    /// `known` is what an earlier INFO of the same process has shown.
    pub(crate) fn of(facts: &Facts<'_>, primary: &MemberFacts<'_>, known: Option<&SuspectPrimary>) -> Self {
        let info = &*primary.info;
        let began_with = match (known, info.fork_position()) {
            (Some(known), _) => known.began_with,
            (None, Some(fork)) => InitialData::Until(fork.offset),
            (None, None) => initial_data_without_fork(facts, primary),
        };
        // Without a run id only the replication id shows a restart.
        let has_new_id = began_with.is_empty() && !info.run_id.is_real() && !primary.history.is_recent();
        let is_restarted = primary.process == Process::Restarted || has_new_id;
        Self {
            began_with,
            is_restarted,
            is_emptied: is_restarted && began_with.is_empty() && info.keys == 0 && primary.record.non_empty,
            loaded_history: info.lineage.as_ref().and_then(|ids| ids.replid2.clone()),
        }
    }
}

fn initial_data_without_fork(facts: &Facts<'_>, primary: &MemberFacts<'_>) -> InitialData {
    let info = &*primary.info;
    // Each key deleted since the start counts as a change, which bounds what the process loaded.
    let loaded_at_most = info.keys.saturating_add(info.unsaved_changes);
    let may_have_loaded_nothing = info.loaded == LoadedKeys::AtLeast(0);
    if primary.history.is_recent() {
        InitialData::Unknown
    } else if info.loaded_nothing() {
        InitialData::AtMost(0)
    } else if facts.is_ephemeral(primary.address) && may_have_loaded_nothing {
        // Even without persistence, the primary may have loaded the RDB of its last full sync.
        InitialData::AtMost(loaded_at_most)
    } else if may_have_loaded_nothing || info.is_blank() {
        InitialData::LastingAtMost(loaded_at_most)
    } else if matches!(info.loaded, LoadedKeys::Snapshot(_)) {
        // A snapshot without a replication position predates the first replica.
        InitialData::Until(0)
    } else {
        InitialData::Unknown
    }
}

/// Whether an instance starts from a snapshot without showing how old that is, as Redis before 7.0 does.
pub(crate) fn hides_position(info: &InstanceInfo) -> bool {
    matches!(info.loaded, LoadedKeys::AtLeast(_))
}

/// Whether the last INFO at the primary's address is that of a replica, which had the address until the primary moved there.
pub(crate) fn is_process_of_replica(group: &Group, primary: &MemberFacts<'_>) -> bool {
    let run_id = &primary.info.run_id;
    run_id.is_real() && group.replicas().any(|(_, other)| other.run_id.as_ref() == Some(run_id))
}

/// Returns the primary of a group with `confirming-replicas`, if it is another process than the one that confirmed the group's writes.
pub(crate) fn unconfirmed_primary<'f, 'a>(facts: &'f Facts<'a>) -> Option<&'f MemberFacts<'a>> {
    let record = facts.group.active_durability()?;
    let primary = facts.primary()?;
    let process = record.process.as_ref().or(primary.record.run_id.as_ref())?;
    let is_other = is_process_of_replica(facts.group, primary) || primary.identity.is_unrelated();
    (!facts.group.unproven && primary.info.run_id != *process && !is_other).then_some(primary)
}

/// Whether the primary of a group with `confirming-replicas` has restarted, and answers now.
pub(crate) fn needs_recovery(facts: &Facts<'_>) -> bool {
    let primary = facts.group.primary;
    facts.is_connected(primary) && facts.accepts_commands(primary) && unconfirmed_primary(facts).is_some()
}

/// Whether a replica has synced with the primary's present process.
pub(crate) fn has_resynced(replica: &MemberFacts<'_>, primary: &MemberFacts<'_>) -> bool {
    match replica.history {
        _ if !replica.has_ids() => primary.info.keys > 0 && replica.is_in_sync(),
        _ if replica.to_primary == Kinship::Same => true,
        // The process may have drawn a new id for this replica since its own last INFO.
        History::OfPeer | History::Unknown => was_linked_since_start(replica, primary),
        _ => false,
    }
}

fn was_linked_since_start(replica: &MemberFacts<'_>, primary: &MemberFacts<'_>) -> bool {
    let started_at = primary.read_at.minus(primary.info.uptime_s * 1_000);
    let received_until = replica.info.received_until(replica.read_at);
    let has_received_since = received_until.is_some_and(|at| at.minus(ROUNDING_MS) > started_at);
    replica.info.primary == Some(primary.address) && (replica.info.primary_link_up || has_received_since)
}

/// Returns the offset that a former primary's files are taken to reach, if they show none and the restarted primary persists nothing.
/// That one can only have loaded the file of a full resync, which is older than its own promotion.
pub(crate) fn kept_by_predecessor(
    facts: &Facts<'_>,
    replica: &MemberFacts<'_>,
    suspect: &SuspectPrimary,
) -> Option<u64> {
    let has_lost_its_data = suspect.is_restarted && facts.is_ephemeral(facts.group.primary);
    let shows_position = replica.info.aof != AofState::InUse && matches!(replica.info.loaded, LoadedKeys::Snapshot(_));
    let has_own_file = replica.is_from_files() && !facts.is_ephemeral(replica.address);
    if !has_lost_its_data || !has_own_file || shows_position {
        return None;
    }
    let replaced = facts.group.switches_from(replica.address).next_back()?;
    Some(replaced.fork.as_ref()?.first.saturating_sub(1))
}

/// What a replica has beyond the snapshot that the primary has loaded.
pub(crate) struct BeyondSnapshot {
    /// Bytes of the former stream that only the replica has.
    pub(crate) bytes: u64,
    /// The replica has all of the snapshot, has restarted as a master, and clients have written to it.
    pub(crate) has_own_writes: bool,
}

impl BeyondSnapshot {
    /// Returns `None` if the replica's data shows no position in the group's history.
    pub(crate) fn of(facts: &Facts<'_>, replica: &MemberFacts<'_>, suspect: &SuspectPrimary) -> Option<Self> {
        let (info, end) = (&*replica.info, suspect.began_with.end());
        let in_history = |at: ReplicationPosition| offset_in_history(facts.group, suspect, &at);
        let own = info.position().and_then(in_history);
        let has_forked = replica.link == Link::Master && own.is_none() && !replica.record.promoted;
        // A replica that restarted as a master has the stream up to its own fork.
        let forked = || info.fork_position().and_then(in_history);
        let has = own.or_else(forked).or_else(|| kept_by_predecessor(facts, replica, suspect))?;
        Some(Self {
            bytes: has.saturating_sub(end),
            // A restarted replica has no backlog, so only its unsaved changes reveal client writes.
            has_own_writes: has >= end.max(1) && has_forked && replica.has_restarted() && info.unsaved_changes > 0,
        })
    }
}

/// Returns how far a position reaches in the history of the primary's former process. Offsets continue across switches, so data from
/// before and after one can be compared, up to where the group left each stream.
fn offset_in_history(group: &Group, suspect: &SuspectPrimary, at: &ReplicationPosition) -> Option<u64> {
    let is_recorded = group.primary_lineage().is_some_and(|ids| ids.replid == at.replid);
    if is_recorded || suspect.loaded_history.as_ref() == Some(&at.replid) {
        return Some(at.offset);
    }
    let mut forks = group.switches.iter().rev().filter_map(|switch| switch.fork.as_ref());
    let left = forks.find(|fork| fork.replid == at.replid)?;
    Some(at.offset.min(effective_fork(group, left, None)?.position().offset))
}

/// Returns the bytes of replication stream that clients have written since the primary loaded its snapshot.
pub(crate) fn written_since_snapshot(primary: &MemberFacts<'_>, suspect: &SuspectPrimary) -> u64 {
    primary.info.offset().saturating_sub(suspect.began_with.end())
}

/// Whether a master was a replica of the primary's former process, and had all that the new process began with when it was promoted.
/// Its ids show that even to a node that was down at the time.
pub(crate) fn was_promoted_with_all(facts: &Facts<'_>, master: &MemberFacts<'_>, suspect: &SuspectPrimary) -> bool {
    let Some((recorded, fork)) = facts.group.primary_lineage().zip(master.info.fork_position()) else {
        return false;
    };
    let was_replica =
        master.record.synced && Kinship::of(master.record.lineage.as_ref(), Some(recorded)) == Kinship::Same;
    was_replica && fork.replid == recorded.replid && fork.offset >= suspect.began_with.end()
}
