//! The JSON schema of `CFG STATUS`. Field names and meanings are a stable interface.

use std::collections::BTreeMap;

use cfgserver_model::{DurationMs, NodeId, PlannedWorkMode, Revision, Timestamp, is_default};
use cfgserver_protocol::JoinedRow;
use serde::{Deserialize, Serialize};

use super::{Kind, LastSwitch, ProxyRow, RedisClusterRow, ReplicaRow};

/// Identifies the node that produced a status snapshot, and how fresh the snapshot is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SnapshotOrigin {
    /// Id of the cluster; empty while the node belongs to none.
    pub cluster: String,
    /// When the snapshot was taken, in Unix milliseconds by the node's clock.
    pub time_ms: Timestamp,
    /// Revision of the replicated state.
    pub revision: Revision,
    /// The node that took the snapshot.
    pub node: NodeId,
    /// The leader, while the node is in contact with it.
    pub leader: Option<NodeId>,
    /// Milliseconds since the node last had contact with the leader or, if it is the leader, with a
    /// majority; `None` if never.
    pub contact_ms: Option<DurationMs>,
    /// While the node has had no such contact: when the state on its disk last changed, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored_at_ms: Option<Timestamp>,
}

impl SnapshotOrigin {
    /// After this long without contact, the replicated state may be stale.
    const CONTACT_MS_MAX: DurationMs = 2_000;

    /// Whether the node's state is up to date, judging by recent contact with a leader.
    pub fn is_current(&self) -> bool {
        self.leader.is_some() && self.contact_ms.is_some_and(|ms| ms <= Self::CONTACT_MS_MAX)
    }
}

/// Overall health: whether an operator needs to act.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// Nothing needs attention.
    Ok,
    /// There are problems.
    Degraded,
    /// The node has no contact with a leader, so its data may be stale.
    #[default]
    Unknown,
}

/// A status snapshot of the whole fleet. Lists are sorted worst first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct FleetStatus {
    /// Origin and freshness of the snapshot.
    #[serde(flatten)]
    pub source: SnapshotOrigin,
    /// Whether an operator needs to act.
    pub health: Health,
    /// Whether planned work is enabled or paused.
    #[serde(skip_serializing_if = "is_default")]
    pub planned_work: PlannedWorkMode,
    /// Findings that need attention.
    pub problems: Vec<Finding>,
    /// Informational findings: intentional or currently harmless conditions.
    pub notes: Vec<Finding>,
    pub nodes: Vec<NodeRow>,
    pub groups: GroupCounts,
    /// Counts of the groups that no pool uses.
    pub without_pool: GroupCounts,
    pub pools: Vec<PoolRow>,
    /// Joined pools. The status of their relays is added later, along with the proxies.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub joined: Vec<JoinedRow>,
    /// The Redis Clusters, those with problems first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub redis_clusters: Vec<RedisClusterRow>,
    /// The zones. Hosts without a zone share an unnamed row.
    pub zones: Vec<ZoneRow>,
    /// The regions; none if the fleet file has none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionRow>,
    pub hosts: Vec<HostRow>,
    /// The proxies; `None` until the leader's reply has been added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxies: Option<Vec<ProxyRow>>,
    /// Every group of a small fleet, by name; none of a large one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub all_groups: Vec<GroupRow>,
    /// The groups that the nodes have failed over in the last minutes, the latest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_over: Vec<GroupRow>,
    /// The unhealthy groups.
    pub attention: Vec<GroupRow>,
    /// Groups whose instances all run on one host or in one zone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub one_place: Vec<ColocatedGroupRow>,
    /// The replicas of all groups: those that do not stream first, then by replication lag.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<ReplicaRow>,
    /// Number of rows truncated from each list.
    pub left_out: TruncatedRows,
    /// Number of instances that were added to groups and have not finished their initial sync.
    pub joining: u64,
    /// Number of groups with a membership change, a split or a planned primary move in progress.
    #[serde(skip_serializing_if = "is_default")]
    pub changing: u64,
    /// Drift since the last `cfgserver apply`; `None` if none has run.
    pub since_apply: Option<SinceApply>,
}

