//! What `CFG STATUS` replies, as JSON. Programs read the fields: they keep their names and meanings.

use std::collections::BTreeMap;

use cfgserver_model::{Age, NodeId, PlannedWork, Revision, Timestamp, is_default};
use cfgserver_relay::JoinedRow;
use serde::{Deserialize, Serialize};

use super::{ProxyRow, RedisClusterRow};

/// Which node a picture is from, and how old it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Source {
    /// Id of the cluster; empty while the node belongs to none.
    pub cluster: String,
    /// When the picture was made, by the clock of the node: milliseconds since 1970.
    pub time_ms: Timestamp,
    /// Revision of the replicated state.
    pub revision: Revision,
    /// The node that made the picture.
    pub node: NodeId,
    /// The leader, as long as the node hears it.
    pub leader: Option<NodeId>,
    /// Milliseconds since the node was last in contact with the leader, or as the leader with a majority; `None`: never.
    pub contact_ms: Option<Age>,
}

impl Source {
    /// Without contact for longer than this, the replicated state may be old.
    const CONTACT_MS_MAX: Age = 2_000;

    /// Whether the node has the present state of the cluster.
    pub fn is_current(&self) -> bool {
        self.leader.is_some() && self.contact_ms.is_some_and(|ms| ms <= Self::CONTACT_MS_MAX)
    }
}

/// Whether somebody has to act.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// Nothing needs attention.
    Ok,
    /// There are problems.
    Degraded,
    /// The node has no contact to a leader: what it shows may be old.
    #[default]
    Unknown,
}

/// The picture of the whole fleet. Lists begin with the worst.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct FleetStatus {
    /// Which node it is from, and how old it is.
    #[serde(flatten)]
    pub source: Source,
    /// Whether somebody has to act.
    pub health: Health,
    /// Whether planned work goes on.
    #[serde(skip_serializing_if = "is_default")]
    pub planned_work: PlannedWork,
    /// What needs attention.
    pub problems: Vec<Finding>,
    /// What should be known: somebody wanted it so, or it does no harm now.
    pub notes: Vec<Finding>,
    pub nodes: Vec<NodeRow>,
    pub groups: GroupCounts,
    /// Groups that no pool uses, counted.
    pub without_pool: GroupCounts,
    pub pools: Vec<PoolRow>,
    /// Joined pools. How their relays are is added with the proxies.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub joined: Vec<JoinedRow>,
    /// The Redis Clusters, those with problems first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub redis_clusters: Vec<RedisClusterRow>,
    /// The zones. Hosts that are in none have a row without a name.
    pub zones: Vec<ZoneRow>,
    /// The regions; none if the fleet file has none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionRow>,
    pub hosts: Vec<HostRow>,
    /// The proxies, once they are added; `None` while the leader does not reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxies: Option<Vec<ProxyRow>>,
    /// The groups that are not ok.
    pub attention: Vec<GroupRow>,
    /// Groups whose instances all stand on one host, or in one zone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub one_place: Vec<PlaceRow>,
    /// How many rows the lists lack, because they have a limit.
    pub left_out: LeftOut,
    /// Instances that were added to groups and have no copy of the data yet.
    pub joining: u64,
    /// Groups whose instances change, that part, or whose primary is to move by plan.
    #[serde(skip_serializing_if = "is_default")]
    pub changing: u64,
    /// What was changed since the last `cfgserver apply`; `None` if there was none.
    pub since_apply: Option<SinceApply>,
}

/// Something about one thing, or about several of which the same can be said.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Finding {
    /// One word for it, for programs, such as `host-down`.
    pub kind: String,
    /// What it is about: `host 10.1.0.7`, `20 groups`.
    pub what: String,
    /// What is to be said about that.
    pub text: String,
    /// Both in a few words, for a headline; empty in a note.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub brief: String,
    /// How many things it is about.
    pub count: u64,
    /// Which, as far as there is room. Empty where `attention` has them.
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
    /// It has been silent for too long.
    pub down: bool,
    /// Its host is drained, and expected to be away.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// Milliseconds since its last message; `None`: never, or it is the node that made the picture.
    pub contact_ms: Option<Age>,
    /// The version of its program; empty while it has not reported one.
    pub version: String,
}

/// How a group is. The worst is the smallest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GroupHealth {
    NoPrimary,
    /// No replica could take over.
    OneCopy,
    /// The node cannot tell.
    #[default]
    Unknown,
    /// It has a primary, and a replica that could take over.
    Ok,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct GroupCounts {
    /// With a primary, and a replica that could take over.
    pub ok: u64,
    /// No replica could take over.
    pub one_copy: u64,
    pub no_primary: u64,
    /// The node cannot tell.
    pub unknown: u64,
}

