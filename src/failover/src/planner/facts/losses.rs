//! Detects writes that a restart has lost, by the offsets and key counts that this node sampled before it.

use cfgserver_model::{
    AofState, Fork, GETACK_BYTES, Group, InstanceInfo, KeyCount, LoadedKeys, PING_BYTES, ReplicationPosition, Role,
    Sighting, Switch, has_writes_between,
};
use cfgserver_state::{HistoryEvent, State};

use crate::planner::facts::group::Facts;
use crate::planner::facts::member::{Link, MemberFacts, Process};
use crate::planner::state::watches::{InitialData, SuspectPrimary};

/// Size of the `SELECT` that a primary sends after each full resync.
const SELECT_BYTES: u64 = 23;
/// What a stream may have since the last INFO, and an append-only file lacks, if two replicas have just resynced before an orderly stop.
const UNAPPENDED_BYTES_MAX: u64 = PING_BYTES + GETACK_BYTES + 2 * SELECT_BYTES;

/// Returns the switch that replaced a member, if the member has just restarted as a replica, and was seen past the fork before. Its new
/// process may show no position, or have resynced already.
pub(crate) fn switch_with_lost_writes<'a>(facts: &Facts<'a>, member: &MemberFacts<'_>) -> Option<&'a Switch> {
    if member.link == Link::Master || member.process != Process::Restarted {
        return None;
    }
    let switch = facts.group.switches_from(member.address).next_back()?;
    let is_its_process = switch.from_run_id == member.record.run_id;
    (is_its_process && was_seen_past_fork(switch, facts.sighting(member.address)?)).then_some(switch)
}

/// Whether the old primary of a switch, whose sighting is `former`, was seen with writes that its successor never got.
pub fn was_seen_past_fork(switch: &Switch, former: &Sighting) -> bool {
    let Some(fork) = switch.fork.as_ref().map(Fork::position) else {
        return false;
    };
    let last = former.offset_history.key_counts(&fork.replid).last();
    last.is_some_and(|last| has_writes_between(fork.offset, last.offset))
}

/// Whether a failover from a process that has ended is known to have left no write behind. A replica that was connected to the end can lack
/// only what was still in the primary's buffers. Those were empty if its append-only file ends at the fork, or if it
/// has saved a snapshot right there, as it does in an orderly stop.
///
/// `former` is the sighting at the old primary's address, and `restarted` the INFO of the new process there.
pub fn is_proven_lossless(
    state: &State,
    group: &Group,
    switch: &Switch,
    former: &Sighting,
    restarted: Option<&InstanceInfo>,
) -> bool {
    let (Some(fork), Some(record)) = (&switch.fork, state.history().get(switch.revision)) else {
        return false;
    };
    let HistoryEvent::Switched(record) = &record.what else {
        return false;
    };
    let end = fork.position();
    let last = former.offset_history.key_counts(&end.replid).last();
    // Before Redis 7.0 a snapshot shows no position, but it shows whether it has the keys of the last sample.
    let is_unchanged = restarted.zip(last).is_some_and(|(info, last)| {
        info.loaded == LoadedKeys::AtLeast(last.keys) && info.unsaved_changes == 0 && info.keys == last.keys
    });
    // A failover comes before down-after only if a replica was connected to the end.
    let was_early = match record.outage_ms {
        Some(ms) => ms < group.config.effective_down_after_ms(),
        // The primary was never silent for that long: it was back at once, or its `redis.conf` has restarted it as a replica.
        None => is_unchanged || restarted.is_some_and(|info| info.role == Role::Replica),
    };
    if !switch.automatic || !was_early || record.lost.is_some() {
        return false;
    }
    let sampled = last.map(|sample| sample.offset);
    let in_stream = |at: Option<ReplicationPosition>| at.filter(|at| at.replid == end.replid).map(|at| at.offset);
    let (saved, idle_bytes) = match restarted {
        None => (None, PING_BYTES),
        Some(info) => match (in_stream(info.fork_position()), in_stream(former.continuity.aof_position(info))) {
            (Some(snapshot), _) => (Some(snapshot), PING_BYTES),
            (None, Some(appended)) => (Some(appended), UNAPPENDED_BYTES_MAX),
            (None, None) if is_unchanged => (None, PING_BYTES),
            // A primary that looked idle may have dropped its replica and taken a write since.
            (None, None) => return false,
        },
    };
    // The later of the two must not be past the fork, nor before any write.
    sampled.max(saved).is_some_and(|known| known <= end.offset && end.offset - known <= idle_bytes)
}

/// What a master lacks of the data of a primary that has restarted as its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceLacks {
    Nothing,
    Writes,
    Unknown,
}

/// Compares a primary that has restarted as a replica with the master that it resyncs from. After an orderly stop of both, their files
/// end at the same position.
pub(crate) fn source_lacks(facts: &Facts<'_>, primary: &MemberFacts<'_>, master: &MemberFacts<'_>) -> SourceLacks {
    let forked_at = master.info.fork_position();
    if let Some(fork) = &forked_at
        && samples_of(facts, &fork.replid).iter().any(|sample| has_writes_between(fork.offset, sample.offset))
    {
        return SourceLacks::Writes;
    }
    let appended = |member: &MemberFacts<'_>| facts.sighting(member.address)?.continuity.aof_position(&member.info);
    let Some(end) = forked_at.or_else(|| appended(master)) else {
        return SourceLacks::Unknown;
    };
    let own = [primary.info.position(), primary.info.fork_position(), appended(primary)];
    let own = own.into_iter().flatten().find(|at| at.replid == end.replid);
    let ends_there = own.is_some_and(|own| own.offset.abs_diff(end.offset) <= PING_BYTES);
    if ends_there && primary.info.lasting_keys() == master.info.lasting_keys() {
        SourceLacks::Nothing
    } else {
        SourceLacks::Unknown
    }
}

