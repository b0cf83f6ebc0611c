//! A group: a primary, its replicas, their settings, and the failover in progress.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Address, Age, By, Endpoint, Epoch, GroupConfig, GroupId, GroupName, GroupOwn, HostName, InstanceInfo, Lineage,
    LostWrites, NamedReplica, Naming, PrimaryWish, Quarantine, ReadOverride, ReplicaLine, Revision, Role, RunId,
    Switch, Timestamp, VoteKey,
};

/// One monitored name with its replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Id of the group, never reused.
    pub id: GroupId,
    /// The name that clients ask for.
    pub name: GroupName,
    /// Arguments of the first MONITOR: a MONITOR that repeats them is answered with OK.
    pub monitored: Monitored,
    /// Settings, with the inherited ones.
    pub config: GroupConfig,
    /// Which of them are its own, and what is wanted of its Redis instances.
    #[serde(default, skip_serializing_if = "GroupOwn::is_unknown")]
    pub own: GroupOwn,
    /// The current primary: the address that clients get.
    pub primary: Address,
    /// Every instance of the group by address, the primary included.
    pub members: BTreeMap<Address, Member>,
    /// Host names of members. A member moves when its name resolves to another address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<Address, HostName>,
    /// Further addresses at which the process of a member answers, each with the address of that member.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_addresses: BTreeMap<Address, Address>,
    /// Epoch of the last failover that was opened. Every new one takes the next number, also after an abort.
    pub epoch: Epoch,
    /// Epoch of the last completed switch.
    pub config_epoch: Epoch,
    pub failover: Option<Failover>,
    /// The primary is down by agreement of enough nodes (Sentinel's ODOWN).
    pub outage: Option<Outage>,
    /// The recent switches, oldest first, at most [`Group::SWITCHES_MAX`].
    pub switches: Vec<Switch>,
    /// Former replication ids of the primary, oldest first: a snapshot may be from any of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub histories: Vec<Arc<str>>,
    /// Why the last attempt ended without a switch; cleared by the next switch.
    pub abort: Option<Abort>,
    /// In each region without the primary, the replica that the others there copy. The data crosses the link between the regions
    /// once.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub bridges: BTreeSet<Address>,
    /// The keeper that passes the writes of the primary on to other regions; `None`: replicas there copy the primary itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeper: Option<Address>,
    /// Candidates of failovers that were given up, and primaries that had stepped down for one, with the time: the order that makes
    /// them a primary may still take effect. Kept only where there are regions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub given_up: BTreeMap<Address, Timestamp>,
    /// What the last switch has lost, once its former primary was met again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<Arc<LostWrites>>,
    /// Where its primary is to be, if that is somewhere else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wish: Option<Arc<PrimaryWish>>,
    /// The group is from a backup, and its primary has not been seen since: lookups do not name it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unproven: bool,
    /// The revision of the group's last change.
    pub version: Revision,
    pub created: Revision,
}

/// The arguments of the MONITOR that created the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Monitored {
    /// Address as given, or what the host name resolved to then.
    pub address: Address,
    /// Host name as given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
    /// Quorum as given.
    pub quorum: u32,
}

/// Whether cfgserver acts on a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Fails over and repairs.
    #[default]
    Manage,
    /// Sends no orders; adopts a switch that others made.
    Observe,
}

/// How to treat an instance with an unknown run id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Identity {
    /// Accept it: a restarted process stays a member.
    #[default]
    Open,
    /// Quarantine it until an operator sets `identity open`.
    Strict,
}

/// An instance of the group, with the facts that a new leader needs, also after a power cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// The process that was seen last.
    pub run_id: Option<RunId>,
    pub lineage: Option<Lineage>,
    /// The instance was in sync with the data of this group, and its data still descends from that.
    pub synced: bool,
    /// The instance had keys when it was last seen.
    pub non_empty: bool,
    /// Why the instance is quarantined: it is reported, and gets no orders.
    pub quarantine: Option<Quarantine>,
    /// The last reported priority. A master does not report one, and 0 must hold also for a replica that was made a
    /// master.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u32>,
    /// The instance was found empty when the group was made from its instances, and has not been in sync yet. It is made a
    /// replica at once, but only while it is empty: what it has was never data of the group.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub joining: bool,
    /// What an operator has decided about its reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reads: Option<ReadOverride>,
    /// Why its data is older than that of the group, until it is in sync again. A primary has it while another one may have more.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<OldCopy>,
    /// It was promoted in another region by others than this cluster: what it has accepted since is nowhere else.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub promoted: bool,
    /// It has neither an append-only file nor save points: its data ends with its process.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ephemeral: bool,
}

/// Why the data of a replica is older than that of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OldCopy {
    /// Its process was restarted, and has what the former one had saved: nobody knows how old that is.
    Restarted,
    /// It has received nothing since then, because it was cut off or detached, or is a former primary.
    Since(Timestamp),
}

