//! The inputs of the replicated state machine: log entries, commands and feature levels.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use cfgserver_model::access::{AclRule, UserName};
use cfgserver_model::pools::PoolName;
use cfgserver_model::{
    Address, ClockReading, ClusterId, Cutoff, Durability, DurabilityCheck, DurationMs, Epoch, FailoverAbortReason,
    FailoverKind, Fork, GroupId, GroupName, HostName, InitialDefaults, InstanceInfo, InstanceNotes, Lineage,
    LostWrites, Member, Node, NodeId, NoticedLines, OrderAuthority, ReadOverride, ReconfStep, RedisClusterName,
    RequestedBy, Revision, RunId, Setting, SplitCandidate, SwitchReason, Timestamp, is_default, settings,
};
use serde::{Deserialize, Serialize};

use super::redis_clusters::RedisClusterChange;
use crate::migration::NOTICED_LINES_LEVEL;
use crate::relocate::Relocation;
use crate::{
    CREDENTIALS_LEVEL, CredentialsUpdates, FleetChange, JoinedChange, PlannedWorkChange, RolloutUpdate, SharedSetting,
    UNTIL_UNDRAIN_LEVEL,
};

/// Clock skew between nodes that is still considered normal.
pub(crate) const CLOCK_SKEW_MS_MAX: DurationMs = 60_000;

/// One entry of the Raft log: a command, with its time and author.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub command: Command,
    /// Cluster time when the entry was proposed. The state's clock never goes backwards.
    pub at: Timestamp,
    /// The proposer's wall-clock time, if far behind `at` because some node's clock was once ahead.
    /// Older nodes drop this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date: Option<Timestamp>,
    /// Who requested the command. Older nodes drop this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: RequestedBy,
}

/// Omits the entry's content, because Raft prints entries in its log messages.
impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry at {}", self.at.0)
    }
}

impl Entry {
    /// Creates an entry without an author.
    pub fn new(command: Command, at: Timestamp) -> Self {
        Self { command, at, date: None, by: None }
    }

    /// Creates an entry that is proposed now. Records the wall-clock time too if cluster time is
    /// far ahead of it.
    pub fn proposed(command: Command, times: ClockReading, by: RequestedBy) -> Self {
        let is_ahead = times.log.0.saturating_sub(times.wall.0) > CLOCK_SKEW_MS_MAX;
        Self { command, at: times.log, date: is_ahead.then_some(times.wall), by }
    }
}

/// Highest feature level that this version supports. A command above the cluster's level is
/// rejected until every node has reported support for it, which allows rolling upgrades.
///
/// | level | adds |
/// |---|---|
/// | 1 | the commands of the first release |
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
/// | 6 | [`JoinedChange::Flush`] |
/// | 6 | one owner for each instance; migration options, losses and contested epochs of Redis Clusters |
/// | 6 | [`Member::ephemeral`], [`Switch::to_run_id`](cfgserver_model::Switch::to_run_id), [`LostWrites::run_id`](cfgserver_model::LostWrites::run_id), `accept-loss-after-milliseconds`; an operator's failover to the recorded primary |
/// | 7 | [`StateHeader::protected`](crate::StateHeader::protected) |
/// | 8 | [`Member::files`], [`FailoverKind::Exited`], [`Failover::gap_ms`](cfgserver_model::Failover::gap_ms) |
/// | 9 | `confirming-replicas`, [`Command::Durability`] |
/// | 10 | [`StateHeader::initial_defaults`](crate::StateHeader::initial_defaults), [`SharedSetting::ProtectLocal`], [`Switch::to_replid`](cfgserver_model::Switch::to_replid) |
/// | 11 | `busy-down-after-milliseconds`, `config-rewrite`, [`Command::Rewritten`], [`Command::Supervised`] |
/// | 12 | [`Member::missed`], [`Member::cutoff`], `partition-pause`, [`SharedSetting::Close`], [`SharedSetting::TrustLocal`], `migrate-atomically`, losses of slots |
/// | 12 | [`Command::SetCredentials`], [`Command::NoteInstances`], [`Command::NoticeLines`] |
/// | 12 | [`Drain::until_undrain`](cfgserver_model::Drain::until_undrain), [`SwitchReason`] |
pub const LEVEL: u32 = 12;
/// Feature level of the oldest release that may share a cluster with this one. The leader raises a lower level to this one
/// before it commits any other change.
///
/// Checks of lower levels in this crate are replay only. A new node applies the log from its start, and other rules would
/// silently give it another state than its peers have.
pub const BASE_LEVEL: u32 = 11;
/// Feature level from which a cluster is closed to clients without credentials: a new one at once, an older one by [`SharedSetting::Close`].
pub const CLOSING_LEVEL: u32 = 12;
/// Feature level from which nodes record what a member that is out of sync has missed, and what it may return with.
pub const CUTOFFS_LEVEL: u32 = 12;
/// Feature level from which nodes record the reason for each switch.
pub(crate) const REASONS_LEVEL: u32 = 12;
/// Feature level from which groups inherit the defaults that their cluster was bootstrapped with.
pub const INITIAL_DEFAULTS_LEVEL: u32 = 10;
/// Feature level from which nodes record the replication id that each promotion begins.
pub(super) const PROMOTED_IDS_LEVEL: u32 = 10;
/// Feature level from which nodes record the files of members.
pub(crate) const FILES_LEVEL: u32 = 8;
/// Feature level from which nodes record which members have no persistence, and the run id that a
/// switch promoted.
pub(crate) const EVIDENCE_LEVEL: u32 = 6;
/// Feature level from which nodes record where a switch diverged from the old primary's replication
/// history, and which writes were lost.
pub(crate) const FORKS_LEVEL: u32 = 4;
/// Feature level from which nodes record each group's former replication ids.
pub(super) const HISTORIES_LEVEL: u32 = 5;

