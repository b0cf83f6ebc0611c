//! A snapshot of a Redis Cluster, assembled by one cfgserver node from the replies of all Redis
//! nodes. Volatile and local; never written to the Raft log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Address, Age, ClusterNodeId, InstanceInfo, Instant, NodeAnswers, NotableSlots, Role, ShardNumber, Slots};

/// The observed topology and health of a Redis Cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterPicture {
    pub at: Instant,
    pub nodes: BTreeMap<ClusterNodeId, PictureNode>,
    pub shards: BTreeMap<ShardNumber, Shard>,
    /// Slots that have no owner.
    pub uncovered: Slots,
    /// Slots claimed by more than one reachable node.
    pub disputed: Slots,
    /// Slots that a primary is importing or migrating.
    pub open: Slots,
    /// Nodes whose view lacks a node, or disagrees with a slot's owner about who owns it.
    pub disagreeing: BTreeSet<ClusterNodeId>,
    /// How long `disagreeing` has been non-empty.
    pub disagree_ms: Age,
    /// How long the first of the `open` slots has been open.
    pub open_ms: Age,
    /// Time since another tool was last observed migrating slots.
    pub others_migrated_ms: Option<Age>,
    /// The largest and the hottest slot of each primary.
    pub notable: BTreeMap<ClusterNodeId, NotableSlots>,
    /// Replies from the addresses of spares and retired nodes, or the reason why there is no reply.
    pub outside: BTreeMap<Address, Result<Arc<NodeAnswers>, Arc<str>>>,
    /// Spares that cannot be given the primaries' ACL users, each with the reason.
    pub unadmitted: BTreeMap<Address, String>,
    /// The longest `cluster-node-timeout` of its nodes.
    pub node_timeout_ms: Age,
    /// The conditions that block the next step. Known only on the leader.
    pub waits: Vec<String>,
    /// How long work has been blocked without a step being taken.
    pub waits_ms: Age,
}

/// One node of a Redis Cluster snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PictureNode {
    pub address: Address,
    pub presence: Presence,
    pub shard: Option<ShardNumber>,
    /// The node's slots: as it reports them if reachable, otherwise as the other nodes report them.
    pub slots: Slots,
    /// The node's latest replies, retained while it is unreachable.
    pub last: Option<Arc<NodeAnswers>>,
    /// How long the node has been observed in its current role and with its shard's current
    /// primary.
    pub role_ms: Age,
    /// Whether another node flags this one as failing.
    pub is_suspected: bool,
}

/// Whether a Redis Cluster node replies to cfgserver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    Up,
    /// The node has not replied for this long, but the other nodes do not consider it failed.
    Silent(Age),
    /// The node has not replied for this long, and the other nodes agree that it is down.
    Down(Age),
    /// The node replies, but rejects the queries or sends replies that cannot be parsed.
    Unknown(Arc<str>),
}

/// A Redis Cluster primary and its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    pub primary: ClusterNodeId,
    /// The shard's other nodes, including those that are down.
    pub replicas: Vec<ClusterNodeId>,
}

impl PictureNode {
    /// Returns the node's latest replies, or `None` unless it is up.
    pub fn answers(&self) -> Option<&NodeAnswers> {
        self.last.as_deref().filter(|_| self.is_up())
    }

    /// Returns the node's latest INFO, or `None` unless it is up.
    pub fn facts(&self) -> Option<&InstanceInfo> {
        self.answers().map(|answers| answers.facts.as_ref())
    }

    pub fn is_up(&self) -> bool {
        self.presence == Presence::Up
    }

    pub fn down_ms(&self) -> Option<Age> {
        match self.presence {
            Presence::Down(ms) => Some(ms),
            _ => None,
        }
    }

    /// Returns how long the node has not replied, or `None` if it replies.
    pub fn missing_ms(&self) -> Option<Age> {
        match self.presence {
            Presence::Silent(ms) | Presence::Down(ms) => Some(ms),
            Presence::Up | Presence::Unknown(_) => None,
        }
    }

    /// Whether this node is a replica that has the data of `primary` and receives its writes.
    pub fn copies(&self, primary: &Self) -> bool {
        let Some((own, its)) = self.facts().zip(primary.facts()) else {
            return false;
        };
        let lineages = own.lineage.as_ref().zip(its.lineage.as_ref());
        let is_same = lineages.is_none_or(|(own, its)| own.replid == its.replid);
        own.role == Role::Replica && own.primary_link_up && !own.sync_in_progress && !own.loading && is_same
    }
}

impl ClusterPicture {
    pub fn node_at(&self, address: Address) -> Option<(&ClusterNodeId, &PictureNode)> {
        self.nodes.iter().find(|(_, node)| node.address == address)
    }

    /// Returns the nodes that are up, with their replies.
    pub fn answering(&self) -> impl Iterator<Item = (&PictureNode, &NodeAnswers)> {
        self.nodes.values().filter_map(|node| Some((node, node.answers()?)))
    }

    pub fn primary(&self, shard: ShardNumber) -> Option<(&ClusterNodeId, &PictureNode)> {
        self.nodes.get_key_value(&self.shards.get(&shard)?.primary)
    }

    pub fn primaries(&self) -> impl Iterator<Item = (ShardNumber, &ClusterNodeId, &PictureNode)> {
        let shards = self.shards.iter();
        shards.filter_map(|(number, shard)| Some((*number, &shard.primary, self.nodes.get(&shard.primary)?)))
    }

    pub fn is_primary(&self, id: &ClusterNodeId) -> bool {
        let shard = self.nodes.get(id).and_then(|node| self.shards.get(&node.shard?));
        shard.is_some_and(|shard| shard.primary == *id)
    }

    pub fn replicas(&self, shard: ShardNumber) -> impl Iterator<Item = (&ClusterNodeId, &PictureNode)> {
        let ids = self.shards.get(&shard).into_iter().flat_map(|shard| &shard.replicas);
        ids.filter_map(|id| self.nodes.get_key_value(id))
    }

    /// The replicas of a shard that are in sync.
    pub fn copies(&self, shard: ShardNumber) -> impl Iterator<Item = (&ClusterNodeId, &PictureNode)> {
        let primary = self.primary(shard);
        self.replicas(shard)
            .filter(move |(_, node)| primary.is_some_and(|(_, primary)| node.copies(primary)))
    }

    /// Whether more than half of the primaries remain after excluding those selected by `is_away`.
    pub fn has_majority_without(&self, is_away: impl Fn(ShardNumber, &PictureNode) -> bool) -> bool {
        let left = self.primaries().filter(|(shard, _, node)| !is_away(*shard, node));
        left.count() > self.shards.len() / 2
    }

    /// Whether the primaries not known to be down form a majority, and so can elect a new primary.
    pub fn has_majority(&self) -> bool {
        self.has_majority_without(|_, node| node.down_ms().is_some())
    }

    /// Returns a node that is neither up nor confirmed down. No repairs are made while there is
    /// one.
    pub fn unknown_node(&self) -> Option<&PictureNode> {
        self.nodes
            .values()
            .find(|node| !node.is_up() && node.down_ms().is_none())
    }

    /// Whether all nodes are up and agree, every slot has exactly one owner, and all replicas are
    /// in sync.
    pub fn is_calm(&self) -> bool {
        let is_whole = |(number, shard): (&ShardNumber, &Shard)| self.copies(*number).count() == shard.replicas.len();
        let is_served = self.uncovered.is_empty() && self.disputed.is_empty() && self.disagreeing.is_empty();
        is_served && self.nodes.values().all(PictureNode::is_up) && self.shards.iter().all(is_whole)
    }
}
