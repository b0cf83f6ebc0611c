//! Detailed status of one Redis Cluster, and its summary in the fleet status. Field names and
//! meanings are a stable JSON interface.

mod data;
mod findings;
mod places;
mod slots;

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::text::{count, shell};
use cfgserver_model::{
    ClusterNodeId, DurationMs, GroupMode, NodeReachability, NotableSlots, ObservedClusterNode, RedisCluster,
    RedisClusterSnapshot, ShardNumber, Slots,
};
use cfgserver_redis_cluster::{ClusterInput, spare_blocker};
use cfgserver_state::Zones;
use serde::{Deserialize, Serialize};

pub use self::slots::SlotChange;
use super::findings::finding;
use super::hosts::HostContributions;
use super::{Finding, Health, InstanceState, Kind, MemoryUse, SnapshotOrigin, StatusInput};

/// Summary of one Redis Cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct RedisClusterRow {
    pub name: String,
    /// Whether an operator needs to act. Available even without a leader.
    pub health: Health,
    pub mode: GroupMode,
    /// The releases of its nodes.
    pub releases: Vec<String>,
    pub shards: u64,
    /// Slots whose owner is reachable from this node or from the other Redis Cluster nodes.
    pub slots_served: u64,
    pub nodes: u64,
    /// Number of reachable nodes.
    pub nodes_up: u64,
    /// Number of reachable nodes that agree with all others about slots and membership.
    pub nodes_agreeing: u64,
    /// Whether the Redis Cluster has planned work, as listed by `cfgserver maintenance`.
    pub changing: bool,
    /// The slot migration in progress, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot_change: Option<SlotChange>,
    /// The largest and the hottest slot of all its shards.
    #[serde(flatten)]
    pub notable: NotableSlots,
    /// The memory of its primaries.
    #[serde(flatten)]
    pub memory: MemoryUse,
}

