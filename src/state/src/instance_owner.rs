//! The one owner of an instance in the whole fleet: a group, a Redis Cluster that has it as a node,
//! or one that has it as a spare.
//!
//! Several records may name an address. The strongest claim wins, so that there is one owner also
//! in data that earlier versions wrote. Two Redis Clusters that meet the same spare merge, and
//! delete each other's keys.

use std::fmt;

use cfgserver_model::{Address, ClusterNodeId, GroupName, RedisCluster, RedisClusterName};

use crate::State;

/// The owner of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceOwner<'a> {
    /// The instance is a member of the group, or is joining it.
    Group(&'a GroupName),
    RedisCluster(&'a RedisClusterName, ClusterClaim),
}

/// A Redis Cluster's claim to an instance, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterClaim {
    /// The instance is at the address of a former or dead node.
    FormerNode,
    /// The fleet file lists the instance as a spare.
    ListedSpare,
    /// The instance is a node, or is committed to become one.
    Node,
}

impl ClusterClaim {
    /// Returns the claim of `cluster` to the instance with this address and node id.
    fn of(cluster: &RedisCluster, address: Address, id: &ClusterNodeId) -> Option<Self> {
        let mut claimed = cluster.work.claimed_spares();
        let is_node = cluster.nodes.contains_key(id) || cluster.work.is_retired(id);
        if is_node || claimed.any(|claim| claim.0 == id || claim.1 == address) {
            Some(Self::Node)
        } else if cluster.config.spares.contains(&address) {
            Some(Self::ListedSpare)
        } else {
            (cluster.work.freed.contains(&address) || cluster.node_at(address).is_some()).then_some(Self::FormerNode)
        }
    }
}

impl State {
    /// Returns the group that has an instance as a member, or that it is joining.
    pub fn owning_group(&self, address: Address) -> Option<&GroupName> {
        let joins = self.joining_or_left_group(address).filter(|id| {
            let membership = self.membership(*id);
            membership.is_some_and(|membership| membership.joining.contains_key(&address))
        });
        let group = self.group_at(address).or_else(|| self.group(joins?));
        group.map(|group| &group.name)
    }

    /// Returns the owner of an instance, unless that is `cluster` or nobody. `cluster` stands in for
    /// the record of its name. Between equal claims, the latest `apply` wins.
    pub fn other_owner(
        &self,
        cluster: &RedisCluster,
        address: Address,
        id: &ClusterNodeId,
    ) -> Option<InstanceOwner<'_>> {
        if let Some(group) = self.owning_group(address) {
            return Some(InstanceOwner::Group(group));
        }
        let rank = |one: &RedisCluster| Some((ClusterClaim::of(one, address, id)?, one.changed, one.name.clone()));
        let others = self.redis_clusters().filter(|other| other.name != cluster.name);
        let (strongest, other) =
            others.filter_map(|other| Some((rank(other)?, other))).max_by(|one, other| one.0.cmp(&other.0))?;
        let claim = strongest.0;
        (claim == ClusterClaim::Node || Some(strongest) > rank(cluster))
            .then_some(InstanceOwner::RedisCluster(&other.name, claim))
    }
}

/// Formats the owner as a predicate of the instance.
impl fmt::Display for InstanceOwner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Group(name) => write!(f, "belongs to group {name}"),
            Self::RedisCluster(name, ClusterClaim::Node) => write!(f, "belongs to the Redis Cluster {name}"),
            Self::RedisCluster(name, _) => write!(f, "is a spare of the Redis Cluster {name}"),
        }
    }
}
