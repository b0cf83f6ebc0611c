//! The replicated record of a Redis Cluster: its desired configuration, its known nodes, and work
//! in progress.
//!
//! The Redis Cluster itself is the only source of truth for its slots and roles. No order is based
//! on what this record says about them.

pub(crate) mod answers;
pub(crate) mod slot_sizes;
pub(crate) mod slot_work;
pub(crate) mod slots;
pub(crate) mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    AbortedSlotWork, Address, ClusterShape, Credentials, DurationMs, GroupName, MigrationOptions, Revision, RunId,
    Setting, SettingOverrides, SlotWork, SlotWorkAbort, Slots, Timestamp, ValueChange, is_default,
};

/// The name of a Redis Cluster. Shares a namespace with group names.
pub type RedisClusterName = GroupName;
/// The number of a shard, starting at 1. Stable as long as at least one of the shard's nodes
/// remains.
pub type ShardNumber = u32;

/// The id of a node of a Redis Cluster. It survives restarts and new addresses, but not `CLUSTER RESET HARD`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterNodeId(Arc<str>);

text_type!(ClusterNodeId);

impl ClusterNodeId {
    /// Parses a node id. Returns `None` unless `text` is 40 hex digits.
    pub fn new(text: &str) -> Option<Self> {
        let is_id = text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_id.then(|| Self(text.into()))
    }
}

/// The replicated record of one managed Redis Cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedisCluster {
    pub name: RedisClusterName,
    /// Revision of the last change to this record. A step planned against an earlier revision is
    /// rejected.
    pub version: Revision,
    /// The revision of the last `apply` that changed it.
    pub changed: Revision,
    pub config: RedisClusterConfig,
    pub nodes: KnownNodes,
    #[serde(default, skip_serializing_if = "is_default")]
    pub work: ClusterWork,
    /// The users that the nodes manage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<Arc<Credentials>>,
}

/// A Redis Cluster's section of the fleet file.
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
    /// Settings that override the fleet defaults.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<Setting>,
    #[serde(skip_serializing_if = "is_default")]
    pub migration: MigrationOptions,
    /// Nodes whose shards leave first when `shards` is lowered.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remove_first: Vec<Address>,
    /// Redis settings of the nodes and spares. Those of `[defaults.redis]` are for groups only.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub redis: BTreeMap<String, String>,
}

impl RedisClusterConfig {
    /// The section's own keys.
    pub const OPTIONS: [&'static str; 9] = [
        "seeds",
        "spares",
        "replace-after",
        "shards",
        "replicas",
        "remove-first",
        "migration-rate",
        "migrate-key-by-key",
        "migrate-atomically",
    ];

    /// The group settings that also apply to a Redis Cluster.
    pub const SETTINGS: [&'static str; 7] =
        ["mode", "auth-user", "auth-pass", "other-auth-pass", "tls", "tls-name", "down-after-milliseconds"];

    /// The section's group settings and Redis settings.
    pub fn overrides(&self) -> SettingOverrides {
        SettingOverrides { settings: self.settings.clone(), redis: self.redis.clone() }
    }

    /// Lists the values that differ in `new`, excluding its [overrides](Self::overrides).
    pub fn differences(&self, new: &Self) -> Vec<ValueChange> {
        let number = |number: Option<u16>| number.map(|number| number.to_string()).unwrap_or_default();
        let list = |addresses: &[Address]| Vec::from_iter(addresses.iter().map(Address::to_string)).join(", ");
        let values = |config: &Self| {
            [
                config.seeds.join(", "),
                list(&config.spares),
                config.replace_after.to_string(),
                number(config.shape.shards),
                number(config.shape.replicas),
                list(&config.remove_first),
                config.migration.rate.map(|rate| rate.to_string()).unwrap_or_default(),
                if config.migration.key_by_key { "yes" } else { "no" }.to_owned(),
                if config.migration.atomic { "yes" } else { "no" }.to_owned(),
            ]
        };
        let all = Self::OPTIONS.into_iter().zip(values(self)).zip(values(new));
        let differing = all.filter(|((_, from), to)| from != to);
        differing.map(|((name, from), to)| ValueChange::new(name, from, to)).collect()
    }
}

/// How long a replica may be down before a spare replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplaceAfter {
    Ms(DurationMs),
    Never,
}

impl Default for ReplaceAfter {
    /// Ten minutes, which is longer than a reboot takes.
    fn default() -> Self {
        Self::Ms(10 * 60_000)
    }
}

/// Formats the value as in the fleet file: `10m`, `never`.
impl std::fmt::Display for ReplaceAfter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self::Ms(ms) = self else {
            return f.write_str("never");
        };
        let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
        let unit = units.into_iter().find(|(unit_ms, _)| ms % unit_ms == 0);
        let (unit_ms, unit) = unit.unwrap_or((1, "ms"));
        write!(f, "{}{unit}", ms / unit_ms)
    }
}

