//! A group: a primary, its replicas, their settings, and the failover in progress.

pub(crate) mod absence;
pub(crate) mod auto_failover;
pub(crate) mod chain;
pub(crate) mod config;
pub(crate) mod desired_primary;
pub(crate) mod durability;
pub(crate) mod initial_defaults;
pub(crate) mod instance_notes;
pub(crate) mod members;
pub(crate) mod membership;
pub(crate) mod noticed_line;
pub(crate) mod quarantine;
pub(crate) mod reads;
pub(crate) mod region;
pub(crate) mod setting_overrides;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Address, AnnounceMode, Cutoff, DesiredPrimary, Durability, DurabilityCheck, DurationMs, Endpoint, Epoch,
    GroupConfig, GroupId, GroupMembers, GroupName, GroupOverrides, HostName, InstanceFiles, InstanceInfo,
    InstanceNotes, InstanceSetups, Lineage, LostWrites, NamedReplica, NoticedLines, Quarantine, QuarantineKind,
    ReadOverride, ReplicaLine, ReplicationPosition, RequestedBy, Revision, Role, RunId, Switch, SwitchReason,
    Timestamp, VoteKey, is_default,
};

/// The replicated state of one monitored primary and its replicas (a Sentinel "master").
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Id of the group, never reused.
    pub id: GroupId,
    /// The name by which clients look up the group.
    pub name: GroupName,
    /// Arguments of the first MONITOR: a MONITOR that repeats them is answered with OK.
    pub monitored: OriginalMonitorArgs,
    /// Effective settings, including inherited ones.
    pub config: GroupConfig,
    /// Which settings the group overrides, and the desired Redis configuration of its instances.
    #[serde(default, skip_serializing_if = "GroupOverrides::is_unknown")]
    pub own: GroupOverrides,
    /// The current primary: the address that clients get.
    pub primary: Address,
    /// Every instance of the group by address, the primary included.
    pub members: GroupMembers,
    /// Host names of members. A member moves when its name resolves to another address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<Address, HostName>,
    /// Alias addresses at which a member's process also answers, each mapped to that member's
    /// canonical address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_addresses: BTreeMap<Address, Address>,
    /// Epoch of the most recently started failover. Each new failover takes the next number, even
    /// after an abort.
    pub epoch: Epoch,
    /// Epoch of the last completed switch.
    pub config_epoch: Epoch,
    /// The failover in progress, if any.
    pub failover: Option<Failover>,
    /// Set while enough nodes agree that the primary is down (Sentinel's ODOWN).
    pub outage: Option<Outage>,
    /// The recent switches, oldest first, at most [`Group::SWITCHES_MAX`].
    pub switches: Vec<Switch>,
    /// Former replication ids of the primary, oldest first: a snapshot may be from any of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub histories: Vec<Arc<str>>,
    /// Why the last attempt ended without a switch; cleared by the next switch.
    pub abort: Option<AbortedFailover>,
    /// For each remote region, the replica from which the others in that region replicate, so that
    /// data crosses the inter-region link only once.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub bridges: BTreeSet<Address>,
    /// The keeper that forwards the primary's writes to other regions. If `None`, replicas there
    /// replicate from the primary directly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeper: Option<Address>,
    /// Candidates of aborted failovers, and primaries that had stepped down for one, with the time
    /// of the abort. A delayed command to promote them may still take effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub given_up: BTreeMap<Address, Timestamp>,
    /// The writes lost by the last switch, known once its former primary is reachable again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<Arc<LostWrites>>,
    /// The desired placement of the primary, if it should move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wish: Option<Arc<DesiredPrimary>>,
    /// The group was restored from a backup and its primary has not been observed since. Lookups do
    /// not return that primary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unproven: bool,
    /// Which instances may have confirmed writes, with `confirming-replicas`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durability: Option<Arc<Durability>>,
    /// The processes that could not save their role with `CONFIG REWRITE`, each with its error. See [`Group::unsaved_members`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failed_rewrites: BTreeMap<RunId, Arc<str>>,
    /// `cfgserver run` has started an instance. See [`Group::is_under_run`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_supervised: bool,
    /// A merge is taking the primary out of service. Until that ends, the planner leaves the group alone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_closing: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub notes: Arc<InstanceNotes>,
    /// The lines of its Sentinels' configuration that must be settled before mode `manage`, which clears them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub noticed_lines: NoticedLines,
    /// The revision of the group's last change.
    pub version: Revision,
    /// The revision at which the group was created.
    pub created: Revision,
}

