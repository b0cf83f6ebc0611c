//! The outputs of the state machine: the result of a command, its events, and the records that it changed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::access::UserName;
use cfgserver_model::pools::PoolName;
use cfgserver_model::{Address, Event, GroupId, GroupName, RedisCluster, RedisClusterName, Revision};
use serde::{Deserialize, Serialize};

/// What `apply` did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The result for the proposer.
    pub outcome: Outcome,
    /// The events for subscribers, in order.
    pub events: Vec<Event>,
    /// What must be written.
    pub touched: Touched,
}

/// The result of a command, for its proposer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Done, or already so.
    Done {
        /// Revision of the state after it.
        revision: Revision,
    },
    /// RESET: how many groups. DELUSER: how many users.
    Count(u64),
    /// Refused; nothing changed.
    Rejected(Rejection),
}

/// Why a command was refused. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Rejection {
    /// No group of that name or id.
    #[error("no such group")]
    NoSuchGroup,
    /// MONITOR of a known name with other arguments.
    #[error("duplicate group name")]
    DuplicateName,
    /// MONITOR of an address that another group has.
    #[error("address already belongs to group '{0}'")]
    AddressTaken(GroupName),
    /// An instance of a new group joins another one by plan, or has left it.
    #[error(
        "an instance joins or has left group '{0}' by plan: CFG CHANGES shows it, CFG REPLICA FORGET gives it free"
    )]
    Outsider(GroupName),
    /// An instance of a new group is a node of a Redis Cluster.
    #[error("{0} {why}", why = RedisCluster::NO_GROUP)]
    ClusterNode(Address),
    /// The group changed since the command was planned.
    #[error("the group moved on")]
    Moved,
    #[error("failover already in progress")]
    InProgress,
    /// No failover of that epoch is at that stage.
    #[error("no such failover")]
    NoSuchFailover,
    /// REMOVE of a group that a pool uses.
    #[error("pool '{0}' uses the group")]
    InPool(PoolName),
    /// A value out of its range.
    #[error("invalid value")]
    Invalid,
    /// The candidate is not a synced, unquarantined replica with that run id.
    #[error("not a candidate")]
    NotACandidate,
    /// A user cannot be changed like this; the text is for the client.
    #[error("{0}")]
    User(Arc<str>),
    /// A rule of the state would have been broken; the change was undone.
    #[error("broken invariant: {0}")]
    Broken(Arc<str>),
}

/// Which records changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Touched {
    pub groups: BTreeSet<GroupId>,
    pub users: BTreeSet<UserName>,
    pub pools: BTreeSet<PoolName>,
    /// Groups of which `apply` set something.
    pub applied: BTreeSet<GroupId>,
    /// Hosts whose drain was written or removed.
    pub drains: BTreeSet<IpAddr>,
    /// Groups whose instances join or leave by plan.
    pub memberships: BTreeSet<GroupId>,
    pub redis_clusters: BTreeSet<RedisClusterName>,
    /// Records of the history that were written or removed.
    pub history: BTreeSet<Revision>,
    pub rollout: bool,
}

impl Touched {
    /// Adds what a later entry changed.
    pub fn merge(&mut self, later: Self) {
        // Taken apart: a new kind of record does not compile until it is merged.
        let Self {
            groups,
            users,
            pools,
            applied,
            drains,
            memberships,
            redis_clusters,
            history,
            rollout,
        } = later;
        self.groups.extend(groups);
        self.users.extend(users);
        self.pools.extend(pools);
        self.applied.extend(applied);
        self.drains.extend(drains);
        self.memberships.extend(memberships);
        self.redis_clusters.extend(redis_clusters);
        self.history.extend(history);
        self.rollout |= rollout;
    }
}
