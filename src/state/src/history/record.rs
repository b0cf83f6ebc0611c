//! The record types of the audit log.

use std::sync::Arc;

use cfgserver_model::macros::named_enum;
use cfgserver_model::{
    Address, DurationMs, FailoverKind, GroupName, LostWrites, RequestedBy, SwitchReason, Timestamp, is_default,
};
use serde::{Deserialize, Serialize};

/// One record of the audit log, stored under the revision that the change created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct HistoryRecord {
    /// Cluster time of the change.
    pub at: Timestamp,
    /// Wall-clock time of the change, if cluster time is ahead of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date: Option<Timestamp>,
    /// Who requested the change; `None` if it was automatic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: RequestedBy,
    pub what: HistoryEvent,
}

/// The content of an audit log record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HistoryEvent {
    /// An operator changed something.
    Changed(OperatorChange),
    /// A primary was replaced, or an attempt to replace it failed.
    Switched(SwitchRecord),
}

/// Everything that an operator changed with one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct OperatorChange {
    /// The changed values. Identical changes of several objects are grouped.
    pub values: Vec<ChangedValue>,
    /// Number of further changes that were omitted to limit the record's size.
    #[serde(default, skip_serializing_if = "is_default")]
    pub left_out: u64,
}

/// One change of a value, applied to one or more objects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ChangedValue {
    pub kind: ObjectKind,
    /// Name of the option; empty if the objects themselves were added or removed.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub option: Arc<str>,
    /// The previous value, if any. Secrets are masked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Arc<str>>,
    /// Names of the objects, sorted.
    pub names: Vec<Arc<str>>,
}

named_enum! {
    /// The kind of object that an audit log record refers to.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum ObjectKind {
        Group = "group",
        Pool = "pool",
        User = "user",
        /// A node of the cluster; its name is `node-` and its id.
        Node = "node",
        /// The settings that pools and groups inherit. The only object is named `defaults`.
        Defaults = Self::DEFAULTS,
        /// Zones and other cluster-wide settings. The only object is named `cluster`.
        Cluster = Self::CLUSTER,
        /// A keeper, named by its address. Its groups are assigned automatically.
        Keeper = "keeper",
        RedisCluster = "redis cluster",
        Joined = "joined pool",
    }

    pub fn noun;
}

impl ObjectKind {
    /// The name of the one object of [`Defaults`](Self::Defaults).
    pub const DEFAULTS: &'static str = "defaults";
    /// The name of the one object of [`Cluster`](Self::Cluster).
    pub const CLUSTER: &'static str = "cluster";
}

/// Audit record of a switch, or of a failed attempt. Durations come from log entries, so they
/// exclude time before the first entry and after the last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SwitchRecord {
    pub group: GroupName,
    pub kind: SwitchKind,
    /// The old primary.
    pub from: Address,
    /// The new primary, or the candidate of an aborted failover. `None` if no replica was eligible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Address>,
    /// Time from the old primary's last reply to the switch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage_ms: Option<DurationMs>,
    /// Time from agreeing that the primary is down to opening the failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opened_ms: Option<DurationMs>,
    /// Time from opening the failover until the candidate was observed as primary, or the failover
    /// was aborted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted_ms: Option<DurationMs>,
    /// Time from the promotion until the other replicas were reconfigured, or timed out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub followed_ms: Option<DurationMs>,
    /// Number of replicas that were not reconfigured in time.
    #[serde(default, skip_serializing_if = "is_default")]
    pub left_behind: u64,
    /// The writes lost in the switch. Until the old primary is reachable again, only the gap that the failover accepted is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<Arc<LostWrites>>,
    /// Why the primary was not replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Arc<str>>,
    /// The named cases of the decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub case: Option<Arc<str>>,
    /// What led to the decision, such as a drain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Arc<str>>,
    /// In a split: the new group, whose primary the same switch has promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_group: Option<NewGroupPrimary>,
}

/// A group that a split has created, with its first primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewGroupPrimary {
    pub name: GroupName,
    pub primary: Address,
}

impl SwitchRecord {
    /// Whether a candidate was chosen, and did not become the primary. A failover that waits for a candidate has not begun.
    pub fn is_aborted(&self) -> bool {
        self.fault.is_some() && self.to.is_some()
    }

    pub(super) fn with_reason(self, why: Option<&SwitchReason>) -> Self {
        match why {
            Some(why) => Self { case: why.case.clone(), cause: Some(why.cause.clone()), ..self },
            None => self,
        }
    }
}

named_enum! {
    /// The kind of a switch.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum SwitchKind {
        /// The primary was down.
        Automatic = "automatic",
        /// The primary came back without its data.
        Emptied = "emptied",
        /// An operator requested the switch.
        Planned = "planned",
        /// An operator requested a switchover that loses no writes.
        Coordinated = "coordinated",
        /// The switch was made outside this cluster, and adopted.
        Adopted = "adopted",
        /// The host name of the primary resolves to another address.
        Readdressed = "readdressed",
        /// The primary is unchanged: a second master was made its replica, or it lost its own keys in a restart.
        Stray = "stray",
    }

    pub fn word;
}

impl From<FailoverKind> for SwitchKind {
    fn from(kind: FailoverKind) -> Self {
        match kind {
            FailoverKind::Automatic | FailoverKind::Exited => Self::Automatic,
            FailoverKind::Operator => Self::Planned,
            FailoverKind::Emptied => Self::Emptied,
            FailoverKind::Coordinated => Self::Coordinated,
        }
    }
}

impl HistoryRecord {
    /// Returns when the event happened, by the clock of the leader at the time.
    pub fn dated(&self) -> Timestamp {
        self.date.unwrap_or(self.at)
    }

    /// Returns a copy of a switch record with `change` applied. `None` for other records.
    pub(super) fn with_switch(&self, change: impl FnOnce(&mut SwitchRecord)) -> Option<Self> {
        let mut record = self.clone();
        let HistoryEvent::Switched(switched) = &mut record.what else {
            return None;
        };
        change(switched);
        Some(record)
    }

    /// Returns the lost writes that are recorded with this switch.
    pub fn lost(&self) -> Option<&LostWrites> {
        match &self.what {
            HistoryEvent::Switched(switched) => switched.lost.as_deref(),
            HistoryEvent::Changed(_) => None,
        }
    }

    /// Returns the record's approximate size in bytes, which is the same on every node and version.
    pub(super) fn size(&self) -> u64 {
        /// Size of a record without its operator-supplied texts.
        const RECORD_BYTES: usize = 300;
        let texts = match &self.what {
            HistoryEvent::Changed(changed) => changed.values.iter().map(ChangedValue::size).sum(),
            HistoryEvent::Switched(switched) => {
                switched.case.iter().chain(&switched.cause).map(|text| text.len()).sum::<usize>()
            }
        };
        (RECORD_BYTES + texts) as u64
    }
}

impl ChangedValue {
    fn size(&self) -> usize {
        let values = [Some(&self.option), self.before.as_ref(), self.after.as_ref()];
        let values = values.into_iter().flatten();
        values.chain(&self.names).map(|text| text.len() + 2).sum()
    }

    /// Whether this change set an object's option, either directly or by creating the object.
    pub(super) fn sets(&self, kind: ObjectKind, name: &str, option: &str) -> bool {
        let is_it = *self.option == *option || (self.option.is_empty() && self.after.is_some());
        is_it && self.is_about(kind, name)
    }

    pub(super) fn is_about(&self, kind: ObjectKind, name: &str) -> bool {
        self.kind == kind && self.names.binary_search_by(|known| (**known).cmp(name)).is_ok()
    }
}
