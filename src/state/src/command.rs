//! The inputs of the state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use cfgserver_model::access::{Rule, UserName};
use cfgserver_model::pools::PoolName;
use cfgserver_model::{
    Address, Age, By, ClusterId, Epoch, FailoverKind, Fault, Fork, GroupId, GroupName, HostName, InstanceInfo, Lineage,
    LostWrites, Member, Node, NodeId, ReadOverride, ReconfStep, RedisClusterName, Revision, RunId, Setting, Standing,
    Times, Timestamp, Twin, is_default, settings,
};
use serde::{Deserialize, Serialize};

use super::redis_clusters::{REDIS_CLUSTERS_LEVEL, RedisClusterChange};
use crate::fleet::REGIONS_LEVEL;
use crate::relocate::{NAMES_LEVEL, Relocation};
use crate::splits::SPLITS_LEVEL;
use crate::{FleetChange, JOINED_LEVEL, JoinedChange, PlannedWorkChange, RolloutNews, SharedSetting};

/// The clocks of the nodes may differ by so much.
pub(crate) const CLOCKS_DIFFER_MS: Age = 60_000;

/// One committed input: a command and the cluster's time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub command: Command,
    /// When it was proposed. The state never lets time go back.
    pub at: Timestamp,
    /// The same by the wall clock of the proposer, where that is far behind `at`: the clock of a node was ahead once. Nodes of earlier
    /// versions do not keep this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date: Option<Timestamp>,
    /// By whom it was asked for. Nodes of earlier versions do not keep this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: By,
}

/// Raft names entries in its logs; their content stays out of them.
impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry at {}", self.at.0)
    }
}

impl Entry {
    /// A command of no known author.
    pub fn new(command: Command, at: Timestamp) -> Self {
        Self {
            command,
            at,
            date: None,
            by: None,
        }
    }

    /// A command that is proposed now.
    pub fn proposed(command: Command, times: Times, by: By) -> Self {
        let is_ahead = times.log.0.saturating_sub(times.wall.0) > CLOCKS_DIFFER_MS;
        Self {
            command,
            at: times.log,
            date: is_ahead.then_some(times.wall),
            by,
        }
    }
}

/// The newest commands that this version understands. A command of a higher level than the cluster's is refused until
/// every node has reported that it understands it, so that nodes can be upgraded one at a time.
///
/// | level | since |
/// |---|---|
/// | 1 | the first release |
/// | 2 | [`Command::Raise`] |
/// | 3 | [`Command::SetUser`], [`Command::DeleteUsers`], [`Command::ApplyFleet`]; the settings `tls`, `tls-name` and `other-auth-pass` |
/// | 3 | [`Command::SetReadable`], [`Command::OverrideReads`] |
/// | 3 | [`Command::Planned`] |
/// | 3 | the [`History`](crate::History) |
/// | 3 | [`Command::RollOut`] |
/// | 4 | [`Command::CountOnce`], [`Command::Stand`], [`Command::Prove`] |
/// | 4 | [`Member::old`], [`Group::wish`](cfgserver_model::Group::wish), [`Command::LoseWrites`], [`Command::OpenSplit`] |
/// | 4 | [`Command::Bridge`], [`Command::Keep`] |
/// | 5 | [`Split::histories`](cfgserver_model::pools::Split::histories), [`MembersChange::TakeBack`](crate::MembersChange::TakeBack) |
/// | 5 | [`PoolConfig::clients`](cfgserver_model::pools::PoolConfig::clients) |
/// | 5 | [`Group::histories`](cfgserver_model::Group::histories); lost writes of two instances beside one switch; primaries in [`Group::given_up`](cfgserver_model::Group::given_up); [`Entry::date`] |
/// | 5 | [`PoolConfig::requests_per_second`](cfgserver_model::pools::PoolConfig::requests_per_second) |
/// | 5 | [`Command::RedisCluster`], [`Command::Joined`], [`PoolConfig::home`](cfgserver_model::pools::PoolConfig::home) |
/// | 6 | [`Command::Relocate`] |
/// | 6 | [`Member::ephemeral`], [`Switch::to_run_id`](cfgserver_model::Switch::to_run_id), [`LostWrites::run_id`](cfgserver_model::LostWrites::run_id), `accept-loss-after-milliseconds`; an operator's failover to the recorded primary |
pub const LEVEL: u32 = 6;
/// From this level on nodes keep which members persist nothing, and which process a switch promoted.
pub const EVIDENCE_LEVEL: u32 = 6;
/// From this level on nodes keep where a switch has left the history of the former primary, and what was lost.
pub const FORKS_LEVEL: u32 = 4;
/// From this level on nodes keep the former replication ids of each group.
pub(super) const HISTORIES_LEVEL: u32 = 5;
/// From this level on a process that answers at several addresses is one member.
pub const OTHER_ADDRESSES: u32 = 4;