pub type KnownNodes = BTreeMap<ClusterNodeId, KnownNode>;

/// A Redis Cluster node as the leader last observed it. Used to identify missing nodes, and for the
/// history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownNode {
    pub address: Address,
    /// `None` for a node that neither owns slots nor replicates from a node that does.
    pub shard: Option<ShardNumber>,
    pub is_primary: bool,
    pub run_id: Option<RunId>,
}

/// Requested and in-progress work on a Redis Cluster. A new leader resumes from this record and its
/// own observations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterWork {
    /// One-time requests to move a shard's primary.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub wishes: BTreeMap<ShardNumber, DesiredShardPrimary>,
    /// Nodes that were demoted by a drain and become primaries again after it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub taken: BTreeMap<ShardNumber, ClusterNodeId>,
    /// The single promotion that may be in flight. Committed before the order is sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moving: Option<ShardMove>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given_up: Option<ShardMoveBackoff>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replacing: Option<NodeReplacement>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RedisClusterRecovery>,
    /// Nodes that were replaced while down, oldest first. One that returns would try to rejoin.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<(ClusterNodeId, Address)>,
    /// Former nodes that were reset and now serve as spares, in addition to those in the fleet
    /// file.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub freed: BTreeSet<Address>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<SlotWork>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub halted: Option<AbortedSlotWork>,
    /// Nodes that were down while slots moved, with their shards.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub absent: BTreeMap<ClusterNodeId, ShardNumber>,
    /// Dead nodes without a known address that the others are to forget.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub forgotten: BTreeSet<ClusterNodeId>,
    /// The last loss of data in each shard.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub losses: BTreeMap<ShardNumber, ShardLoss>,
    /// Shards whose primaries need a config epoch above this one, with which a dead migration target may return.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub contested_epochs: BTreeMap<ShardNumber, u64>,
    /// Targets of a migration on Valkey that were replaced, and have not returned.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub stale_imports: BTreeMap<ClusterNodeId, StaleImport>,
}

/// Slots that a replaced target may still import when it returns. They must belong to their source until then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleImport {
    pub slots: Slots,
    pub source: ShardNumber,
}

/// A primary restarted with less data and was not replaced, or it may lack keys that were migrated to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLoss {
    pub address: Address,
    /// The process that lacks the keys.
    pub run_id: RunId,
    pub keys_before: u64,
    pub keys_after: u64,
    pub at: Timestamp,
    /// The migrated slots that may lack keys. If there are any, the key counts may be unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slots: Slots,
}

impl std::fmt::Display for ShardLoss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { address, keys_before, keys_after, slots, .. } = self;
        if slots.is_empty() {
            write!(f, "its primary {address} restarted with {keys_after} of {keys_before} keys")
        } else {
            write!(f, "its primary {address} may lack keys of the migrated slots {slots}")
        }
    }
}

/// A one-time request to make a node the primary of its shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredShardPrimary {
    pub to: ClusterNodeId,
    /// When the request expires if it is still unfulfilled.
    pub until: Timestamp,
    /// The request is part of a rebalance, and ends with it.
    pub spreads: bool,
}

/// A promotion in progress in one shard.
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
    /// The primary pauses writes until the replica has caught up.
    Planned,
    /// `FORCE`: the primary is down, and the other primaries vote.
    Force,
    /// `TAKEOVER`: the primary is down, and there is no vote.
    Takeover,
}

/// Backoff state after consecutive failed switchovers. Each attempt pauses writes for five seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMoveBackoff {
    pub count: u32,
    /// No move begins before this time.
    pub until: Timestamp,
    pub why: String,
}

/// The replacement of a Redis Cluster node by a spare.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReplacement {
    pub shard: ShardNumber,
    pub old: ClusterNodeId,
    pub old_address: Address,
    pub spare: ClusterNodeId,
    pub spare_address: Address,
    /// Requested by an operator, so it continues even if the old node is up.
    pub is_asked: bool,
}

/// An operator-requested recovery of a Redis Cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedisClusterRecovery {
    /// The primaries that the operator has declared dead.
    pub dead: BTreeSet<ClusterNodeId>,
    /// New addresses of nodes that have moved.
    pub at: BTreeSet<Address>,
    /// When the operator's request expires.
    pub until: Timestamp,
    /// When the recovery's latest promotion ended.
    pub promoted_at: Option<Timestamp>,
    /// The primary that takes the slots of an abandoned shard, without their keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heir: Option<ClusterNodeId>,
}

impl RedisCluster {
    /// Maximum number of nodes in a Redis Cluster, as recommended by Redis.
    pub const NODES_MAX: usize = 1_000;
    /// Message that explains why an instance with `cluster-enabled` cannot be a member of a group.
    pub const NO_GROUP: &str = "is a node of a Redis Cluster: put it into [redis-clusters.NAME] of the fleet file";

    pub fn node_at(&self, address: Address) -> Option<(&ClusterNodeId, &KnownNode)> {
        self.nodes.iter().find(|(_, node)| node.address == address)
    }

