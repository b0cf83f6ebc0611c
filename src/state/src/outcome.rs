//! The outputs of the state machine: the result of a command, its events, and the records that it changed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::access::UserName;
use cfgserver_model::pools::PoolName;
use cfgserver_model::{Address, Event, GroupId, GroupName, RedisCluster, RedisClusterName, Revision};
use serde::{Deserialize, Serialize};

/// The result of applying one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyOutput {
    /// The result for the proposer.
    pub outcome: CommandOutcome,
    /// The events for subscribers, in order.
    pub events: Vec<Event>,
    /// The records that must be persisted.
    pub touched: DirtyRecords,
}

/// The result of a command, returned to its proposer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandOutcome {
    /// The command was applied, or was already in effect.
    Done {
        /// The state's revision after the command.
        revision: Revision,
    },
    /// Number of groups reset by `SENTINEL RESET`, or of users deleted by `ACL DELUSER`.
    Count(u64),
    /// Refused; nothing changed.
    Rejected(Rejection),
}

/// The reason why a command was rejected. The state is unchanged.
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
    /// An instance of a new group is joining another group, or is recorded as having left it.
    #[error(
        "an instance is joining or has left group '{0}': see cfgserver maintenance, or release it with cfgserver replica forget HOST:PORT"
    )]
    Outsider(GroupName),
    /// An instance of a new group is a node of a Redis Cluster.
    #[error("{0} {why}", why = RedisCluster::NO_GROUP)]
    ClusterNode(Address),
    /// The group or other record has changed since the command was planned.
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
    /// A setting cannot work together with another one, or with this request; the text is for the client.
    #[error("{0}")]
    Conflict(Arc<str>),
}

/// The keys of the records that were changed and must be persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirtyRecords {
    pub groups: BTreeSet<GroupId>,
    pub users: BTreeSet<UserName>,
    pub pools: BTreeSet<PoolName>,
    /// Groups whose record of the last `apply` changed.
    pub applied: BTreeSet<GroupId>,
    /// Hosts whose drain was written or removed.
    pub drains: BTreeSet<IpAddr>,
    /// Groups whose record of joining and leaving instances changed.
    pub memberships: BTreeSet<GroupId>,
    pub redis_clusters: BTreeSet<RedisClusterName>,
    /// Records of the history that were written or removed.
    pub history: BTreeSet<Revision>,
    pub rollout: bool,
}

impl DirtyRecords {
    /// Adds the records changed by a later entry.
    pub fn merge(&mut self, later: Self) {
        // Destructure exhaustively, so that a new kind of record does not compile until it is merged.
        let Self { groups, users, pools, applied, drains, memberships, redis_clusters, history, rollout } = later;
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
