//! Replication lag of each replica. The status of a group, the list of replicas, the regions and
//! the metrics all take it from [`replication_lag`].

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cfgserver_model::{Address, DurationMs, Group, Role, Sighting, Verdict};
use serde::{Deserialize, Serialize};

use super::down_since;

/// Maximum number of replicas that are ranked, and that get series in the metrics.
const RANKED_MAX: usize = 10_000;
/// A write that takes less time to arrive may just be on its way.
const STALLED_MS: DurationMs = 5_000;

/// The writes of a primary that a replica lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicationLag {
    /// Age of the oldest missing write. A lower bound, because offsets are only sampled with INFO.
    pub ms: DurationMs,
    pub bytes: u64,
}

/// The state of a replica's replication link, ordered worst first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicationState {
    /// The replica does not respond.
    Down,
    /// The replica responds, but does not receive the primary's writes.
    Disconnected,
    /// The replica is in a full resync, or is loading its data.
    Syncing,
    /// The node has no current INFO from the replica.
    #[default]
    Unknown,
    /// The replica receives the primary's writes.
    Streaming,
}

/// A replica with its replication lag. Field names and meanings are a stable JSON interface.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ReplicaRow {
    /// `ip:port`.
    pub address: String,
    pub group: String,
    pub state: ReplicationState,
    /// Replication lag in bytes; `None` if unknown.
    pub behind_bytes: Option<u64>,
    /// Replication lag in milliseconds; `None` if unknown.
    pub behind_ms: Option<DurationMs>,
}

/// A replica as found by the pass over all groups. Cheaper than a [`ReplicaRow`].
#[derive(Clone, Copy, Debug)]
pub struct ScannedReplica<'a> {
    pub group: &'a Group,
    pub address: Address,
    pub state: ReplicationState,
    pub lag: Option<ReplicationLag>,
}

impl<'a> ScannedReplica<'a> {
    /// Returns the replicas of a group.
    pub(super) fn all(group: &'a Group, seen: &BTreeMap<Address, Sighting>) -> impl Iterator<Item = Self> {
        group.replicas().map(move |(address, _)| Self {
            group,
            address: *address,
            state: replication_state(group, *address, seen),
            lag: replication_lag(group, *address, seen),
        })
    }

    pub(super) fn row(&self) -> ReplicaRow {
        ReplicaRow {
            address: self.address.to_string(),
            group: self.group.name.to_string(),
            state: self.state,
            behind_bytes: self.lag.map(|lag| lag.bytes),
            behind_ms: self.lag.map(|lag| lag.ms),
        }
    }
}

/// Keeps the worst [`RANKED_MAX`] replicas and sorts them: those that do not stream, then by lag.
pub(super) fn rank(replicas: &mut Vec<ScannedReplica<'_>>) {
    let key = |replica: &ScannedReplica<'_>| (replica.state, Reverse(replica.lag), replica.group.id, replica.address);
    if replicas.len() > RANKED_MAX {
        replicas.select_nth_unstable_by_key(RANKED_MAX, key);
        replicas.truncate(RANKED_MAX);
    }
    replicas.sort_unstable_by_key(key);
}

/// Whether the primary's writes arrive at a replica, directly or through a bridge.
pub(super) fn receives_writes(group: &Group, address: Address, seen: &BTreeMap<Address, Sighting>) -> bool {
    let info_of = |address| seen.get(&address)?.last_info.as_deref();
    let is_linked = info_of(address).is_some_and(|info| info.role == Role::Replica && group.is_linked(info, info_of));
    is_linked && stalled_ms(group, address, seen).is_none()
}

/// Returns for how long at least a replica's offset has stood still while its primary's was ahead. Redis keeps the link flag up for a
/// minute after the network is cut.
pub(super) fn stalled_ms(group: &Group, address: Address, seen: &BTreeMap<Address, Sighting>) -> Option<DurationMs> {
    let replica = seen.get(&address).filter(|replica| replica.trend.is_standing_still)?;
    let primary = seen.get(&group.primary).filter(|primary| primary.verdict == Verdict::Up)?;
    let position = replica.last_info.as_ref()?.position()?;
    let passed_at = primary.offset_history.first_exceeded_at(&position.replid, position.offset)?;
    // The writes from during a full resync arrive up to a second after its end.
    let behind_ms = replica.last_info_at?.since(passed_at.max(replica.trend.linked_at));
    (behind_ms >= STALLED_MS).then_some(behind_ms)
}

fn replication_state(group: &Group, address: Address, seen: &BTreeMap<Address, Sighting>) -> ReplicationState {
    let info_of = |address| seen.get(&address)?.last_info.as_deref();
    let sighting = seen.get(&address);
    let is_up = sighting.is_some_and(|sighting| sighting.verdict == Verdict::Up);
    match info_of(address).filter(|_| is_up) {
        None if sighting.and_then(down_since).is_some() => ReplicationState::Down,
        None => ReplicationState::Unknown,
        Some(info) if info.is_syncing_or_loading() => ReplicationState::Syncing,
        Some(info) if info.is_streaming() && receives_writes(group, address, seen) => ReplicationState::Streaming,
        Some(_) => ReplicationState::Disconnected,
    }
}

/// Returns a replica's lag as of the latest INFO replies; `None` if they do not show it, or if
/// the instance does not report the replica role.
pub(super) fn replication_lag(
    group: &Group,
    address: Address,
    seen: &BTreeMap<Address, Sighting>,
) -> Option<ReplicationLag> {
    let info_of = |address| seen.get(&address)?.last_info.as_deref();
    let (primary, replica) = (seen.get(&group.primary)?, seen.get(&address)?);
    let primary_info = primary.last_info.as_deref()?;
    let is_replica = address != group.primary && replica.last_info.as_deref()?.role == Role::Replica;
    let info = replica.last_info.as_deref().filter(|_| is_replica)?;
    let replid = primary_info.lineage.as_ref().map_or("", |lineage| &lineage.replid);
    // While the primary is down, the replica's data gets no older than the primary's last write.
    let (mut written, mut at) = (primary_info.primary_offset, primary.last_info_at);
    // The replica's offset is comparable only if its replication history is related to the primary's.
    let lineages = primary_info.lineage.as_ref().zip(info.lineage.as_ref());
    let is_related = lineages.is_none_or(|(of_primary, own)| of_primary.related(own));
    let reported = if is_related { info.replica_offset } else { 0 };
    let received = match group.replication_lag_bytes(address, info_of) {
        // The last writes of a dead primary may have arrived without being acknowledged.
        Some(bytes) if primary.verdict.is_down() => written.saturating_sub(bytes).max(reported),
        Some(bytes) => written.saturating_sub(bytes),
        // A primary's offset stays 0 until its first replica connects, which would look like zero lag.
        None if !is_related && written == 0 => return None,
        None => {
            // The primary does not list a keeper's replicas. Use its offset at the time of the replica's INFO, so that
            // later writes do not count as lag.
            if let Some(then) = replica.last_info_at.filter(|then| Some(*then) < at)
                && replica.verdict == Verdict::Up
                && info.is_streaming()
                && let Some(offset) = primary.offset_history.offset_at(replid, then)
            {
                (written, at) = (offset, Some(then));
            }
            reported
        }
    };
    let bytes = written.saturating_sub(received);
    let since = primary.offset_history.first_exceeded_at(replid, received);
    let ms = at.zip(since).filter(|_| bytes > 0);
    Some(ReplicationLag { ms: ms.map_or(0, |(at, since)| at.since(since)), bytes })
}