impl Member {
    /// Whether another process than that on record is at its address.
    pub fn was_restarted(&self, facts: &InstanceInfo) -> bool {
        self.run_id.as_ref().is_some_and(|known| *known != facts.run_id)
    }

    /// Whether the instance has a copy of the group's data that is kept up to date.
    pub fn has_copy(&self) -> bool {
        self.synced && self.old.is_none()
    }
}

/// The replicated fact that a primary is down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// When it was agreed.
    pub since: Timestamp,
    /// Down votes at that moment.
    pub votes: u32,
    /// For how long the leader had had no sign of life of the primary then; `None`: unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<Age>,
}

/// A failover in progress: one candidate, one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    pub epoch: Epoch,
    pub kind: FailoverKind,
    /// The replica to promote. One candidate per (group, epoch), for ever.
    pub candidate: Address,
    /// The run id of the candidate when it was committed. Another process at that address is not the candidate.
    pub candidate_run_id: RunId,
    pub old_primary: Address,
    /// Its run id, when known.
    pub old_run_id: Option<RunId>,
    pub opened_at: Timestamp,
    /// How far the failover is.
    pub stage: Stage,
    /// The operator who asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: By,
    /// A coordinated failover that makes two groups out of one promotes this one as well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub twin: Option<Twin>,
}

/// The second candidate of a failover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Twin {
    pub address: Address,
    pub run_id: RunId,
}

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
}

impl FailoverKind {
    /// Whether an operator started the failover.
    pub fn is_planned(self) -> bool {
        matches!(self, Self::Operator | Self::Coordinated)
    }
}

/// How far a failover is. Committed, so that a new leader continues from here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The candidate is committed; the order to promote may have been sent.
    Promote,
    /// A coordinated failover was given up: the old primary gets its role and its writes back, then the failover ends.
    Undo { fault: Fault },
    /// The switch is committed; the other instances are made replicas of the new primary.
    Reconfigure {
        /// Every remaining replica, the old primary included.
        steps: BTreeMap<Address, ReconfStep>,
    },
}

/// How far the reconfiguration of a replica is.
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
    /// Given up for this failover; a later repair reconfigures the replica.
    GivenUp,
}

/// A failover attempt that ended without a switch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abort {
    /// Epoch of the attempt; the epoch of the group if no failover was opened.
    pub epoch: Epoch,
    pub at: Timestamp,
    pub fault: Fault,
    /// Reason against each replica; filled for `NoGoodReplica`.
    pub replicas: BTreeMap<Address, Arc<str>>,
}

/// Why a failover was given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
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

impl Failover {
    /// The instances that are promoted.
    pub fn candidates(&self) -> impl Iterator<Item = (Address, &RunId)> {
        let twin = self.twin.iter().map(|twin| (twin.address, &twin.run_id));
        [(self.candidate, &self.candidate_run_id)].into_iter().chain(twin)
    }

    /// Whether the failover may still end with or without a switch.
    pub fn is_undecided(&self) -> bool {
        matches!(self.stage, Stage::Promote | Stage::Undo { .. })
    }
}

impl Monitored {
    /// Whether both MONITORs mean the same instance and quorum. Equal host names match wherever they resolve to, and
    /// equal addresses match under any name.
    pub fn same_as(&self, other: &Self) -> bool {
        let same_host = self.host.is_some() && self.host == other.host;
        let same_place = self.address == other.address || (same_host && self.address.port == other.address.port);
        same_place && self.quorum == other.quorum
    }
}

impl Group {
    /// How many switches a group remembers.
    pub const SWITCHES_MAX: usize = 32;

    /// The recorded facts of the current primary.
    pub fn primary_member(&self) -> Option<&Member> {
        self.members.get(&self.primary)
    }

    /// The role of the member at an address.
    pub fn recorded_role(&self, address: Address) -> Role {
        if self.counted_at(address) == self.primary {
            Role::Primary
        } else {
            Role::Replica
        }
    }

    /// The members that are not the primary.
    pub fn replicas(&self) -> impl Iterator<Item = (&Address, &Member)> {
        self.members.iter().filter(|(address, _)| **address != self.primary)
    }

    /// The member with this host name and port.
    pub fn member_named(&self, host: &HostName, port: u16) -> Option<Address> {
        let mut named = self.hosts.iter();
        let found = named.find(|(address, its)| address.port == port && *its == host);
        found.map(|(address, _)| *address)
    }

    /// The offset up to which a primary knows that a replica has its data.
    pub fn acknowledged(&self, primary: &InstanceInfo, replica: Address) -> Option<u64> {
        let by_address = primary.replicas.iter().find(|line| line.address == replica);
        let is_named = |line: &&NamedReplica| self.member_named(&line.host, line.port) == Some(replica);
        let by_name = || primary.named_replicas.iter().find(is_named).map(|line| line.offset);
        by_address.map(|line| line.offset).or_else(by_name)
    }

    /// The address of the member that answers at `address`.
    pub fn counted_at(&self, address: Address) -> Address {
        self.other_addresses.get(&address).copied().unwrap_or(address)
    }