    /// Whether no node has answered since the record was restored from a backup. Nodes may have
    /// been replaced after that backup.
    pub fn is_unconfirmed(&self) -> bool {
        self.nodes.values().all(|node| node.run_id.is_none())
    }

    /// Whether a node that lists these members speaks for this Redis Cluster: it must know at least
    /// half of the recorded nodes. One that was reset and has joined another Redis Cluster does not.
    pub fn is_known_by(&self, lists: impl Fn(&ClusterNodeId) -> bool) -> bool {
        2 * self.nodes.keys().filter(|id| lists(id)).count() >= self.nodes.len()
    }

    pub fn nodes_on(&self, host: IpAddr) -> impl Iterator<Item = (&ClusterNodeId, &KnownNode)> {
        self.nodes.iter().filter(move |(_, node)| node.address.ip == host)
    }

    /// Returns the spares that have not joined the Redis Cluster yet, those from the fleet file
    /// first.
    pub fn spares(&self) -> impl Iterator<Item = Address> + '_ {
        let freed = self.work.freed.iter();
        let freed = freed.filter(|address| !self.config.spares.contains(address));
        let all = self.config.spares.iter().chain(freed).copied();
        all.filter(|address| self.node_at(*address).is_none())
    }

    /// Returns the addresses that are monitored in addition to the nodes: spares, joining and
    /// replaced nodes, and addresses given for a recovery.
    pub fn extra_watched_addresses(&self) -> impl Iterator<Item = Address> + '_ {
        let replacing = self.work.replacing.iter();
        let replacing = replacing.flat_map(|replacing| [replacing.spare_address, replacing.old_address]);
        let retired = self.work.retired.iter().map(|(_, address)| *address);
        let named = self.work.recovery.iter().flat_map(|recovery| &recovery.at).copied();
        self.spares().chain(self.work.joining()).chain(replacing).chain(retired).chain(named)
    }

    /// Returns the configuration with `shards` and `replicas`, where set, replaced by the actual
    /// counts, unless work in progress is changing them.
    pub fn current_config(&self) -> RedisClusterConfig {
        let mut nodes = BTreeMap::<ShardNumber, u16>::new();
        for shard in self.nodes.values().filter_map(|node| node.shard) {
            *nodes.entry(shard).or_default() += 1;
        }
        let mut config = self.config.clone();
        if let Some(fewest) = nodes.values().min().filter(|_| self.work.slots.is_none()) {
            let ClusterShape { shards, replicas } = &mut config.shape;
            *shards = shards.and(u16::try_from(nodes.len()).ok());
            // A replacement adds a node before it removes one, so the replica count is temporarily off.
            *replicas = replicas.map(|wanted| if self.work.replacing.is_some() { wanted } else { fewest - 1 });
        }
        config
    }

    /// Returns the shards whose primaries a drain moved off `host`.
    pub fn shards_drained_from(&self, host: IpAddr) -> impl Iterator<Item = ShardNumber> + '_ {
        let is_there = move |id: &ClusterNodeId| self.nodes.get(id).is_some_and(|node| node.address.ip == host);
        let taken = self.work.taken.iter();
        taken.filter(move |(_, id)| is_there(id)).map(|(shard, _)| *shard)
    }
}

impl ClusterWork {
    /// Whether any work remains that an operator can cancel.
    pub fn is_pending(&self) -> bool {
        !self.wishes.is_empty() || self.replacing.is_some() || self.recovery.is_some() || self.slots.is_some()
    }

    /// Cancels the requested work. A promotion that was already ordered runs to completion, and
    /// open slots are closed first.
    pub fn cancel(&mut self) {
        self.wishes.clear();
        (self.replacing, self.recovery) = (None, None);
        if let Some(slots) = &mut self.slots {
            slots.ends.get_or_insert(SlotWorkAbort::Cancelled);
        }
    }

    /// Starts slot work and clears the record of any halted work.
    pub fn begin_slot_work(&mut self, slots: SlotWork) {
        (self.slots, self.halted) = (Some(slots), None);
    }

    /// The spares that are planned as new nodes.
    pub fn joining(&self) -> impl Iterator<Item = Address> + '_ {
        let joining = self.slots.iter().flat_map(|slots| &slots.plan.joining);
        joining.map(|node| node.address)
    }

    /// The spares that are claimed for a replacement or as new nodes.
    pub fn claimed_spares(&self) -> impl Iterator<Item = (&ClusterNodeId, Address)> {
        let joining = self.slots.iter().flat_map(|slots| &slots.plan.joining);
        let replacing = self.replacing.iter().map(|one| (&one.spare, one.spare_address));
        replacing.chain(joining.map(|node| (&node.id, node.address)))
    }

    pub fn is_retired(&self, node: &ClusterNodeId) -> bool {
        self.retired.iter().any(|(id, _)| id == node) || self.forgotten.contains(node)
    }
}