impl GroupCounts {
    /// Counts one more.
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

/// A group that is not ok.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct GroupRow {
    pub name: String,
    #[serde(flatten)]
    pub condition: Condition,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<String>,
}

/// A group whose instances all stand in one place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct PlaceRow {
    pub group: String,
    /// The host; empty if they stand on several hosts of a zone.
    pub host: String,
    /// The zone; empty for none.
    pub zone: String,
    pub instances: u64,
}

/// How a group is, and why.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Condition {
    /// In one word.
    pub health: GroupHealth,
    pub primary: String,
    /// Milliseconds since the primary is down; `None` if it is not.
    pub down_ms: Option<Age>,
    /// How many instances have its data, as far as the node sees.
    pub copies: u64,
    /// Why it is not ok; empty if it is.
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct PoolRow {
    pub name: String,
    pub servers: u64,
    /// The servers by the health of their groups.
    #[serde(flatten)]
    pub groups: GroupCounts,
    /// How many proxies it has, once they are added.
    #[serde(skip_serializing_if = "is_default")]
    pub proxies: u64,
    /// How many of them run its present version.
    #[serde(skip_serializing_if = "is_default")]
    pub proxies_following: u64,
    /// What they send to its servers together; `None` if no agent of a proxy knows that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u64>,
    /// With more than that, the pool needs attention; 0: never.
    #[serde(skip_serializing_if = "is_default")]
    pub requests_limit: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct MemoryUse {
    /// Bytes that they use.
    pub memory_used: u64,
    /// Bytes that they may use: `maxmemory`, and not more than the host has; 0 if that is not known.
    pub memory_limit: u64,
}

impl MemoryUse {
    /// The used part in percent; 0 if no limit is known.
    pub fn percent(&self) -> u64 {
        self.memory_used
            .saturating_mul(100)
            .checked_div(self.memory_limit)
            .unwrap_or(0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ZoneRow {
    /// Its name; empty for the hosts that are in no zone.
    pub name: String,
    pub hosts: u64,
    /// How many of them are down.
    pub down: u64,
    /// How many of them are drained.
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
    /// How full that is, in percent.
    pub fullest_percent: u64,
}

/// A region, by what its copies have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct RegionRow {
    /// Its name; empty for the hosts that are in none.
    pub name: String,
    pub primaries: u64,
    pub replicas: u64,
    /// Replicas that are connected to their primary.
    pub in_sync: u64,
    /// Groups that have their primary elsewhere, and a replica here.
    pub elsewhere: u64,
    /// How many of them have a good copy here.
    pub ready: u64,
    /// Groups that are at home here, and have their primary elsewhere.
    #[serde(skip_serializing_if = "is_default")]
    pub away: u64,
    /// What the replica lacks that is furthest behind, in bytes.
    pub behind_bytes: u64,
    /// The group of that replica; empty if none lacks anything.
    pub furthest: String,
    /// The age of its data, in milliseconds.
    pub behind_ms: Age,
    pub nodes: u64,
    /// How many of them answer.
    pub nodes_up: u64,
    /// The keepers there, and for how many groups each passes on what their primaries write.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub keepers: BTreeMap<String, u64>,
    /// Operators have given the region up, and this one replaces it; empty if not.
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
    /// How many of them are down.
    pub down: u64,
    /// How many of them the node has not seen yet.
    #[serde(skip_serializing_if = "is_default")]
    pub unknown: u64,
    /// Milliseconds since all of them are down; `None` while one answers.
    pub down_ms: Option<Age>,
    /// Primaries that are up.
    pub primaries: u64,
    /// Replicas that are up.
    pub replicas: u64,
    /// The memory of the instances that are up.
    #[serde(flatten)]
    pub memory: MemoryUse,
}

/// How many rows the lists lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct LeftOut {
    /// In `pools`.
    pub pools: u64,
    /// In `hosts`.
    pub hosts: u64,
    /// In `attention`.
    pub attention: u64,
    /// In `one-place`.
    #[serde(skip_serializing_if = "is_default")]
    pub one_place: u64,
}

/// Changes that were made since the last `cfgserver apply`, and not by it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SinceApply {
    /// The names of the files that were applied.
    pub files: Vec<String>,
    pub at_ms: Option<Timestamp>,
    /// By whom; empty if that is unknown.
    pub by: String,
    /// Groups that are not as it left them.
    pub groups: u64,
}
