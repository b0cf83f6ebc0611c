//! The record of a Redis Cluster: what is wanted of it, which nodes it has, and the work that is under way.
//!
//! The Redis Cluster itself is the only record of its slots and roles. No order goes by what stands here about them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    Address, Age, ClusterShape, EarlyEnd, GroupName, HaltedWork, Revision, RunId, Setting, SlotWork, Timestamp,
    ValueChange, is_default,
};

/// Redis Clusters share their names with groups: a name is one or the other.
pub type RedisClusterName = GroupName;
/// The number of a shard, from 1. It stays as long as one of the shard's nodes does.
pub type ShardNumber = u32;

/// The id of a node of a Redis Cluster. It survives restarts and new addresses, but not `CLUSTER RESET HARD`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterNodeId(Arc<str>);

text_type!(ClusterNodeId);

impl ClusterNodeId {
    /// `None` unless the text has 40 hexadecimal digits.
    pub fn new(text: &str) -> Option<Self> {
        let is_id = text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_id.then(|| Self(text.into()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedisCluster {
    pub name: RedisClusterName,
    /// The revision of its last change. A step that was planned on an earlier one is refused.
    pub version: Revision,
    /// The revision of the last `apply` that changed it.
    pub changed: Revision,
    pub config: RedisClusterConfig,
    pub nodes: KnownNodes,
    #[serde(default, skip_serializing_if = "is_default")]
    pub work: ClusterWork,
}

/// The section of the fleet file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default, deny_unknown_fields)]
pub struct RedisClusterConfig {
    /// `HOST:PORT` of some nodes. The others are found through them.
    pub seeds: Vec<String>,
    /// Empty instances that replace dead replicas, and become new shards.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spares: Vec<Address>,
    #[serde(skip_serializing_if = "is_default")]
    pub replace_after: ReplaceAfter,
    #[serde(skip_serializing_if = "is_default")]
    pub shape: ClusterShape,
    /// The settings that it does not inherit from the defaults of the fleet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<Setting>,
}

impl RedisClusterConfig {
    /// The settings of groups that a Redis Cluster has too.
    pub const SETTINGS: [&'static str; 7] = [
        "mode",
        "auth-user",
        "auth-pass",
        "other-auth-pass",
        "tls",
        "tls-name",
        "down-after-milliseconds",
    ];

    /// What differs in another section, apart from the settings.
    pub fn differences(&self, new: &Self) -> Vec<ValueChange> {
        let number = |number: Option<u16>| number.map(|number| number.to_string()).unwrap_or_default();
        let values = |config: &Self| {
            let spares: Vec<String> = config.spares.iter().map(ToString::to_string).collect();
            [
                config.seeds.join(", "),
                spares.join(", "),
                config.replace_after.to_string(),
                number(config.shape.shards),
                number(config.shape.replicas),
            ]
        };
        let all = ["seeds", "spares", "replace-after", "shards", "replicas"]
            .into_iter()
            .zip(values(self))
            .zip(values(new));
        let differing = all.filter(|((_, from), to)| from != to);
        differing
            .map(|((name, from), to)| ValueChange::new(name, from, to))
            .collect()
    }
}

/// How long a replica may be down before a spare replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplaceAfter {
    Ms(Age),
    Never,
}

impl Default for ReplaceAfter {
    /// Longer than a reboot takes.
    fn default() -> Self {
        Self::Ms(10 * 60_000)
    }
}

/// As the fleet file has it: `10m`, `never`.
impl std::fmt::Display for ReplaceAfter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self::Ms(ms) = self else {
            return f.write_str("never");
        };
        let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m")];
        let unit = units.into_iter().find(|(unit_ms, _)| ms % unit_ms == 0);
        let (unit_ms, unit) = unit.unwrap_or((1_000, "s"));
        write!(f, "{}{unit}", ms / unit_ms)
    }
}

pub type KnownNodes = BTreeMap<ClusterNodeId, KnownNode>;

/// A node as the leader saw it last: to know which one is missing, and for the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownNode {
    pub address: Address,
    /// `None` for a node that neither has slots nor copies any.
    pub shard: Option<ShardNumber>,
    pub is_primary: bool,
    pub run_id: Option<RunId>,
}

/// The work that is wanted or under way. A new leader goes on from it and from what it sees.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterWork {
    /// Where primaries are to be, once.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub wishes: BTreeMap<ShardNumber, ShardWish>,
    /// The nodes that lost their role to a drain, and get it back after it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub taken: BTreeMap<ShardNumber, ClusterNodeId>,
    /// The one promotion that may have been ordered. It is committed before the order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moving: Option<ShardMove>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given_up: Option<GivenUpMove>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replacing: Option<Replacement>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// Nodes that were replaced while they were down, the oldest first. One that returns would try to join again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<(ClusterNodeId, Address)>,
    /// Former nodes that were reset: spares, beside those of the fleet file.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub freed: BTreeSet<Address>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<SlotWork>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub halted: Option<HaltedWork>,
    /// Nodes that were down while slots moved, with their shards.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub absent: BTreeMap<ClusterNodeId, ShardNumber>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardWish {
    pub to: ClusterNodeId,
    /// The wish ends unfulfilled at this time.
    pub until: Timestamp,
    /// It is part of a balance, and ends with that.
    pub spreads: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMove {
    pub shard: ShardNumber,
    pub to: ClusterNodeId,
    pub kind: PromotionKind,
    pub at: Timestamp,
    /// `cluster_current_epoch` before the order: an election raises it.
    pub epoch: u64,
}