    /// Every address at which an instance of the group may answer.
    pub fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.members.keys().chain(self.other_addresses.keys())
    }

    /// Whether an instance of the group may answer at `address`.
    pub fn has_address(&self, address: Address) -> bool {
        self.members.contains_key(&address) || self.other_addresses.contains_key(&address)
    }

    /// The switches that replaced this member, the oldest first. A member with a host name may have had another address then.
    pub fn switches_from(&self, member: Address) -> impl DoubleEndedIterator<Item = &Switch> {
        self.switches
            .iter()
            .filter(move |switch| self.replaced_by(switch) == member)
    }

    /// The present address of the member that a switch replaced.
    pub fn replaced_by(&self, switch: &Switch) -> Address {
        let named = switch
            .from_host
            .as_ref()
            .and_then(|host| self.member_named(host, switch.from.port));
        named.unwrap_or(switch.from)
    }

    /// Whether a member has an address on one of these hosts.
    pub fn is_on(&self, member: Address, is_meant: impl Fn(IpAddr) -> bool) -> bool {
        let others = self.other_addresses.iter().filter(|(_, its)| **its == member);
        is_meant(member.ip) || others.into_iter().any(|(other, _)| is_meant(other.ip))
    }

    /// The facts with host names and further addresses of members replaced by the addresses at which these count; `None` when
    /// there is nothing to replace.
    pub fn with_names_found(&self, facts: &InstanceInfo) -> Option<InstanceInfo> {
        if self.hosts.is_empty() && self.other_addresses.is_empty() && self.keeper.is_none() {
            return None;
        }
        let follows = HostName::new(&facts.primary_host).ok();
        let named = follows.and_then(|host| self.member_named(&host, facts.primary_port));
        // An address that leads nowhere stays: the replica is repaired.
        let is_linked = facts.primary_link_up || facts.sync_in_progress;
        let elsewhere = facts.primary.filter(|_| is_linked);
        let elsewhere = elsewhere.and_then(|followed| match self.keeper == Some(followed) {
            true => Some(self.primary),
            false => self.other_addresses.get(&followed).copied(),
        });
        let primary = named.or(elsewhere);
        let found = |line: &&NamedReplica| self.member_named(&line.host, line.port).is_some();
        let has_names = facts.named_replicas.iter().any(|line| found(&line));
        let is_other = |line: &ReplicaLine| self.other_addresses.contains_key(&line.address);
        if primary.is_none() && !has_names && !facts.replicas.iter().any(is_other) {
            return None;
        }
        let mut facts = facts.clone();
        facts.primary = primary.or(facts.primary);
        let lines = std::mem::take(&mut facts.replicas);
        lines.into_iter().for_each(|line| self.add_line(&mut facts, line));
        for line in std::mem::take(&mut facts.named_replicas) {
            match self.member_named(&line.host, line.port) {
                Some(address) => facts.replicas.push(ReplicaLine {
                    address,
                    offset: line.offset,
                }),
                None => facts.named_replicas.push(line),
            }
        }
        Some(facts)
    }

    /// Adds a `slaveN:` line under the address at which the replica counts. A primary lists a replica twice while it has not
    /// noticed that the former connection is gone.
    fn add_line(&self, facts: &mut InstanceInfo, line: ReplicaLine) {
        let address = self.counted_at(line.address);
        match facts.replicas.iter_mut().find(|known| known.address == address) {
            Some(known) => known.offset = known.offset.max(line.offset),
            None => facts.replicas.push(ReplicaLine { address, ..line }),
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

    /// The revision at which the primary got its address.
    pub fn moved_at(&self) -> Revision {
        let switched = self.switches.last().map_or(0, |switch| switch.revision);
        self.created.max(switched)
    }

    /// The place of a member as clients get it.
    pub fn place(&self, address: Address, naming: Naming) -> Endpoint {
        let host = match naming {
            Naming::Addresses => None,
            Naming::Names => self.hosts.get(&address).cloned(),
        };
        Endpoint { address, host }
    }

    pub fn primary_place(&self, naming: Naming) -> Endpoint {
        self.place(self.primary, naming)
    }

    /// The place of the primary as clients got it at `revision`; `None` if the group did not exist then. Before the
    /// remembered switches it is the oldest remembered one.
    pub fn primary_place_at(&self, revision: Revision, naming: Naming) -> Option<Endpoint> {
        if revision < self.created {
            return None;
        }
        let later = self.switches.iter().find(|switch| switch.revision > revision);
        Some(match (later, naming) {
            (None, _) => self.primary_place(naming),
            (Some(later), Naming::Addresses) => later.from.into(),
            (Some(later), Naming::Names) => Endpoint {
                address: later.from,
                host: later.from_host.clone(),
            },
        })
    }
}

/// Why a broken candidate is given up, as the reason of an abort.
impl From<&str> for Fault {
    fn from(text: &str) -> Self {
        Self::Candidate(Arc::from(text))
    }
}
