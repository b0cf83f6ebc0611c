//! The replicated record behind `confirming-replicas`: what the primary requires of its replicas, and which instances may have confirmed
//! its writes. `docs/internals/confirmed-writes.md` has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, ConfirmedLoss, Failover, FailoverKind, Group, InstanceInfo, RunId};

/// Every confirmed write is on at least `required` of the `confirmers`, and the primary refuses writes without that many.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Durability {
    /// The primary's process, to which the other fields apply.
    pub process: Option<RunId>,
    /// The replication id under which that process writes.
    pub stream: Option<Arc<str>>,
    /// The `min-replicas-to-write` that the primary is to have. Committed before it is sent.
    pub minimum: u32,
    /// The protection in force: the primary's `min-replicas-to-write` is not below this.
    pub required: u32,
    /// The instances that may replicate from the primary, each with the process that has all that was confirmed at its address and is
    /// needed from there. `None` while no process is known to have that.
    pub confirmers: BTreeMap<Address, Option<RunId>>,
    /// The number of replicas that acknowledge writes and announce no address that the nodes can use.
    pub unidentified: u32,
    /// The members that may have a `min-replicas-to-write` or a start fence from the nodes, in memory or in their configuration file.
    pub configured: BTreeSet<Address>,
    pub problem: Option<MinimumProblem>,
    /// The members that were told to save their start fence. A node of 0.6.0 drops this field and the next, which only repeats work.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub fences: BTreeMap<Address, StartFence>,
    /// The members that are known to have no confirmed write that the primary lacks.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub covered: BTreeSet<Address>,
}

/// An attempt to save `replicaof 0.0.0.0 0` in a member's configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartFence {
    pub process: RunId,
    pub is_saved: bool,
    /// How often the process had rewritten its file afterwards; `None` until that is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewrites: Option<u64>,
}

/// How an instance saves its configuration and its data, which a plain INFO does not show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Saving {
    /// The calls of `CONFIG REWRITE`. Always 0 before Redis 7.0, which counts no subcommands.
    pub rewrites: u64,
    /// It has `appendfsync always`.
    pub syncs_always: bool,
}

/// Why the primary's `min-replicas-to-write` cannot be relied on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MinimumProblem {
    /// The primary does not let the nodes read or set it.
    Denied,
    /// Recorded by 0.6.0 for a failed `CONFIG REWRITE`, which [`StartFence`] shows instead.
    Unsaved,
}

/// An instance's `min-replicas-to-write` and `min-replicas-max-lag`, which INFO does not show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteMinimum {
    #[default]
    NotRead,
    /// The instance refused `CONFIG GET`, or has no such settings.
    Unreadable,
    Is {
        replicas: u32,
        max_lag_s: u32,
    },
}

/// The replicas whose acknowledgements count towards a primary's `min-replicas-to-write`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AckingReplicas {
    pub all: u32,
    /// Those that announce no address, as tools that copy the replication stream do.
    pub anonymous: u32,
}

/// What a failover has to show about confirmed writes before it promotes its candidate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DurabilityCheck {
    /// The candidate has all of them.
    #[default]
    All,
    /// Nothing: the primary has restarted, and the candidate has the best data that any member shows.
    #[serde(rename = "surviving")]
    Recovery,
    /// Nothing: the primary hands them over, or an operator has accepted their loss.
    Waived,
}

impl WriteMinimum {
    /// The `min-replicas-max-lag` that the nodes set. Replicas acknowledge once a second, so less would refuse writes without a fault.
    pub const MAX_LAG_S: u32 = 2;
    const REDIS_DEFAULT_MAX_LAG_S: u32 = 10;
    /// The names of the two settings, as every Redis version knows them.
    pub const NAMES: [&str; 2] = ["min-slaves-to-write", "min-slaves-max-lag"];

    /// Returns the names and values with which a primary requires so many replicas; for 0, Redis's defaults.
    pub fn settings(replicas: u32) -> [(&'static str, u32); 2] {
        let max_lag_s = if replicas == 0 { Self::REDIS_DEFAULT_MAX_LAG_S } else { Self::MAX_LAG_S };
        [(Self::NAMES[0], replicas), (Self::NAMES[1], max_lag_s)]
    }

    /// Returns how many replicas must have acknowledged within [`Self::MAX_LAG_S`] for a write to be accepted.
    pub fn in_force(self) -> u32 {
        match self {
            Self::Is { replicas, max_lag_s: 1..=Self::MAX_LAG_S } => replicas,
            _ => 0,
        }
    }
}

impl Failover {
    /// Whether the candidate is proven to have every confirmed write, or gets them all from the primary.
    pub fn keeps_confirmed_writes(&self) -> bool {
        self.kind == FailoverKind::Coordinated || self.check == DurabilityCheck::All
    }
}

impl Group {
    /// Returns whether the writes that only this instance had may include confirmed ones; `None` without `confirming-replicas`.
    pub fn confirmed_loss_of(&self, instance: Address) -> Option<ConfirmedLoss> {
        let is_covered = self.active_durability()?.covered.contains(&instance);
        Some(if is_covered { ConfirmedLoss::None } else { ConfirmedLoss::Possible })
    }

    /// Returns the record of a group that has `confirming-replicas`. Without the setting a record only remains to clean up.
    pub fn active_durability(&self) -> Option<&Durability> {
        self.durability.as_deref().filter(|_| self.manages_minimum())
    }

    /// Whether the leader sets `min-replicas-to-write`, and lowers it as replicas go.
    pub fn manages_minimum(&self) -> bool {
        self.config.confirming_replicas > 0
    }

    /// Whether a primary with this INFO counts its direct replicas, or will as soon as it has some.
    pub fn counts_replicas(&self, primary: Option<&InstanceInfo>) -> bool {
        self.manages_minimum() || primary.is_some_and(|info| info.needs_replicas)
    }

    /// Whether an instance may be pointed at the primary: the log must know it first, if it could confirm writes. After a restore, the
    /// recorded primary may be one that has been replaced, and must stay without replicas.
    pub fn may_attach(&self, address: Address) -> bool {
        self.active_durability().is_none_or(|record| !self.unproven && record.confirmers.contains_key(&address))
    }
}