/// The arguments of the `SENTINEL MONITOR` command that created the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalMonitorArgs {
    /// Address as given, or what the host name resolved to then.
    pub address: Address,
    /// Host name as given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
    /// Quorum as given.
    pub quorum: u32,
}

/// Whether cfgserver manages a group or only observes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupMode {
    /// Fails over and repairs.
    #[default]
    Manage,
    /// Sends no orders; adopts switches made by other tools.
    Observe,
}

/// How to treat an instance with an unknown run id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IdentityPolicy {
    /// Accept it: a restarted process stays a member.
    #[default]
    Open,
    /// Quarantine it until an operator sets `identity open`.
    Strict,
}

/// The replicated record of one instance of a group. Holds what a new leader needs to know about
/// it, even after a power failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// Run id of the most recently observed process.
    pub run_id: Option<RunId>,
    /// The most recently recorded replication ids.
    pub lineage: Option<Lineage>,
    /// The instance was in sync with the data of this group, and its data still descends from that.
    pub synced: bool,
    /// The instance had keys when it was last observed.
    pub non_empty: bool,
    /// Why the instance is quarantined: it is reported, and gets no orders.
    pub quarantine: Option<Quarantine>,
    /// The last reported priority. A master does not report one, and 0 must hold also for a replica that was made a
    /// master.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u32>,
    /// The instance was empty when the group was created from its instances, and has not been in
    /// sync yet. It is made a replica immediately, but only while it is still empty: any data that
    /// it holds was never the group's.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub joining: bool,
    /// An operator's override of whether the instance serves reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reads: Option<ReadOverride>,
    /// Why the instance's data is stale; cleared once it is in sync again. Set on a primary while
    /// another member may have newer data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<StaleReason>,
    /// The instance was promoted in another region, and not by this cluster. Writes that it has
    /// accepted since exist nowhere else.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub promoted: bool,
    /// The instance has neither AOF nor RDB save points, so its data is lost when its process
    /// exits.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ephemeral: bool,
    /// The paths of the last process that was known to be the group's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<Arc<InstanceFiles>>,
    /// A write that the primary took while this member was out of sync, and that another member has on its disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<Arc<ReplicationPosition>>,
    /// What the group kept when it went on without this member; cleared once the member is in sync again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cutoff: Option<Cutoff>,
}

/// Why a replica's data is older than its group's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StaleReason {
    /// The process restarted and loaded a dataset of unknown age from disk.
    Restarted,
    /// The instance has received no writes since this time, because it was partitioned or detached,
    /// or is a former primary.
    Since(Timestamp),
}

impl Member {
    /// Whether the run id in `info` differs from the recorded one.
    pub fn was_restarted(&self, info: &InstanceInfo) -> bool {
        self.run_id.as_ref().is_some_and(|known| *known != info.run_id)
    }

    /// Returns this record for the process in `info`, whose data is accepted as the group's.
    #[must_use]
    pub fn with_accepted_data(&self, info: &InstanceInfo, old: Option<StaleReason>) -> Self {
        Self {
            run_id: Some(info.run_id.clone()),
            lineage: info.lineage.clone(),
            synced: true,
            non_empty: info.keys > 0,
            old,
            ..self.clone()
        }
    }

    /// Whether the instance is quarantined because it has returned with more than its group has.
    pub fn is_held(&self) -> bool {
        self.quarantine.as_ref().is_some_and(|why| why.kind == QuarantineKind::MoreData)
    }

    /// Whether the instance is recorded as in sync with the group and not stale.
    pub fn has_current_data(&self) -> bool {
        self.synced && self.old.is_none()
    }
}

/// The replicated record that enough nodes see a primary as down (Sentinel's ODOWN).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// When the quorum was reached.
    pub since: Timestamp,
    /// Down votes at that moment.
    pub votes: u32,
    /// How long the primary had been unreachable from the leader at that moment, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<DurationMs>,
}

/// A failover in progress: one candidate, one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    pub epoch: Epoch,
    pub kind: FailoverKind,
    /// The replica to promote. Never changes for a given group and epoch.
    pub candidate: Address,
    /// The run id of the candidate when it was committed. Another process at that address is not the candidate.
    pub candidate_run_id: RunId,
    pub old_primary: Address,
    /// Run id of the old primary, if known.
    pub old_run_id: Option<RunId>,
    pub opened_at: Timestamp,
    /// The current stage.
    pub stage: FailoverStage,
    /// The operator who requested the failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: RequestedBy,
    /// The reason, which the history gets when the failover ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<Arc<SwitchReason>>,
    /// A second replica to promote, when a coordinated failover splits one group into two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub twin: Option<SplitCandidate>,
    /// What must hold for confirmed writes, if the group has `confirming-replicas`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub check: DurabilityCheck,
    /// For how long the old primary is known to have taken writes that the candidate lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap_ms: Option<DurationMs>,
    /// The cutoffs that members get with the switch.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cutoffs: BTreeMap<Address, Cutoff>,
}