/// A problem or note about one object, or about several in the same condition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Finding {
    pub kind: Kind,
    /// The subject, such as `host 10.1.0.7` or `20 groups`.
    pub what: String,
    /// Description of the subject's condition.
    pub text: String,
    /// Subject and condition in a few words, for a headline; empty in a note.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub brief: String,
    /// Number of affected objects.
    pub count: u64,
    /// Names of the affected objects, possibly truncated. Empty if `attention` lists them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct NodeRow {
    pub id: NodeId,
    /// `host:port`.
    pub address: String,
    /// Its zone; empty for none.
    pub zone: String,
    /// The node is unreachable.
    pub down: bool,
    /// The node's host is drained, so downtime is expected.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// Milliseconds since the node's last message; `None` if there was none, or if this node took
    /// the snapshot.
    pub contact_ms: Option<DurationMs>,
    /// The node's cfgserver version; empty until it reports one.
    pub version: String,
    /// The `host:port` of the node's web UI; empty if it is not known, or if other hosts cannot reach it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub http_address: String,
}

/// The health of a group, ordered worst first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GroupHealth {
    NoPrimary,
    /// No replica could take over.
    OneCopy,
    /// The node cannot determine the health, or the primary serves no client and does not count as down yet.
    #[default]
    Unknown,
    /// The group has a primary, and a replica that could take over.
    Ok,
}

/// Number of groups in each health state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct GroupCounts {
    /// With a primary, and a replica that could take over.
    pub ok: u64,
    /// No replica could take over.
    pub one_copy: u64,
    pub no_primary: u64,
    /// The node cannot determine the health.
    pub unknown: u64,
}

impl GroupCounts {
    /// Counts one group with the given health.
    pub(super) fn add(&mut self, health: GroupHealth) {
        *match health {
            GroupHealth::NoPrimary => &mut self.no_primary,
            GroupHealth::OneCopy => &mut self.one_copy,
            GroupHealth::Unknown => &mut self.unknown,
            GroupHealth::Ok => &mut self.ok,
        } += 1;
    }

    pub fn total(&self) -> u64 {
        self.ok + self.one_copy + self.no_primary + self.unknown
    }
}

/// A group with its condition and pools, as listed for unhealthy groups and in search results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct GroupRow {
    pub name: String,
    #[serde(flatten)]
    pub condition: GroupCondition,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<String>,
    /// The kinds of the group's problems. Not given in `attention`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Kind>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_switch: Option<LastSwitch>,
}

/// A group whose instances all run on one host or in one zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ColocatedGroupRow {
    pub group: String,
    /// The host; empty if the instances run on several hosts of one zone.
    pub host: String,
    /// The zone; empty for none.
    pub zone: String,
    pub instances: u64,
}

/// A group's health and the reason for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct GroupCondition {
    pub health: GroupHealth,
    pub primary: String,
    /// How long the primary has been down, in milliseconds; `None` if it is not down.
    pub down_ms: Option<DurationMs>,
    /// The outage began before the node could see it, so `down_ms` is a lower bound.
    #[serde(skip_serializing_if = "is_default")]
    pub never_seen_up: bool,
    /// Number of instances that hold the group's data, as observed by the node.
    pub copies: u64,
    /// Why the group is unhealthy; empty if it is healthy.
    pub reason: String,
    /// Known only to the node that has assessed the group.
    #[serde(skip)]
    pub shortage: Option<ReplicaShortage>,
}

/// A cause for which no replica could take over, and that has a remedy of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaShortage {
    NoneKnown,
    PriorityZero,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct PoolRow {
    pub name: String,
    pub servers: u64,
    /// Number of groups behind the servers; `None` if each server has its own.
    #[serde(rename = "groups", skip_serializing_if = "Option::is_none")]
    pub shared_groups: Option<u64>,
    /// The servers by the health of their groups.
    #[serde(flatten)]
    pub groups: GroupCounts,
    /// Number of the pool's proxies, once proxy data has been added.
    #[serde(skip_serializing_if = "is_default")]
    pub proxies: u64,
    /// Number of proxies that run the pool's current version.
    #[serde(skip_serializing_if = "is_default")]
    pub proxies_following: u64,
    /// Total request rate from the proxies to the pool's servers; `None` if no agent reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u64>,
    /// Request rate above which the pool is reported as a problem; 0 for no limit.
    #[serde(skip_serializing_if = "is_default")]
    pub requests_limit: u64,
}

