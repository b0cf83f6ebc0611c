//! A Redis Cluster as one node of cfgserver sees it, from the answers of all its nodes. Volatile and local, never in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Address, Age, ClusterNodeId, InstanceInfo, Instant, NodeAnswers, NotableSlots, Role, ShardNumber, Slots};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterPicture {
    pub at: Instant,
    pub nodes: BTreeMap<ClusterNodeId, PictureNode>,
    pub shards: BTreeMap<ShardNumber, Shard>,
    /// No node has these slots.
    pub uncovered: Slots,
    /// Several nodes that answer claim these slots.
    pub disputed: Slots,
    /// A primary imports these slots or gives them away.
    pub open: Slots,
    /// Nodes that lack a node, or name another owner of a slot than the owner does.
    pub disagreeing: BTreeSet<ClusterNodeId>,
    /// For how long there have been such nodes.
    pub disagree_ms: Age,
    /// For how long the first of these slots has been open.
    pub open_ms: Age,
    /// How long ago another program was last seen moving slots.
    pub others_migrated_ms: Option<Age>,
    /// The largest and the hottest slot of each primary.
    pub notable: BTreeMap<ClusterNodeId, NotableSlots>,
    /// What answers at the addresses of spares and of retired nodes, or why nothing does.
    pub outside: BTreeMap<Address, Result<Arc<NodeAnswers>, Arc<str>>>,
    /// Spares that cannot get the logins of the primaries, each with the reason.
    pub unadmitted: BTreeMap<Address, String>,
    /// The longest `cluster-node-timeout` of its nodes.
    pub node_timeout_ms: Age,
    /// What the next step waits for. Only the leader knows that.
    pub waits: Vec<String>,
    /// For how long no step was taken while something waits.
    pub waits_ms: Age,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PictureNode {
    pub address: Address,
    pub presence: Presence,
    pub shard: Option<ShardNumber>,
    /// Its slots: by its own word if it answers, else by that of the others.
    pub slots: Slots,
    /// Its last answers, also while it is silent.
    pub last: Option<Arc<NodeAnswers>>,
    /// It was seen in its present role, and with the present primary of its shard, for so long.
    pub role_ms: Age,
    /// Another node takes it for failed.
    pub is_suspected: bool,
}

/// Whether a node answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    Up,
    /// It has not answered for so long, and the other nodes have not given it up.
    Silent(Age),
    /// It has not answered for so long, and the other nodes agree.
    Down(Age),
    /// It replies, but refuses the questions or answers what cannot be read.
    Unknown(Arc<str>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    pub primary: ClusterNodeId,
    /// Its other nodes, also those that are down.
    pub replicas: Vec<ClusterNodeId>,
}

impl PictureNode {
    /// Its answers, while it gives any.
    pub fn answers(&self) -> Option<&NodeAnswers> {
        self.last.as_deref().filter(|_| self.is_up())
    }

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

    /// For how long it has not answered.
    pub fn missing_ms(&self) -> Option<Age> {
        match self.presence {
            Presence::Silent(ms) | Presence::Down(ms) => Some(ms),
            Presence::Up | Presence::Unknown(_) => None,
        }
    }

    /// Whether it has the data of `primary`, and gets what is written there.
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

    /// The nodes that answer, with their answers.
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

    /// Whether more than half of the primaries are left without those that `is_away` selects.
    pub fn has_majority_without(&self, is_away: impl Fn(ShardNumber, &PictureNode) -> bool) -> bool {
        let left = self.primaries().filter(|(shard, _, node)| !is_away(*shard, node));
        left.count() > self.shards.len() / 2
    }

    /// Whether the primaries that are not known to be down can elect another one.
    pub fn has_majority(&self) -> bool {
        self.has_majority_without(|_, node| node.down_ms().is_some())
    }

    /// A node of which it is not known whether it works. Nothing is repaired then.
    pub fn unknown_node(&self) -> Option<&PictureNode> {
        self.nodes
            .values()
            .find(|node| !node.is_up() && node.down_ms().is_none())
    }

    /// Whether all nodes answer and agree, and all replicas are in sync.
    pub fn is_calm(&self) -> bool {
        let is_whole = |(number, shard): (&ShardNumber, &Shard)| self.copies(*number).count() == shard.replicas.len();
        let is_served = self.uncovered.is_empty() && self.disputed.is_empty() && self.disagreeing.is_empty();
        is_served && self.nodes.values().all(PictureNode::is_up) && self.shards.iter().all(is_whole)
    }
}