/// The second replica promoted by a failover that splits a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitCandidate {
    pub address: Address,
    pub run_id: RunId,
}

/// The trigger of a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FailoverKind {
    /// The primary was down.
    Automatic,
    /// `SENTINEL FAILOVER`.
    Operator,
    /// The primary came back without its data.
    Emptied,
    /// `SENTINEL FAILOVER` with COORDINATED: no acknowledged write is lost, or nothing changes.
    Coordinated,
    /// `cfgserver run` reported that the primary's process has ended, and a replica has more than its files.
    Exited,
}

impl FailoverKind {
    /// Whether the failover was requested, by an operator or by `cfgserver run`, rather than decided from the nodes' observations.
    pub fn is_requested(self) -> bool {
        self.is_planned() || self == Self::Exited
    }

    /// Whether an operator started the failover.
    pub fn is_planned(self) -> bool {
        matches!(self, Self::Operator | Self::Coordinated)
    }
}

/// The stage of a failover. Committed to the Raft log, so that a new leader can resume from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FailoverStage {
    /// The candidate is committed; the order to promote may have been sent.
    Promote,
    /// A coordinated failover was aborted: the old primary gets its role back and accepts writes
    /// again, then the failover ends.
    Undo { fault: FailoverAbortReason },
    /// The switch is committed; the other instances are made replicas of the new primary.
    Reconfigure {
        /// Every remaining replica, the old primary included.
        steps: BTreeMap<Address, ReconfStep>,
    },
}

/// Progress of repointing one replica at the new primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReconfStep {
    /// Nothing sent yet.
    Waiting,
    /// SLAVEOF sent (`reconf_sent`).
    Sent,
    /// The replica reports the new primary (`reconf_inprog`).
    InProgress,
    /// Its link to the new primary is up (`reconf_done`).
    Done,
    /// Abandoned for this failover; a later repair reconfigures the replica.
    GivenUp,
}

/// A failover attempt that ended without a switch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedFailover {
    /// Epoch of the attempt; the epoch of the group if no failover was opened.
    pub epoch: Epoch,
    pub at: Timestamp,
    pub fault: FailoverAbortReason,
    /// Why each replica was ineligible. Filled for `NoGoodReplica`.
    pub replicas: BTreeMap<Address, Arc<str>>,
}

/// Why a failover was aborted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailoverAbortReason {
    /// No replica may be promoted.
    NoGoodReplica,
    /// The committed candidate failed, for this reason.
    Candidate(Arc<str>),
    /// The primary came back before the order was sent.
    PrimaryBack,
    /// The stage took longer than failover-timeout.
    Timeout,
    /// The primary failed in a coordinated failover, for this reason.
    Primary(Arc<str>),
}

impl std::fmt::Display for FailoverAbortReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NoGoodReplica => f.write_str("no replica could be promoted"),
            Self::Candidate(why) => write!(f, "the candidate failed: {why}"),
            Self::PrimaryBack => f.write_str("the primary was back"),
            Self::Timeout => f.write_str("failover-timeout ran out"),
            Self::Primary(why) => write!(f, "the primary failed: {why}"),
        }
    }
}

impl Failover {
    /// Returns the instances to promote: the candidate, and the second one in a split.
    pub fn candidates(&self) -> impl Iterator<Item = (Address, &RunId)> {
        let twin = self.twin.iter().map(|twin| (twin.address, &twin.run_id));
        [(self.candidate, &self.candidate_run_id)].into_iter().chain(twin)
    }

    /// Returns the candidates that, with `confirming-replicas`, refuse writes until their promotion is committed. A switchover needs no
    /// proof about confirmed writes, but it keeps the promises.
    pub fn fenced_candidates(&self) -> impl Iterator<Item = Address> {
        let are_fenced = self.kind == FailoverKind::Coordinated || self.check != DurabilityCheck::Waived;
        self.candidates().filter_map(move |(address, _)| are_fenced.then_some(address))
    }

    /// Whether the failover may still end with or without a switch.
    pub fn is_undecided(&self) -> bool {
        matches!(self.stage, FailoverStage::Promote | FailoverStage::Undo { .. })
    }
}