/// What a restarted primary lacks of the data that it was seen to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortfall {
    AllKeys,
    Writes,
    /// Only keys with a short TTL. Nothing shows whether they have expired, and the replicas are about to drop them.
    VolatileKeys,
}

/// Compares what the primary has started with to what it was last seen to have.
pub(crate) fn shortfall(facts: &Facts<'_>, suspect: &SuspectPrimary) -> Option<Shortfall> {
    let primary = facts.primary()?;
    if let InitialData::AtMost(_) = suspect.began_with {
        return primary.record.non_empty.then_some(Shortfall::AllKeys);
    }
    let replid = &primary.record.lineage.as_ref()?.replid;
    let samples = samples_of(facts, replid);
    let last = samples.last()?;
    match suspect.began_with {
        InitialData::LastingAtMost(loaded) if primary.record.non_empty && last.keys > loaded => {
            let may_have_expired = facts.now >= facts.sighting(primary.address)?.continuity.former_keys_live_until;
            if lasting_keys(last) <= loaded && may_have_expired {
                return Some(Shortfall::VolatileKeys);
            }
            return Some(if loaded == 0 { Shortfall::AllKeys } else { Shortfall::Writes });
        }
        _ if !suspect.is_restarted => return None,
        // Offset 0 is a position only in a snapshot that names the stream, as that of the first full resync does.
        InitialData::Until(saved) if saved > 0 || suspect.loaded_history.as_ref() == Some(replid) => {
            if saved >= last.offset {
                return None;
            }
            if samples.iter().any(|sample| has_writes_between(saved, sample.offset)) {
                return Some(Shortfall::Writes);
            }
        }
        _ => {}
    }
    has_loaded_too_few_keys(&primary.info, &samples).then_some(Shortfall::Writes)
}

/// Returns the key counts of all members in one stream, by offset. A replica's may be later than the primary's last one.
fn samples_of(facts: &Facts<'_>, replid: &str) -> Vec<KeyCount> {
    let mut samples = Vec::new();
    for seen in facts.input.sightings.values() {
        samples.extend(seen.offset_history.key_counts(replid));
    }
    for replica in facts.replicas() {
        if replica.info.lineage.as_ref().is_some_and(|ids| *ids.replid == *replid) {
            samples.extend(KeyCount::of(&replica.info));
        }
    }
    samples.sort_by_key(|sample| sample.offset);
    samples
}

fn lasting_keys(sample: &KeyCount) -> u64 {
    sample.keys.saturating_sub(sample.volatile_keys)
}

/// Whether a process has loaded fewer keys without a TTL than its predecessor can have had at its end. That is the only evidence
/// if its files show no position.
fn has_loaded_too_few_keys(info: &InstanceInfo, samples: &[KeyCount]) -> bool {
    let loaded_at_most = match info.loaded {
        LoadedKeys::Snapshot(keys) => keys,
        // Each key deleted since the start counts as a change.
        LoadedKeys::AtLeast(_) | LoadedKeys::Unknown => info.keys.saturating_add(info.unsaved_changes),
    };
    let counts: Vec<u64> = samples.iter().map(lasting_keys).collect();
    // Clients that delete keys may have done so again after the last sample. An append-only file may lack its last moment.
    let expected = if counts.is_sorted() && info.aof == AofState::Off {
        counts.last().copied()
    } else {
        counts.iter().min().map(|fewest| fewest / 2)
    };
    expected.is_some_and(|keys| loaded_at_most < keys)
}

#[cfg(test)]
mod tests {
    use cfgserver_model::testing::healthy_info;

    use super::*;

    #[test]
    fn key_counts_show_a_loss_only_beyond_what_clients_may_have_deleted() {
        for (counts, aof, keys, unsaved_changes, has_lost) in [
            ([1_000, 2_000], AofState::Off, 1_000, 0, true),
            ([1_000, 2_000], AofState::Off, 2_000, 0, false),
            ([1_000, 2_000], AofState::Off, 1_000, 1_000, false),
            ([2_000, 1_000], AofState::Off, 900, 0, false),
            ([2_000, 1_000], AofState::Off, 100, 0, true),
            ([1_000, 2_000], AofState::InUse, 1_900, 0, false),
            ([1_000, 2_000], AofState::InUse, 100, 0, true),
        ] {
            let samples =
                counts.map(|keys| KeyCount { offset: 0, keys: keys + 50, volatile_keys: 50, evicted_keys: 0 });
            let info = InstanceInfo {
                aof,
                keys,
                unsaved_changes,
                loaded: LoadedKeys::Unknown,
                ..healthy_info("a", Role::Primary)
            };
            assert_eq!(has_loaded_too_few_keys(&info, &samples), has_lost, "{counts:?} {aof:?} {keys}");
        }
    }
}