/// The forms of `CLUSTER FAILOVER`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PromotionKind {
    /// The primary holds writes until the replica has them all.
    Planned,
    /// The primary is dead, and the other primaries vote.
    Force,
    /// The primary is dead, and nobody votes.
    Takeover,
}

/// Planned moves that failed one after the other. Each try holds writes for five seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenUpMove {
    pub count: u32,
    /// No move begins before this time.
    pub until: Timestamp,
    pub why: String,
}

/// A spare takes the place of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub shard: ShardNumber,
    pub old: ClusterNodeId,
    pub old_address: Address,
    pub spare: ClusterNodeId,
    pub spare_address: Address,
    /// An operator asked for it: it goes on although the old node is up.
    pub is_asked: bool,
}

/// An operator brings a Redis Cluster back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The primaries that the operator has given up.
    pub dead: BTreeSet<ClusterNodeId>,
    /// Where nodes with new addresses are.
    pub at: BTreeSet<Address>,
    /// The operator's word counts until this time.
    pub until: Timestamp,
    /// When the last promotion of it ended.
    pub promoted_at: Option<Timestamp>,
}

impl RedisCluster {
    /// Most nodes of a Redis Cluster: as many as Redis recommends.
    pub const NODES_MAX: usize = 1_000;
    /// Why an instance with `cluster-enabled` is no member of a group.
    pub const NO_GROUP: &str = "is a node of a Redis Cluster: put it into [redis-clusters.NAME] of the fleet file";

    pub fn node_at(&self, address: Address) -> Option<(&ClusterNodeId, &KnownNode)> {
        self.nodes.iter().find(|(_, node)| node.address == address)
    }

    pub fn nodes_on(&self, host: IpAddr) -> impl Iterator<Item = (&ClusterNodeId, &KnownNode)> {
        self.nodes.iter().filter(move |(_, node)| node.address.ip == host)
    }

    /// The spares that are no nodes yet, those of the fleet file first.
    pub fn spares(&self) -> impl Iterator<Item = Address> + '_ {
        let freed = self.work.freed.iter();
        let freed = freed.filter(|address| !self.config.spares.contains(address));
        let all = self.config.spares.iter().chain(freed).copied();
        all.filter(|address| self.node_at(*address).is_none())
    }

    /// The addresses that are watched although no node is there: spares, nodes that were replaced, and what an operator has named.
    pub fn outsiders(&self) -> impl Iterator<Item = Address> + '_ {
        let replacing = self.work.replacing.iter();
        let replacing = replacing.flat_map(|replacing| [replacing.spare_address, replacing.old_address]);
        let retired = self.work.retired.iter().map(|(_, address)| *address);
        let named = self.work.recovery.iter().flat_map(|recovery| &recovery.at).copied();
        self.spares()
            .chain(self.work.joining())
            .chain(replacing)
            .chain(retired)
            .chain(named)
    }

    /// Its section with the shards and replicas that it has, where the section names them and no work leads there.
    pub fn present_config(&self) -> RedisClusterConfig {
        let mut nodes = BTreeMap::<ShardNumber, u16>::new();
        for shard in self.nodes.values().filter_map(|node| node.shard) {
            *nodes.entry(shard).or_default() += 1;
        }
        let mut config = self.config.clone();
        if let Some(fewest) = nodes.values().min().filter(|_| self.work.slots.is_none()) {
            let ClusterShape { shards, replicas } = &mut config.shape;
            *shards = shards.and(u16::try_from(nodes.len()).ok());
            // A replacement adds a node before it takes one away.
            *replicas = replicas.map(|wanted| {
                if self.work.replacing.is_some() {
                    wanted
                } else {
                    fewest - 1
                }
            });
        }
        config
    }

    /// The shards whose primaries a drain took from this host.
    pub fn taken_from(&self, host: IpAddr) -> impl Iterator<Item = ShardNumber> + '_ {
        let is_there = move |id: &ClusterNodeId| self.nodes.get(id).is_some_and(|node| node.address.ip == host);
        let taken = self.work.taken.iter();
        taken.filter(move |(_, id)| is_there(id)).map(|(shard, _)| *shard)
    }
}

impl ClusterWork {
    /// Whether anything is left to do that an operator can cancel.
    pub fn is_open(&self) -> bool {
        !self.wishes.is_empty() || self.replacing.is_some() || self.recovery.is_some() || self.slots.is_some()
    }

    /// Ends what is wanted. A promotion that was ordered takes its course, and open slots are closed first.
    pub fn cancel(&mut self) {
        self.wishes.clear();
        (self.replacing, self.recovery) = (None, None);
        if let Some(slots) = &mut self.slots {
            slots.ends.get_or_insert(EarlyEnd::Cancelled);
        }
    }

    /// Begins work on slots.
    pub fn begin(&mut self, slots: SlotWork) {
        (self.slots, self.halted) = (Some(slots), None);
    }

    /// The spares that are planned as new nodes.
    pub fn joining(&self) -> impl Iterator<Item = Address> + '_ {
        let joining = self.slots.iter().flat_map(|slots| &slots.plan.joining);
        joining.map(|node| node.address)
    }

    pub fn is_retired(&self, node: &ClusterNodeId) -> bool {
        self.retired.iter().any(|(id, _)| id == node)
    }
}
