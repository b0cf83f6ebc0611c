//! Detects writes that a restart has lost, by the offsets and key counts that this node sampled before it.

use cfgserver_model::{Group, InstanceInfo, PING_BYTES, Sighting, Switch, has_writes_between};
use cfgserver_state::{HistoryEvent, State};

use crate::planner::facts::group::Facts;
use crate::planner::facts::member::{Link, MemberFacts, Process};
use crate::planner::state::watches::{InitialData, SuspectPrimary};

/// Size of the `REPLCONF GETACK` with which a primary awaits its replicas in an orderly stop.
const GETACK_BYTES: u64 = 37;

/// Returns the switch that replaced a member, if the member has just restarted as a replica, and was seen past the fork before. Its new
/// process may show no position, or have resynced already.
pub(crate) fn switch_with_lost_writes<'a>(facts: &Facts<'a>, member: &MemberFacts<'_>) -> Option<&'a Switch> {
    if member.link == Link::Master || member.process != Process::Restarted {
        return None;
    }
    let switch = facts.group.switches_from(member.address).next_back()?;
    let fork = switch.fork.as_ref()?.position();
    let last = facts.sighting(member.address)?.offset_history.key_counts(&fork.replid).last()?;
    let is_its_process = switch.from_run_id == member.record.run_id;
    (is_its_process && has_writes_between(fork.offset, last.offset)).then_some(switch)
}

/// Whether a failover from a process that has ended is known to have left no write behind. A replica that was connected to the end can lack
/// only what was still in the primary's buffers. Those were empty if its append-only file has not grown since it was seen at the fork, or if it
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
    // A failover comes before down-after only if a replica was connected to the end.
    let was_early = record.outage_ms.is_some_and(|ms| ms < group.config.effective_down_after_ms());
    if !switch.automatic || !was_early || record.lost.is_some() {
        return false;
    }
    let end = fork.position();
    let sampled = former.offset_history.key_counts(&end.replid).last().map(|sample| sample.offset);
    let saved = restarted
        .and_then(InstanceInfo::fork_position)
        .filter(|saved| saved.replid == end.replid)
        .map(|saved| saved.offset);
    // A primary that looked idle may have dropped its replica and taken a write since.
    if saved.is_none() && !restarted.is_none_or(|info| former.continuity.has_same_aof(info)) {
        return false;
    }
    // Only an unchanged file shows that the bytes of a GETACK were no write.
    let idle_bytes = if saved.is_none() && restarted.is_some() { PING_BYTES + GETACK_BYTES } else { PING_BYTES };
    // The later of the two must not be past the fork, nor before any write.
    sampled.max(saved).is_some_and(|known| known <= end.offset && end.offset - known <= idle_bytes)
}

/// Whether the primary has started with less than it was last seen to have.
pub(crate) fn started_with_less(facts: &Facts<'_>, suspect: &SuspectPrimary) -> bool {
    let Some(record) = facts.group.primary_member() else {
        return false;
    };
    let samples = facts.sighting(facts.group.primary).zip(record.lineage.as_ref());
    let last = samples.and_then(|(seen, ids)| seen.offset_history.key_counts(&ids.replid).last());
    match suspect.began_with {
        InitialData::AtMost(_) => record.non_empty,
        InitialData::LastingAtMost(loaded) => {
            // Keys with a TTL count too: nothing shows that they have expired, and the replicas are about to drop them.
            record.non_empty && last.is_some_and(|count| count.keys > loaded)
        }
        InitialData::Until(saved @ 1..) if suspect.is_restarted => {
            last.is_some_and(|last| has_writes_between(saved, last.offset))
        }
        InitialData::Until(_) | InitialData::Unknown => false,
    }
}