/// The reply to `CFG STATUS name` for a Redis Cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct RedisClusterStatus {
    /// Origin and freshness of the snapshot.
    #[serde(flatten)]
    pub source: SnapshotOrigin,
    pub redis_cluster: RedisClusterRow,
    /// Findings that need attention, worst first.
    pub problems: Vec<Finding>,
    pub notes: Vec<Finding>,
    /// Its nodes, shard by shard, each primary first.
    pub instances: Vec<ClusterNodeRow>,
    pub spares: Vec<SpareRow>,
    /// Why the last slot migration stopped before completion; empty if it did not.
    #[serde(default)]
    pub halted: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ClusterNodeRow {
    pub id: String,
    pub address: String,
    /// Its zone; empty for none.
    pub zone: String,
    /// The node's shard; `None` if it neither owns slots nor replicates from a node that does.
    pub shard: Option<ShardNumber>,
    pub is_primary: bool,
    pub state: InstanceState,
    /// How long the node has been unresponsive, in milliseconds; `None` while it responds.
    pub down_ms: Option<DurationMs>,
    /// The outage began before the node could see it, so `down_ms` is a lower bound.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub never_seen_up: bool,
    /// The node is a replica that has its primary's data and receives its writes.
    pub in_sync: bool,
    pub slots: u64,
    pub keys: Option<u64>,
    #[serde(flatten)]
    pub notable: NotableSlots,
    #[serde(flatten)]
    pub memory: MemoryUse,
    /// Server version, such as `7.0.15` or `Valkey 9.0.1`; empty if unknown.
    pub version: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SpareRow {
    pub address: String,
    /// Its zone; empty for none.
    pub zone: String,
    /// Why the spare is ineligible to join a shard; empty if it is eligible.
    pub unfit: String,
}

impl RedisClusterStatus {
    /// Builds a Redis Cluster's status from one node's observations.
    pub fn new(sources: &StatusInput<'_>, cluster: &RedisCluster) -> Self {
        let picture = sources.sightings.redis_cluster(&cluster.name);
        let is_seen = picture.is_some();
        let picture = picture.unwrap_or_default();
        let (state, times) = (sources.state, sources.times);
        let input = ClusterInput { state, cluster, snapshot: &picture, times };
        let (problems, notes) = if is_seen { findings::collect_findings(sources, &input) } else { Default::default() };
        let zones = Zones::of(state);
        let rows = picture.nodes.iter().map(|(id, node)| node_row(&picture, id, node, zones));
        let mut instances: Vec<ClusterNodeRow> = rows.collect();
        instances.sort_by(|one, other| {
            let key = |row: &ClusterNodeRow| (row.shard.is_none(), row.shard, !row.is_primary);
            key(one).cmp(&key(other)).then_with(|| one.address.cmp(&other.address))
        });
        let spares = input.spares().into_iter().map(|address| SpareRow {
            address: address.to_string(),
            zone: zones.of_ip(address.ip).to_owned(),
            unfit: spare_blocker(&input, address, None).unwrap_or_default(),
        });
        let health = match (is_seen, problems.is_empty()) {
            (false, _) => Health::Unknown,
            (true, true) => Health::Ok,
            (true, false) => Health::Degraded,
        };
        Self {
            source: sources.source(),
            redis_cluster: summary(&input, health),
            problems,
            notes,
            instances,
            spares: spares.collect(),
            halted: cluster.work.halted.as_ref().map(ToString::to_string).unwrap_or_default(),
        }
    }
}

fn memory_of(node: &ObservedClusterNode) -> MemoryUse {
    let memory = node.info().map(|info| info.memory).unwrap_or_default();
    MemoryUse {
        memory_used: memory.used,
        memory_limit: if memory.limit == 0 { memory.installed } else { memory.limit },
    }
}

fn node_row(
    picture: &RedisClusterSnapshot,
    id: &ClusterNodeId,
    node: &ObservedClusterNode,
    zones: Zones<'_>,
) -> ClusterNodeRow {
    let primary = node.shard.and_then(|shard| picture.primary(shard));
    ClusterNodeRow {
        id: id.to_string(),
        address: node.address.to_string(),
        zone: zones.of_ip(node.address.ip).to_owned(),
        shard: node.shard,
        is_primary: picture.is_primary(id),
        state: match node.presence {
            NodeReachability::Up => InstanceState::Up,
            NodeReachability::Down(_) => InstanceState::Down,
            NodeReachability::Unknown(_) => InstanceState::Refuses,
            NodeReachability::Unreachable(_) => InstanceState::Unknown,
        },
        down_ms: node.unreachable_ms(),
        never_seen_up: node.unreachable_ms().is_some_and(|ms| super::Downtime::of_cluster_node(node, ms).never_seen_up),
        in_sync: primary.is_some_and(|(_, primary)| match primary.presence {
            NodeReachability::Up | NodeReachability::Down(_) => node.is_in_sync_with(primary),
            NodeReachability::Unknown(_) | NodeReachability::Unreachable(_) => {
                node.info().is_some_and(|info| info.primary_link_up)
            }
        }),
        slots: node.slots.count(),
        keys: node.info().map(|info| info.keys),
        notable: picture.notable.get(id).copied().unwrap_or_default(),
        memory: memory_of(node),
        version: node.last.as_ref().map(|last| last.instance_info.release.label()).unwrap_or_default(),
    }
}

fn summary(input: &ClusterInput<'_>, health: Health) -> RedisClusterRow {
    let picture = input.snapshot;
    let releases = picture.reachable_nodes().map(|(_, answers)| answers.instance_info.release.to_string());
    let nodes_up = picture.reachable_nodes().count() as u64;
    let serves =
        |node: &&ObservedClusterNode| node.is_up() || (nodes_up > 0 && node.down_ms().is_none() && !node.is_suspected);
    let served = Slots::union(picture.nodes.values().filter(serves).map(|node| &node.slots));
    let mut memory = MemoryUse::default();
    for its in picture.primaries().map(|(.., node)| memory_of(node)) {
        memory.memory_used += its.memory_used;
        memory.memory_limit += its.memory_limit;
    }
    RedisClusterRow {
        name: input.cluster.name.to_string(),
        health,
        mode: input.state.config_of(input.cluster).mode,
        releases: Vec::from_iter(releases.collect::<BTreeSet<_>>()),
        shards: picture.shards.len() as u64,
        slots_served: Slots::union([&served.without(&picture.disputed), &slots::in_healthy_migration(input)]).count(),
        nodes: picture.nodes.len().max(input.cluster.nodes.len()) as u64,
        nodes_up,
        nodes_agreeing: nodes_up.saturating_sub(picture.disagreeing.len() as u64),
        changing: input.cluster.work.is_pending(),
        slot_change: SlotChange::of(input),
        notable: slots::most_notable(picture),
        memory,
    }
}

/// The rows and findings that all Redis Clusters contribute to the fleet status.
#[derive(Default)]
pub(super) struct RedisClustersSummary {
    /// One row per Redis Cluster, those with problems first.
    pub(super) rows: Vec<RedisClusterRow>,
    pub(super) findings: Vec<Finding>,
}

impl RedisClustersSummary {
    /// Summarizes all Redis Clusters, and adds their nodes to `hosts`.
    pub(super) fn new(sources: &StatusInput<'_>, hosts: &mut HostContributions) -> Self {
        let mut all = Self::default();
        let (mut problems, mut noted) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for cluster in sources.state.redis_clusters() {
            let status = RedisClusterStatus::new(sources, cluster);
            if let Some(picture) = sources.sightings.redis_cluster(&cluster.name) {
                hosts.add_redis_cluster(&picture);
            }
            for problem in status.problems {
                let same: &mut Vec<(&RedisCluster, Finding)> = problems.entry(problem.kind.clone()).or_default();
                if same.last().is_none_or(|(other, _)| other.name != cluster.name) {
                    same.push((cluster, problem));
                }
            }
            noted.extend((!status.notes.is_empty()).then_some(&cluster.name));
            all.rows.push(status.redis_cluster);
        }
        all.rows.sort_by_key(|row| row.health == Health::Ok);
        all.findings = problems.values().filter_map(|same| one_line(same)).collect();
        let name = if let [name] = noted.as_slice() { name.as_str() } else { "NAME" };
        let text = format!("notes on placement or settings: cfgserver status {}", shell::operand(name));
        all.findings.extend(finding(Kind::RedisClusterNotes, noted.iter(), text).map(|note| note.into_note(": ")));
        all
    }
}

/// Merges the same kind of problem in several Redis Clusters into one finding.
fn one_line(same: &[(&RedisCluster, Finding)]) -> Option<Finding> {
    let (cluster, first) = same.first()?;
    let text = match same.len() {
        1 => format!("{} {}", first.what, first.text),
        _ => format!("{}, such as {}: cfgserver status {}", first.brief, cluster.name, shell::operand(&cluster.name)),
    };
    let brief = match same.len() {
        1 => format!("{}: {}", cluster.name, first.brief),
        number => format!("{}: {}", count(number as u64, "redis cluster"), first.brief),
    };
    Some(Finding { brief, ..finding(first.kind.clone(), same.iter().map(|(cluster, _)| &cluster.name), text)? })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) mod tests;