impl OriginalMonitorArgs {
    /// Whether two `MONITOR` commands name the same instance and quorum. Equal host names match
    /// whatever they resolve to, and equal addresses match under any name.
    pub fn same_as(&self, other: &Self) -> bool {
        let same_host = self.host.is_some() && self.host == other.host;
        let same_place = self.address == other.address || (same_host && self.address.port == other.address.port);
        same_place && self.quorum == other.quorum
    }
}

impl Group {
    /// How many switches a group remembers.
    pub const SWITCHES_MAX: usize = 32;

    /// Returns the member record of the current primary.
    pub fn primary_member(&self) -> Option<&Member> {
        self.members.get(&self.primary)
    }

    /// Returns the role that the replicated state assigns to the member at `address`.
    pub fn recorded_role(&self, address: Address) -> Role {
        if self.canonical_address(address) == self.primary { Role::Primary } else { Role::Replica }
    }

    /// The members that are not the primary.
    pub fn replicas(&self) -> impl Iterator<Item = (&Address, &Member)> {
        self.members.iter().filter(|(address, _)| **address != self.primary)
    }

    /// Returns the replicas that are meant to take over. Whether one can right now is for the planner's selection to say.
    pub fn successors(&self) -> impl Iterator<Item = Address> {
        self.replicas()
            .filter(|(_, member)| member.priority != Some(0) && member.quarantine.is_none() && !member.joining)
            .map(|(address, _)| *address)
    }

    /// Whether `cfgserver run` starts a member, in the role that the leader gives it. The record says only that it has started some
    /// instance, so the member's setup decides, if that is known.
    pub fn is_under_run(&self, member: Address, setups: &InstanceSetups) -> bool {
        self.is_supervised && setups.get(&member).is_none_or(|setup| !setup.announces_nothing)
    }

    /// Returns the members whose restart would undo a change of their role, each with the error of its `CONFIG REWRITE`.
    pub fn unsaved_members(&self, setups: &InstanceSetups) -> impl Iterator<Item = (Address, &str)> {
        self.members.iter().filter_map(|(address, member)| {
            let error = self.failed_rewrites.get(member.run_id.as_ref()?)?;
            // `cfgserver run` ignores the role in the file. With `confirming-replicas`, the start fences say what is saved.
            let is_harmless = self.is_under_run(*address, setups) || self.manages_minimum();
            (self.config.rewrites_config && !is_harmless).then_some((*address, &**error))
        })
    }

    /// The member with this host name and port.
    pub fn member_named(&self, host: &HostName, port: u16) -> Option<Address> {
        let mut named = self.hosts.iter();
        let found = named.find(|(address, its)| address.port == port && *its == host);
        found.map(|(address, _)| *address)
    }

    /// Returns the replication offset that `replica` has acknowledged, according to the INFO of
    /// `primary`.
    pub fn acknowledged_offset(&self, primary: &InstanceInfo, replica: Address) -> Option<u64> {
        let by_address = primary.replicas.iter().find(|line| line.address == replica);
        let is_named = |line: &&NamedReplica| self.member_named(&line.host, line.port) == Some(replica);
        let by_name = || primary.named_replicas.iter().find(is_named).map(|line| line.offset);
        by_address.map(|line| line.offset).or_else(by_name)
    }

    /// Maps an alias address to its member's canonical address. Any other address is returned
    /// unchanged.
    pub fn canonical_address(&self, address: Address) -> Address {
        self.other_addresses.get(&address).copied().unwrap_or(address)
    }

