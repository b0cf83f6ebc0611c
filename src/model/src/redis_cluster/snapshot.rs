//! A snapshot of a Redis Cluster, assembled by one cfgserver node from the replies of all Redis
//! nodes. Volatile and local; never written to the Raft log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::{
    Address, ClusterNodeId, ClusterNodeReport, ClusterView, DurationMs, FailureFlag, InstanceInfo, Instant, NodeLine,
    NotableSlots, Role, RunId, ShardNumber, Slots, StreamHistory,
};

/// The observed topology and health of a Redis Cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RedisClusterSnapshot {
    pub at: Instant,
    pub nodes: BTreeMap<ClusterNodeId, ObservedClusterNode>,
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
    pub disagree_ms: DurationMs,
    /// How long the first of the `open` slots has been open.
    pub open_ms: DurationMs,
    /// Time since another tool was last observed migrating slots.
    pub others_migrated_ms: Option<DurationMs>,
    /// The largest and the hottest slot of each primary.
    pub notable: BTreeMap<ClusterNodeId, NotableSlots>,
    /// Replies from the addresses of spares and retired nodes, or the reason why there is no reply.
    pub outside: BTreeMap<Address, Result<Arc<ClusterNodeReport>, Arc<str>>>,
    /// Spares that cannot be given the primaries' ACL users, each with the reason.
    pub unadmitted: BTreeMap<Address, String>,
    /// Spares that have lately failed to join in time, each with its id at that time and the reason.
    pub failed_joins: BTreeMap<Address, (ClusterNodeId, String)>,
    /// Whether the primaries' ACL users cannot be read, and so cannot be copied to spares.
    pub has_unread_users: bool,
    /// Members without a usable address, as their peers describe them: another node has taken their
    /// address, or their host name does not resolve.
    pub unaddressed: BTreeMap<ClusterNodeId, NodeLine>,
    /// The longest `cluster-node-timeout` of its nodes.
    pub node_timeout_ms: DurationMs,
    /// The conditions that block the next step. Known only on the leader.
    pub waits: Vec<String>,
    /// How long work has been blocked without a step being taken.
    pub waits_ms: DurationMs,
}

/// One node of a Redis Cluster snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedClusterNode {
    pub address: Address,
    pub presence: NodeReachability,
    pub shard: Option<ShardNumber>,
    /// The node's slots: as it reports them if reachable, otherwise as the other nodes report them.
    pub slots: Slots,
    /// The node's latest replies, retained while it is unreachable.
    pub last: Option<Arc<ClusterNodeReport>>,
    /// How long the node has been observed in its current role and with its shard's current
    /// primary.
    pub role_ms: DurationMs,
    /// Whether another node flags this one as failing.
    pub is_suspected: bool,
    /// Whether the node's host refuses connections, which a process that only hangs or is cut off does not.
    pub has_ended: bool,
    /// The node's recent offsets and key counts.
    pub history: Arc<StreamHistory>,
    /// Set if the node was a primary, and has restarted as one.
    pub restart: Option<PrimaryRestart>,
}

/// What a primary had before and after its restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrimaryRestart {
    /// The new process.
    pub run_id: RunId,
    /// The replication ids of the last processes before it. A replica with one of them has not resynced since.
    pub former_streams: Vec<Arc<str>>,
    /// When the first of those processes was last seen.
    pub former_seen_at: Instant,
    /// Whether the new process lacks writes that the former one was seen with.
    pub has_lost: bool,
    pub keys_before: u64,
    pub keys_after: u64,
    /// When the new process was first observed with its data loaded.
    pub at: Instant,
}

/// Whether a Redis Cluster node replies to cfgserver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeReachability {
    Up,
    /// The node has not replied for this long, but the other nodes do not consider it failed.
    Unreachable(DurationMs),
    /// The node has not replied for this long, and the other nodes agree that it is down.
    Down(DurationMs),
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

impl ObservedClusterNode {
    /// Returns the node's latest replies, or `None` unless it is up.
    pub fn report(&self) -> Option<&ClusterNodeReport> {
        self.last.as_deref().filter(|_| self.is_up())
    }

    /// Returns the node's latest INFO, or `None` unless it is up.
    pub fn info(&self) -> Option<&InstanceInfo> {
        self.report().map(|answers| answers.instance_info.as_ref())
    }

    pub fn is_up(&self) -> bool {
        self.presence == NodeReachability::Up
    }

    pub fn down_ms(&self) -> Option<DurationMs> {
        match self.presence {
            NodeReachability::Down(ms) => Some(ms),
            _ => None,
        }
    }

    /// Returns how long the node has not replied, or `None` if it replies.
    pub fn unreachable_ms(&self) -> Option<DurationMs> {
        match self.presence {
            NodeReachability::Unreachable(ms) | NodeReachability::Down(ms) => Some(ms),
            NodeReachability::Up | NodeReachability::Unknown(_) => None,
        }
    }