/// An input of the replicated state machine.
///
/// Commands about a group that were planned from its state carry `on`, the version they were planned on,
/// and are refused with [`Rejection::Moved`](crate::Rejection::Moved) when the group has changed since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Does nothing (it still takes a place in the log).
    Noop,
    /// `SENTINEL MONITOR`
    Monitor {
        name: GroupName,
        primary: Address,
        /// The host name that was given, and resolved to the primary's address.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        host: Option<HostName>,
        /// Down votes that a failover asks for, at least 1.
        quorum: u32,
        /// Settings that a new group begins with.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        settings: Vec<Setting>,
    },
    /// `SENTINEL REMOVE`
    Remove { name: GroupName },
    /// `SENTINEL SET`, all or nothing.
    Set {
        name: GroupName,
        /// In the order given.
        settings: Vec<Setting>,
    },
    /// `SENTINEL CONFIG SET`
    Share {
        /// In the order given.
        settings: Vec<SharedSetting>,
    },
    /// `SENTINEL RESET`, all or nothing.
    Reset {
        /// The groups and what they forget.
        groups: Vec<ResetGroup>,
    },
    /// What the leader learnt of members: new ones, and changes of the facts that must survive.
    Learn {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        /// The new facts; members that are not known yet are added.
        members: BTreeMap<Address, MemberFacts>,
    },
    /// Enough votes, but no failover can be opened: the outage, and why no replica is good.
    Outage {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        /// Down votes.
        votes: u32,
        /// For how long the leader has had no sign of life of the primary.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        silent_ms: Option<Age>,
        /// Per replica, why it may not be promoted. Empty when the failover merely waits (brake, observe).
        replicas: BTreeMap<Address, ReplicaFault>,
    },
    /// The primary is Up again and no failover is open.
    OutageOver {
        group: GroupId,
        /// Version planned on.
        on: Revision,
    },
    /// Commit 1 of a failover: outage, failover and candidate in one entry.
    OpenFailover {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        kind: FailoverKind,
        /// Down votes; 0 for a planned one.
        votes: u32,
        /// For how long the leader has had no sign of life of the primary, if it is down.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        silent_ms: Option<Age>,
        /// The replica to promote.
        candidate: Address,
        run_id: RunId,
    },
    /// Commit 2: the candidate was seen as master with the committed run id.
    CompletePromotion {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        epoch: Epoch,
        proof: SwitchProof,
    },
    /// Commit 1 of a coordinated failover that promotes two replicas: a part of the group becomes one of its own.
    OpenSplit {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        /// The replica that becomes the primary of the group.
        candidate: Address,
        run_id: RunId,
        /// The replica that becomes the primary of the new group.
        twin: Twin,
    },
    /// Commit 2 of such a failover: both were seen as masters with the committed run ids.
    CompleteSplit {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        epoch: Epoch,
        proof: SwitchProof,
        twin: SwitchProof,
    },
    /// The failover is given up before its switch; its epoch is burnt.
    AbortFailover {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        epoch: Epoch,
        fault: Fault,
    },
    /// A coordinated failover is given up. What it did to the old primary is taken back before it is aborted, so that a
    /// leader that dies in between leaves nothing held back.
    UndoFailover {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        epoch: Epoch,
        fault: Fault,
    },
    /// How far replicas are on their way to the new primary.
    Reconfigured {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        epoch: Epoch,
        /// Steps that were reached.
        steps: BTreeMap<Address, Progress>,
    },
    /// The failover is over.
    EndFailover {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        epoch: Epoch,
        /// failover-timeout ran out with replicas still on their way.
        timed_out: bool,
    },
    /// A switch that someone else made is adopted (mode `observe`, or an operator's own promotion).
    Adopt {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        /// The instance that is master now.
        primary: Address,
        proof: SwitchProof,
    },
    /// A repair was ordered: every node publishes that.
    Repaired {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        member: Address,
        /// It was a stray master (`+convert-to-slave`), not a replica of the wrong primary (`+fix-slave-config`).
        was_primary: bool,
    },
    /// The replicas that others copy, each in a region without the primary.
    Bridge {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        bridges: BTreeSet<Address>,
    },
    /// The keepers that pass the writes of groups on to other regions.
    Keep {
        keepers: BTreeMap<GroupId, Option<Address>>,
    },
    /// What an instance had alone when it was made a replica.
    LoseWrites { group: GroupId, lost: LostWrites },
    /// The nodes of the cluster as the Raft membership has them; the voters are the electorate.
    Nodes { nodes: BTreeMap<NodeId, Node> },
    /// The cluster is formed.
    Found {
        /// Its id. Later ones are ignored.
        cluster: ClusterId,
        /// The newest commands that its founder understands.
        #[serde(default, skip_serializing_if = "is_default")]
        level: u32,
    },
    /// `CFG MONITOR`: a group with its settings in one entry, so that it is never there without its mode. A group that
    /// is at this address already gets the settings that differ.
    Configure {
        name: GroupName,
        primary: Address,
        /// The host name that was given, and resolved to the primary's address.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        host: Option<HostName>,
        /// Down votes that a failover asks for, at least 1.
        quorum: u32,
        /// In the order given.
        settings: Vec<Setting>,
    },
    /// Instances of the group are known by host names; those that are not members yet become members.
    Name {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        hosts: BTreeMap<Address, HostName>,
    },
    /// Members get other addresses, or lose theirs, all or nothing.
    Relocate { groups: Vec<Relocation> },
    /// A member that has a host name is found at a free address. Proposed only until the cluster understands [`Self::Relocate`].
    Readdress {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        from: Address,
        to: Address,
    },
    /// One process answers at all of these addresses: it is one member.
    CountOnce {
        group: GroupId,
        /// Version planned on.
        on: Revision,
        /// The address of the member from now on.
        address: Address,
        /// All others.
        others: BTreeSet<Address>,
    },
    /// `apply` of a fleet file, all or nothing.
    ApplyFleet { change: Box<FleetChange> },
    /// Which replicas may serve reads, where that has changed: of all pools at once.
    SetReadable {
        /// Per pool, the replicas of each group.
        pools: BTreeMap<PoolName, BTreeMap<GroupName, BTreeSet<Address>>>,
    },
    /// `CFG READS`
    OverrideReads {
        name: GroupName,
        address: Address,
        /// What holds from now on; `None`: what the leader finds.
        reads: Option<ReadOverride>,
    },
    /// Planned work begins, goes on, waits or ends.
    Planned { change: PlannedWorkChange },
    /// What the leader has seen of a Redis Cluster, or its work.
    RedisCluster {
        name: RedisClusterName,
        change: RedisClusterChange,
    },
    /// An order about joined pools, or the keepers that run their relays.
    Joined(JoinedChange),
    /// How far the roll-out of Redis settings is.
    RollOut(RolloutNews),
    /// Every node understands the commands up to this level.
    Raise {
        /// The new level of the cluster.
        level: u32,
    },
    /// Whether the cluster gives orders from now on.
    Stand {
        /// What held when this was planned.
        on: Standing,
        /// What holds from now on.
        next: Standing,
    },
    /// The primary of a group from a backup was seen as such.
    Prove {
        group: GroupId,
        /// Version planned on.
        on: Revision,
    },
    /// `ACL SETUSER`, all or nothing.
    SetUser {
        /// Name of the user; a new one is made.
        name: UserName,
        /// In the order given.
        rules: Vec<Rule>,
    },
    /// `ACL DELUSER`
    DeleteUsers {
        /// Their names; unknown ones are ignored.
        names: Vec<UserName>,
    },
}