    /// Returns all member addresses, including aliases.
    pub fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.members.keys().chain(self.other_addresses.keys())
    }

    /// Whether `address` is a member's address or one of its aliases.
    pub fn has_address(&self, address: Address) -> bool {
        self.members.contains_key(&address) || self.other_addresses.contains_key(&address)
    }

    /// The last switch to another instance. One that only follows a primary's host name to a new address does not count.
    pub fn last_promotion(&self) -> Option<&Switch> {
        let is_move = |switch: &Switch| {
            let has_proof = switch.fork.is_some() || switch.from_run_id.is_some() || switch.to_run_id.is_some();
            switch.from_host.is_some() && !switch.automatic && !has_proof
        };
        self.switches.iter().rfind(|switch| !is_move(switch))
    }

    /// The switches that replaced this member, the oldest first. A member with a host name may have had another address then.
    pub fn switches_from(&self, member: Address) -> impl DoubleEndedIterator<Item = &Switch> {
        self.switches.iter().filter(move |switch| self.former_primary_of(switch) == member)
    }

    /// Returns the current address of the primary that `switch` replaced.
    pub fn former_primary_of(&self, switch: &Switch) -> Address {
        let named = switch.from_host.as_ref().and_then(|host| self.member_named(host, switch.from.port));
        named.unwrap_or(switch.from)
    }

    /// Whether the member's address, or one of its aliases, has an IP selected by `is_meant`.
    pub fn is_on_host(&self, member: Address, is_meant: impl Fn(IpAddr) -> bool) -> bool {
        let others = self.other_addresses.iter().filter(|(_, its)| **its == member);
        is_meant(member.ip) || others.into_iter().any(|(other, _)| is_meant(other.ip))
    }

    /// Returns a copy of `info` with members' host names and aliases replaced by their canonical
    /// addresses, and a link to the keeper shown as one to the primary. Returns `None` if there is
    /// nothing to replace.
    pub fn canonicalize_info(&self, info: &InstanceInfo) -> Option<InstanceInfo> {
        if self.hosts.is_empty() && self.other_addresses.is_empty() && self.keeper.is_none() {
            return None;
        }
        let follows = HostName::new(&info.primary_host).ok();
        let named = follows.and_then(|host| self.member_named(&host, info.primary_port));
        // Translate the address only while the link works, so that a replica of a dead address gets repointed.
        let elsewhere = info.primary.filter(|_| info.has_link());
        let elsewhere = elsewhere.and_then(|followed| match self.keeper == Some(followed) {
            true => Some(self.primary),
            false => self.other_addresses.get(&followed).copied(),
        });
        let primary = named.or(elsewhere);
        let found = |line: &&NamedReplica| self.member_named(&line.host, line.port).is_some();
        let has_names = info.named_replicas.iter().any(|line| found(&line));
        let is_other = |line: &ReplicaLine| self.other_addresses.contains_key(&line.address);
        if primary.is_none() && !has_names && !info.replicas.iter().any(is_other) {
            return None;
        }
        let mut info = info.clone();
        info.primary = primary.or(info.primary);
        let lines = std::mem::take(&mut info.replicas);
        lines.into_iter().for_each(|line| self.add_line(&mut info, line));
        for line in std::mem::take(&mut info.named_replicas) {
            match self.member_named(&line.host, line.port) {
                Some(address) => info.replicas.push(ReplicaLine { address, offset: line.offset }),
                None => info.named_replicas.push(line),
            }
        }
        Some(info)
    }

    /// Adds a `slaveN:` line under the replica's canonical address, merging duplicates. A primary
    /// lists a replica twice until it notices that the old connection is gone.
    fn add_line(&self, info: &mut InstanceInfo, line: ReplicaLine) {
        let address = self.canonical_address(line.address);
        match info.replicas.iter_mut().find(|known| known.address == address) {
            Some(known) => known.offset = known.offset.max(line.offset),
            None => info.replicas.push(ReplicaLine { address, ..line }),
        }
    }

    /// The key of votes about the current primary.
    pub fn vote_key(&self) -> VoteKey {
        VoteKey {
            group: self.id,
            epoch: self.config_epoch,
            address: self.primary,
            run_id: self.primary_member().and_then(|member| member.run_id.clone()),
        }
    }

    /// Returns the revision of the last switch, or of the group's creation if there was none.
    pub fn primary_changed_at(&self) -> Revision {
        let switched = self.switches.last().map_or(0, |switch| switch.revision);
        self.created.max(switched)
    }

    /// Returns a member's endpoint as advertised to clients.
    pub fn endpoint(&self, address: Address, naming: AnnounceMode) -> Endpoint {
        if naming.is_outside()
            && let Some(outside) = self.outside_address(address)
        {
            return outside;
        }
        let host = self.hosts.get(&address).filter(|_| naming.has_names()).cloned();
        Endpoint { address, host }
    }

    pub fn primary_endpoint(&self, naming: AnnounceMode) -> Endpoint {
        self.endpoint(self.primary, naming)
    }

    /// Returns the primary's endpoint as advertised at `revision`, or `None` if the group did not
    /// exist then. For a revision before the retained switches, returns the oldest retained
    /// endpoint.
    pub fn primary_endpoint_at(&self, revision: Revision, naming: AnnounceMode) -> Option<Endpoint> {
        if revision < self.created {
            return None;
        }
        let Some(later) = self.switches.iter().find(|switch| switch.revision > revision) else {
            return Some(self.primary_endpoint(naming));
        };
        if naming.is_outside()
            && let Some(outside) = self.config.outside.get(later.from, later.from_host.as_ref())
        {
            return Some(outside);
        }
        Some(Endpoint { address: later.from, host: later.from_host.clone().filter(|_| naming.has_names()) })
    }
}

/// Wraps the reason why a candidate failed as an abort reason.
impl From<&str> for FailoverAbortReason {
    fn from(text: &str) -> Self {
        Self::Candidate(Arc::from(text))
    }
}