/// An input of the replicated state machine.
///
/// A command that was planned from a group's state carries that group's version in `on`, and is
/// rejected with [`Rejection::Moved`](crate::Rejection::Moved) if the group has changed since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Does nothing, but still occupies a log index.
    Noop,
    /// `SENTINEL MONITOR`
    Monitor {
        name: GroupName,
        primary: Address,
        /// The host name that was given and that resolved to `primary`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        host: Option<HostName>,
        /// Number of Down votes required for a failover, at least 1.
        quorum: u32,
        /// Initial settings of the new group.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        settings: Vec<Setting>,
    },
    /// `SENTINEL REMOVE`
    Remove { name: GroupName },
    /// `SENTINEL SET`, applied atomically.
    Set {
        name: GroupName,
        /// The settings, applied in this order.
        settings: Vec<Setting>,
    },
    /// `SENTINEL CONFIG SET`
    Share {
        /// The cluster-wide settings, applied in this order.
        settings: Vec<SharedSetting>,
    },
    /// `SENTINEL RESET`, applied atomically.
    Reset {
        /// The groups to reset, each with the members to forget.
        groups: Vec<ResetGroup>,
    },
    /// Records members that the leader has discovered, and changes in the replicated info of known
    /// members.
    Learn {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        /// The new member records. Unknown addresses are added as members.
        members: BTreeMap<Address, ReplicatedMember>,
    },
    /// Records an outage for which no failover can be opened, and why each replica is ineligible.
    Outage {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        /// Number of Down votes.
        votes: u32,
        /// How long the primary has been unreachable from the leader.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        silent_ms: Option<DurationMs>,
        /// Per replica, why it may not be promoted. Empty if the failover is only delayed by the
        /// brake or by mode `observe`.
        replicas: BTreeMap<Address, IneligibleReason>,
    },
    /// The primary is Up again and no failover is open.
    OutageOver {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
    },
    /// First commit of a failover: records the outage, the failover and its candidate in one entry.
    OpenFailover {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        kind: FailoverKind,
        /// Number of Down votes; 0 for a switchover.
        votes: u32,
        /// How long the primary has been unreachable from the leader, if it is down.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        silent_ms: Option<DurationMs>,
        /// The replica to promote.
        candidate: Address,
        run_id: RunId,
        /// Differs from its default only for a group with `confirming-replicas`.
        #[serde(default, skip_serializing_if = "is_default")]
        check: DurabilityCheck,
        /// For how long the primary is known to have taken writes that the candidate lacks.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        gap_ms: Option<DurationMs>,
        /// The cutoffs that members get with the switch.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        cutoffs: BTreeMap<Address, Cutoff>,
        /// The reason, for the history. Older nodes drop this field.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        why: Option<Arc<SwitchReason>>,
    },
    /// Second commit of a failover: the candidate was observed as master, with the committed run
    /// id.
    CompletePromotion {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        epoch: Epoch,
        proof: SwitchProof,
    },
    /// First commit of a split: a coordinated failover that promotes two replicas, so that part of
    /// the group becomes a new group.
    OpenSplit {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        /// The replica that becomes the primary of the group.
        candidate: Address,
        run_id: RunId,
        /// The replica that becomes the primary of the new group.
        twin: SplitCandidate,
        /// The reason, for the history. Older nodes drop this field.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        why: Option<Arc<SwitchReason>>,
    },
    /// Second commit of a split: both candidates were observed as masters, with the committed run
    /// ids.
    CompleteSplit {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        epoch: Epoch,
        proof: SwitchProof,
        twin: SwitchProof,
    },
    /// Aborts a failover before its switch. Its epoch is not reused.
    AbortFailover {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        epoch: Epoch,
        fault: FailoverAbortReason,
    },
    /// Starts rolling back a coordinated failover. The old primary is restored before the abort, so
    /// that a leader crash in between cannot leave writes paused.
    UndoFailover {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        epoch: Epoch,
        fault: FailoverAbortReason,
    },
    /// Records the progress of repointing replicas to the new primary.
    Reconfigured {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        epoch: Epoch,
        /// The step that each replica has reached.
        steps: BTreeMap<Address, ReconfProgress>,
    },
    /// Closes a failover after its switch.
    EndFailover {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        epoch: Epoch,
        /// Whether `failover-timeout` expired before all replicas were reconfigured.
        timed_out: bool,
    },
    /// Adopts a switch made outside this cluster (in mode `observe`, or a manual promotion by an
    /// operator).
    Adopt {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        /// The instance that is master now.
        primary: Address,
        proof: SwitchProof,
        /// The reason, for the history. Older nodes drop this field.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        why: Option<Arc<SwitchReason>>,
    },
    /// Reports that a member was ordered to replicate from the primary, so that every node
    /// publishes the event.
    Repaired {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        member: Address,
        /// Whether the member was a stray master (`+convert-to-slave`) rather than a replica of the
        /// wrong primary (`+fix-slave-config`).
        was_primary: bool,
    },
    /// Sets a group's bridges: in each remote region, the replica that the others replicate from.
    Bridge {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        bridges: BTreeSet<Address>,
    },
    /// Assigns or clears the keepers that forward groups' writes to other regions.
    Keep { keepers: BTreeMap<GroupId, Option<Address>> },
    /// Records the writes that only one instance had when it was made a replica.
    LoseWrites { group: GroupId, lost: LostWrites },
    /// Sets the cluster's nodes to the Raft membership. Its voters are the electorate.
    Nodes { nodes: BTreeMap<NodeId, Node> },
    /// Bootstraps the cluster.
    Found {
        /// The cluster id. Only the first `Found` command takes effect.
        cluster: ClusterId,
        /// Highest feature level that the bootstrapping node supports.
        #[serde(default, skip_serializing_if = "is_default")]
        level: u32,
        /// Protects the cluster, also if it is bootstrapped already.
        #[serde(default, skip_serializing_if = "is_default")]
        protected: bool,
        /// Takes effect only with the cluster id.
        #[serde(default, skip_serializing_if = "is_default")]
        defaults: InitialDefaults,
    },
    /// `CFG MONITOR`: creates a group with its settings in one entry, so that it never exists
    /// without its mode. If the group already exists at this address, only differing settings are
    /// applied.
    Configure {
        name: GroupName,
        primary: Address,
        /// The host name that was given and that resolved to `primary`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        host: Option<HostName>,
        /// Number of Down votes required for a failover, at least 1.
        quorum: u32,
        /// The settings, applied in this order.
        settings: Vec<Setting>,
    },
    /// Records host names of a group's instances. Instances that are not members yet are added.
    Name {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        hosts: BTreeMap<Address, HostName>,
    },
    /// Atomically moves members to other addresses, or releases their addresses.
    Relocate { groups: Vec<Relocation> },
    /// Moves a member whose host name now resolves to an unused address. Replay only: leaders
    /// propose [`Self::Relocate`].
    Readdress {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        from: Address,
        to: Address,
    },
    /// Merges addresses that reach the same process into one member.
    CountOnce {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        /// The member's address from now on.
        address: Address,
        /// All other addresses of the process.
        others: BTreeSet<Address>,
    },
    /// Applies a fleet file atomically.
    ApplyFleet { change: Box<FleetChange> },
    /// Updates which replicas may serve reads, for all pools in which that has changed.
    SetReadable {
        /// Per pool, the replicas of each group.
        pools: BTreeMap<PoolName, BTreeMap<GroupName, BTreeSet<Address>>>,
    },
    /// `CFG READS`
    OverrideReads {
        name: GroupName,
        address: Address,
        /// The operator's override; `None` leaves the decision to the leader.
        reads: Option<ReadOverride>,
    },
    /// Starts, advances, pauses or ends planned work.
    Planned { change: PlannedWorkChange },
    /// Updates the observed topology of a Redis Cluster, or the work in progress on it.
    RedisCluster { name: RedisClusterName, change: RedisClusterChange },
    /// Records an operator's request about joined pools, or the keepers that run their relays.
    Joined(JoinedChange),
    /// Records the progress of the rollout of Redis settings.
    RollOut(RolloutUpdate),
    /// Raises the cluster's feature level, once every node supports it.
    Raise {
        /// The new level of the cluster.
        level: u32,
    },
    /// Changes whether the cluster sends orders to instances or only observes them.
    Stand {
        /// The value that this change was planned on.
        on: OrderAuthority,
        /// The new value.
        next: OrderAuthority,
    },
    /// Confirms that the recorded primary of a group restored from a backup was observed as
    /// primary.
    Prove {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
    },
    /// `ACL SETUSER`, applied atomically.
    SetUser {
        /// Name of the user, who is created if unknown.
        name: UserName,
        /// The ACL rules, applied in this order.
        rules: Vec<AclRule>,
    },
    /// `ACL DELUSER`
    DeleteUsers {
        /// The users to delete. Unknown names are ignored.
        names: Vec<UserName>,
    },
    /// Replaces the record of what protects a group's confirmed writes.
    Durability {
        group: GroupId,
        /// Group version that this was planned on.
        on: Revision,
        record: Box<Durability>,
    },
    /// Records how the last `CONFIG REWRITE` of a member's process has ended.
    Rewritten {
        group: GroupId,
        process: RunId,
        /// `None` if the file was saved.
        error: Option<Arc<str>>,
    },
    /// Records that `cfgserver run` starts the instances of a group.
    Supervised { group: GroupId },
    /// Changes the users and passwords that the nodes manage.
    SetCredentials { updates: CredentialsUpdates },
    /// Replaces the notes on the instances of some groups.
    NoteInstances { groups: BTreeMap<GroupId, InstanceNotes> },
    /// `CFG MIGRATION`: replaces the lines that must be settled before a group is managed.
    NoticeLines { name: GroupName, lines: NoticedLines },
}