impl Command {
    /// The level that the cluster must have for this.
    pub fn level(&self) -> u32 {
        match self {
            // Proposed only when every node understands it.
            Self::Raise { .. } => 1,
            Self::SetUser { .. }
            | Self::DeleteUsers { .. }
            | Self::SetReadable { .. }
            | Self::OverrideReads { .. }
            | Self::RollOut(_) => 3,
            Self::CountOnce { .. } | Self::Stand { .. } | Self::Prove { .. } => OTHER_ADDRESSES,
            Self::LoseWrites { .. } => FORKS_LEVEL,
            Self::Bridge { .. } | Self::Keep { .. } => REGIONS_LEVEL,
            Self::OpenSplit { .. } | Self::CompleteSplit { .. } => SPLITS_LEVEL,
            Self::RedisCluster { .. } => REDIS_CLUSTERS_LEVEL,
            Self::Joined(_) => JOINED_LEVEL,
            Self::Relocate { .. } => NAMES_LEVEL,
            Self::ApplyFleet { change } => change.level(),
            Self::Planned { change } => change.level(),
            Self::Monitor { settings, .. } | Self::Set { settings, .. } | Self::Configure { settings, .. } => {
                let levels = settings.iter().map(settings::level);
                levels.max().unwrap_or(1)
            }
            Self::Noop
            | Self::Remove { .. }
            | Self::Share { .. }
            | Self::Reset { .. }
            | Self::Learn { .. }
            | Self::Outage { .. }
            | Self::OutageOver { .. }
            | Self::OpenFailover { .. }
            | Self::CompletePromotion { .. }
            | Self::AbortFailover { .. }
            | Self::UndoFailover { .. }
            | Self::Reconfigured { .. }
            | Self::EndFailover { .. }
            | Self::Adopt { .. }
            | Self::Repaired { .. }
            | Self::Nodes { .. }
            | Self::Found { .. }
            | Self::Name { .. }
            | Self::Readdress { .. } => 1,
        }
    }
}

/// How far a replica is, with the step as committed.
pub type Progress = ReconfStep;

/// Why a replica may not be promoted: text for people.
pub type ReplicaFault = Arc<str>;

/// What was seen of an instance that became a primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchProof {
    pub run_id: RunId,
    pub lineage: Option<Lineage>,
    /// Where it has left the history of its predecessor. Nodes of earlier versions do not keep this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<Fork>,
}

impl SwitchProof {
    pub fn of(facts: &InstanceInfo) -> Self {
        Self {
            run_id: facts.run_id.clone(),
            lineage: facts.lineage.clone(),
            fork: Fork::of(facts),
        }
    }
}

/// What RESET does to one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetGroup {
    pub group: GroupId,
    /// Version planned on.
    pub on: Revision,
    /// Members that could not be reached: forgotten. The primary never is.
    pub forget: BTreeSet<Address>,
}

/// The facts of a member that are replicated.
pub type MemberFacts = Member;

#[cfg(test)]
mod tests {
    use cfgserver_model::settings::TABLE;

    use super::LEVEL;

    #[test]
    fn no_setting_needs_a_higher_level_than_this_version_has() {
        for row in TABLE {
            assert!(row.level <= LEVEL, "{row:?}");
        }
    }
}
