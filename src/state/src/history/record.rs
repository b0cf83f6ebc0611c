//! What the history keeps of one entry of the log.

use std::sync::Arc;

use cfgserver_model::macros::named_enum;
use cfgserver_model::{Address, Age, By, FailoverKind, GroupName, LostWrites, Timestamp, is_default};
use serde::{Deserialize, Serialize};

/// One entry of the history. It stands under the revision that the change made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct HistoryRecord {
    /// The cluster's time.
    pub at: Timestamp,
    /// The date, where the cluster's time is ahead of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date: Option<Timestamp>,
    /// By whom; `None`: by the nodes themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: By,
    pub what: Happened,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Happened {
    /// An operator changed something.
    Changed(Changed),
    /// A primary was replaced, or could not be.
    Switched(Switched),
}

/// What an operator changed at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Changed {
    /// The values, those of equal changes together.
    pub values: Vec<ChangedValue>,
    /// How many more values changed: there were too many to keep.
    #[serde(default, skip_serializing_if = "is_default")]
    pub left_out: u64,
}

/// The same change of one or more objects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ChangedValue {
    pub kind: ObjectKind,
    /// Which option; empty if the objects themselves were added or removed.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub option: Arc<str>,
    /// The value before; `None` if there was none. A secret is masked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Arc<str>>,
    /// The names of the objects, in their order.
    pub names: Vec<Arc<str>>,
}

named_enum! {
    /// What operators change.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum ObjectKind {
        Group = "group",
        Pool = "pool",
        User = "user",
        /// A node of the cluster; its name is `node-` and its id.
        Node = "node",
        /// What pools and groups inherit: `defaults`.
        Defaults = Self::DEFAULTS,
        /// The zones, and what all nodes share: `cluster`.
        Cluster = Self::CLUSTER,
        /// A keeper; its name is its address. The nodes decide which groups it passes on.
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

/// A change of a primary, or an attempt. The times come from entries of the log, so that they lack what happened before the
/// first and after the last one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Switched {
    pub group: GroupName,
    pub kind: SwitchKind,
    /// The primary before.
    pub from: Address,
    /// The primary after, or the candidate of a failover that was given up; `None` if no replica could be promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Address>,
    /// From the last sign of life of the primary until the new address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage_ms: Option<Age>,
    /// From the agreement that the primary is down until a failover was opened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opened_ms: Option<Age>,
    /// From then until the candidate was seen as the primary, or was given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted_ms: Option<Age>,
    /// From then until the other replicas followed it, or were given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub followed_ms: Option<Age>,
    /// Replicas that did not follow in time.
    #[serde(default, skip_serializing_if = "is_default")]
    pub left_behind: u64,
    /// What the switch has lost, once the former primary was met again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<Arc<LostWrites>>,
    /// Why the primary was not replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Arc<str>>,
}

named_enum! {
    /// What started a change of a primary.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum SwitchKind {
        /// The primary was down.
        Automatic = "automatic",
        /// The primary came back without its data.
        Emptied = "emptied",
        /// An operator asked for it.
        Planned = "planned",
        /// An operator asked for it, without the loss of a write.
        Coordinated = "coordinated",
        /// Others did it, and the nodes took it over.
        Adopted = "adopted",
        /// The host name of the primary resolves to another address.
        Readdressed = "readdressed",
        /// The primary stays, and a further one was made a replica.
        Stray = "stray",
    }

    pub fn word;
}

impl From<FailoverKind> for SwitchKind {
    fn from(kind: FailoverKind) -> Self {
        match kind {
            FailoverKind::Automatic => Self::Automatic,
            FailoverKind::Operator => Self::Planned,
            FailoverKind::Emptied => Self::Emptied,
            FailoverKind::Coordinated => Self::Coordinated,
        }
    }
}

impl HistoryRecord {
    /// When it happened, by the clock of the node that led.
    pub fn dated(&self) -> Timestamp {
        self.date.unwrap_or(self.at)
    }

    /// The record with something else in its switch; `None` for a record of something else.
    pub(super) fn with_switch(&self, change: impl FnOnce(&mut Switched)) -> Option<Self> {
        let mut record = self.clone();
        let Happened::Switched(switched) = &mut record.what else {
            return None;
        };
        change(switched);
        Some(record)
    }

    /// The instance whose lost writes stand with a switch.
    pub(super) fn lost_by(&self) -> Option<Address> {
        match &self.what {
            Happened::Switched(switched) => switched.lost.as_ref().map(|lost| lost.instance),
            Happened::Changed(_) => None,
        }
    }

    /// Bytes that it takes, about: the same on every node, whatever version it runs.
    pub(super) fn size(&self) -> u64 {
        /// What a record takes besides texts that operators choose.
        const RECORD_BYTES: usize = 300;
        let texts = match &self.what {
            Happened::Changed(changed) => changed.values.iter().map(ChangedValue::size).sum(),
            Happened::Switched(_) => 0,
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

    /// Whether it gave an option of an object its value: the change of the option, or the addition of the object.
    pub(super) fn sets(&self, kind: ObjectKind, name: &str, option: &str) -> bool {
        let is_it = *self.option == *option || (self.option.is_empty() && self.after.is_some());
        is_it && self.is_about(kind, name)
    }

    pub(super) fn is_about(&self, kind: ObjectKind, name: &str) -> bool {
        self.kind == kind && self.names.binary_search_by(|known| (**known).cmp(name)).is_ok()
    }
}