    /// Whether this node is a replica that has the data of `primary` and receives its writes.
    pub fn is_in_sync_with(&self, primary: &Self) -> bool {
        let Some((own, its)) = self.info().zip(primary.info()) else {
            return false;
        };
        let lineages = own.lineage.as_ref().zip(its.lineage.as_ref());
        let is_same = lineages.is_none_or(|(own, its)| own.replid == its.replid);
        own.role == Role::Replica && own.primary_link_up && !own.sync_in_progress && !own.loading && is_same
    }
}

fn is_ghost(line: &NodeLine) -> bool {
    line.slots.is_empty() && line.failing != FailureFlag::No
}

impl RedisClusterSnapshot {
    /// Returns the node at an address. A dead node may share it with its successor, which comes first.
    pub fn node_at(&self, address: Address) -> Option<(&ClusterNodeId, &ObservedClusterNode)> {
        let there = self.nodes.iter().filter(|(_, node)| node.address == address);
        there.min_by_key(|(_, node)| !node.is_up())
    }

    /// Returns the members without an address that are dead and have no slots.
    pub fn ghosts(&self) -> impl Iterator<Item = &ClusterNodeId> {
        self.unaddressed.iter().filter(|(_, line)| is_ghost(line)).map(|(id, _)| id)
    }

    /// Returns the announced host names of other members that do not resolve.
    pub fn unresolved_names(&self) -> impl Iterator<Item = &str> {
        let needed = self.unaddressed.values().filter(|line| !is_ghost(line));
        needed.filter_map(|line| Some(line.name.as_ref()?.host.as_str()))
    }

    /// Returns the nodes that are up, with their replies.
    pub fn reachable_nodes(&self) -> impl Iterator<Item = (&ObservedClusterNode, &ClusterNodeReport)> {
        self.nodes.values().filter_map(|node| Some((node, node.report()?)))
    }

    /// Returns the slots that a reachable node claims, and that `view` attributes to another node or to none.
    pub fn misattributed_slots(&self, view: &ClusterView) -> Slots {
        let unknown: Vec<Slots> = self
            .reachable_nodes()
            .filter_map(|(_, owner)| Some(owner.view.own.slots.without(&view.line(&owner.view.id)?.slots)))
            .collect();
        Slots::union(&unknown)
    }

    pub fn primary(&self, shard: ShardNumber) -> Option<(&ClusterNodeId, &ObservedClusterNode)> {
        self.nodes.get_key_value(&self.shards.get(&shard)?.primary)
    }

    pub fn primaries(&self) -> impl Iterator<Item = (ShardNumber, &ClusterNodeId, &ObservedClusterNode)> {
        let shards = self.shards.iter();
        shards.filter_map(|(number, shard)| Some((*number, &shard.primary, self.nodes.get(&shard.primary)?)))
    }

    pub fn is_primary(&self, id: &ClusterNodeId) -> bool {
        let shard = self.nodes.get(id).and_then(|node| self.shards.get(&node.shard?));
        shard.is_some_and(|shard| shard.primary == *id)
    }

    pub fn replicas(&self, shard: ShardNumber) -> impl Iterator<Item = (&ClusterNodeId, &ObservedClusterNode)> {
        let ids = self.shards.get(&shard).into_iter().flat_map(|shard| &shard.replicas);
        ids.filter_map(|id| self.nodes.get_key_value(id))
    }

    /// The replicas of a shard that are in sync.
    pub fn in_sync_replicas(&self, shard: ShardNumber) -> impl Iterator<Item = (&ClusterNodeId, &ObservedClusterNode)> {
        let primary = self.primary(shard);
        self.replicas(shard).filter(move |(_, node)| primary.is_some_and(|(_, primary)| node.is_in_sync_with(primary)))
    }

    /// Whether more than half of the primaries remain after excluding those selected by `is_away`.
    pub fn has_majority_without(&self, is_away: impl Fn(ShardNumber, &ObservedClusterNode) -> bool) -> bool {
        let left = self.primaries().filter(|(shard, _, node)| !is_away(*shard, node));
        left.count() > self.shards.len() / 2
    }

    /// Whether the primaries not known to be down form a majority, and so can elect a new primary.
    pub fn has_majority(&self) -> bool {
        self.has_majority_without(|_, node| node.down_ms().is_some())
    }

    /// Returns a node that is neither up nor confirmed down. No repairs are made while there is
    /// one.
    pub fn unknown_node(&self) -> Option<&ObservedClusterNode> {
        self.nodes.values().find(|node| !node.is_up() && node.down_ms().is_none())
    }

    /// Whether all nodes are up and agree, every slot has exactly one owner that takes writes, and
    /// all replicas are in sync.
    pub fn is_healthy(&self) -> bool {
        let is_whole =
            |(number, shard): (&ShardNumber, &Shard)| self.in_sync_replicas(*number).count() == shard.replicas.len();
        let is_served = self.uncovered.is_empty() && self.disputed.is_empty() && self.disagreeing.is_empty();
        let takes_writes = self.reachable_nodes().all(|(_, its)| its.write_refusals.is_empty());
        is_served
            && takes_writes
            && self.nodes.values().all(ObservedClusterNode::is_up)
            && self.shards.iter().all(is_whole)
    }
}