impl Command {
    /// Returns the feature level that the cluster needs to accept this command.
    pub fn level(&self) -> u32 {
        let newest = match self {
            // These commands begin a cluster's log, and change the level itself.
            Self::Nodes { .. } | Self::Found { .. } | Self::Raise { .. } => return 1,
            Self::RedisCluster { change, .. } => Some(change.level()),
            Self::ApplyFleet { change } => Some(change.level()),
            Self::Planned { change: PlannedWorkChange::Drain(new) } if new.until_undrain => Some(UNTIL_UNDRAIN_LEVEL),
            Self::Planned { change: PlannedWorkChange::Merge { .. } } => Some(crate::MERGES_LEVEL),
            Self::Monitor { settings, .. } | Self::Set { settings, .. } | Self::Configure { settings, .. } => {
                settings.iter().map(settings::level).max()
            }
            Self::Share { settings } => settings.iter().map(SharedSetting::level).max(),
            Self::SetCredentials { .. } | Self::NoteInstances { .. } => Some(CREDENTIALS_LEVEL),
            Self::NoticeLines { .. } => Some(NOTICED_LINES_LEVEL),
            _ => None,
        };
        newest.unwrap_or_default().max(BASE_LEVEL)
    }
}

/// The committed reconfiguration step of a replica during a failover.
pub type ReconfProgress = ReconfStep;

/// Human-readable reason why a replica may not be promoted.
pub type IneligibleReason = Arc<str>;

/// The observed identity and replication history of an instance that has become a primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchProof {
    pub run_id: RunId,
    pub lineage: Option<Lineage>,
    /// Where the instance diverged from its predecessor's replication history. Older nodes drop
    /// this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<Fork>,
}

impl SwitchProof {
    pub fn of(info: &InstanceInfo) -> Self {
        Self { run_id: info.run_id.clone(), lineage: info.lineage.clone(), fork: Fork::of(info) }
    }
}

/// The effect of `SENTINEL RESET` on one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetGroup {
    pub group: GroupId,
    /// Group version that this was planned on.
    pub on: Revision,
    /// Unreachable members to remove. The primary is never removed.
    pub forget: BTreeSet<Address>,
}

/// The replicated record of a member.
pub type ReplicatedMember = Member;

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