/// Memory usage and limit of one or more instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct MemoryUse {
    /// Bytes in use.
    pub memory_used: u64,
    /// Bytes available: `maxmemory`, capped at the host's memory; 0 if unknown.
    pub memory_limit: u64,
}

impl MemoryUse {
    /// Returns usage as a percentage of the limit; 0 if the limit is unknown.
    pub fn percent(&self) -> u64 {
        self.memory_used.saturating_mul(100).checked_div(self.memory_limit).unwrap_or(0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ZoneRow {
    /// Its name; empty for the hosts that are in no zone.
    pub name: String,
    pub hosts: u64,
    /// Number of hosts that are down.
    pub down: u64,
    /// Number of drained hosts.
    pub drained: u64,
    /// Primaries that are up.
    pub primaries: u64,
    /// Replicas that are up.
    pub replicas: u64,
    /// The memory of the instances that are up.
    #[serde(flatten)]
    pub memory: MemoryUse,
    /// The host with the least memory left; empty if that is not known.
    pub fullest: String,
    /// Memory usage of the `fullest` host, in percent.
    pub fullest_percent: u64,
}

/// Replication status of one region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct RegionRow {
    /// The region's name; empty for the hosts that are in no region.
    pub name: String,
    pub primaries: u64,
    pub replicas: u64,
    /// Replicas that are connected to their primary.
    pub in_sync: u64,
    /// Groups that have their primary elsewhere, and a replica here.
    pub elsewhere: u64,
    /// Number of `elsewhere` groups with a healthy replica here.
    pub ready: u64,
    /// Groups that have their primary elsewhere, and no replica here. Groups of joined pools need
    /// none, and are not counted.
    #[serde(skip_serializing_if = "is_default")]
    pub without_replica: u64,
    /// Groups whose home is this region but whose primary is elsewhere.
    #[serde(skip_serializing_if = "is_default")]
    pub away: u64,
    /// Replication lag of the most lagging replica, in bytes.
    pub behind_bytes: u64,
    /// The group of the most lagging replica; empty if none lags.
    pub furthest: String,
    /// Replication lag of the most lagging replica, in milliseconds.
    pub behind_ms: DurationMs,
    pub nodes: u64,
    /// Number of reachable nodes.
    pub nodes_up: u64,
    /// The region's keepers, each with the number of groups whose replication stream it forwards.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub keepers: BTreeMap<String, u64>,
    /// The region that took over after operators declared this one lost; empty otherwise.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub taken_over_by: String,
}

/// A host: an IP address with instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct HostRow {
    pub host: String,
    /// Its zone; empty for none.
    pub zone: String,
    pub instances: u64,
    pub drained: bool,
    /// Number of instances that are down.
    pub down: u64,
    /// Number of instances that the node has not observed yet.
    #[serde(skip_serializing_if = "is_default")]
    pub unknown: u64,
    /// How long all instances have been down, in milliseconds; `None` while any responds.
    pub down_ms: Option<DurationMs>,
    /// The outage began before the node could see it, so `down_ms` is a lower bound.
    #[serde(skip_serializing_if = "is_default")]
    pub never_seen_up: bool,
    /// Primaries that are up.
    pub primaries: u64,
    /// Replicas that are up.
    pub replicas: u64,
    /// The memory of the instances that are up.
    #[serde(flatten)]
    pub memory: MemoryUse,
    /// The releases of Redis or Valkey that those instances run.
    pub releases: Vec<String>,
}

/// Number of rows truncated from each list of a fleet status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct TruncatedRows {
    /// In `pools`.
    pub pools: u64,
    /// In `hosts`.
    pub hosts: u64,
    /// In `attention`.
    pub attention: u64,
    /// In `one-place`.
    #[serde(skip_serializing_if = "is_default")]
    pub one_place: u64,
    /// In `replicas`.
    #[serde(skip_serializing_if = "is_default")]
    pub replicas: u64,
}

/// Drift: changes made outside `cfgserver apply` since its last run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SinceApply {
    /// The names of the files that were applied.
    pub files: Vec<String>,
    pub at_ms: Option<Timestamp>,
    /// Who ran the last apply; empty if unknown.
    pub by: String,
    /// Number of groups that differ from the applied state.
    pub groups: u64,
}
