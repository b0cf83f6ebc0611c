//! The answers of one node of a Redis Cluster: about itself, and what it believes of the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Address, Age, ClusterNodeId, InstanceInfo, Instant, Slots};

/// Everything that was read from a node at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAnswers {
    pub at: Instant,
    pub facts: Arc<InstanceInfo>,
    pub info: ClusterInfo,
    pub view: ClusterView,
    pub settings: ClusterSettings,
    /// The ages of the youngest and of the oldest connection of its replicas.
    pub replica_ages: Option<(Age, Age)>,
    /// It takes part in an atomic migration of slots.
    pub migrates: bool,
    /// Its atomic migrations, also those that have ended, the newest first.
    pub migrations: Vec<Migration>,
}

/// An atomic migration of slots, as one of its two nodes shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Migration {
    pub slots: Slots,
    pub is_running: bool,
    /// It was begun at this node, and can be cancelled here.
    pub is_led_here: bool,
    /// It has failed at least once.
    pub has_failed: bool,
    /// The words of the server about that.
    pub fault: String,
}

/// A node's mark on a slot that moves key by key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotMark {
    Importing,
    Migrating(ClusterNodeId),
}

/// The reply to `CLUSTER INFO`, without counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterInfo {
    pub is_ok: bool,
    pub current_epoch: u64,
    /// The epoch of its shard's primary.
    pub own_epoch: u64,
    /// It has asked for votes since its start.
    pub has_stood: bool,
    /// Atomic migrations of Redis 8.4 that it takes part in.
    pub migrations: u64,
    /// The numbers of slots and nodes in each state. When one changes, so has the view.
    pub counts: Vec<u64>,
}

/// The reply to `CLUSTER NODES`. Nodes in a handshake are left out: their ids are made up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    pub id: ClusterNodeId,
    pub own: NodeLine,
    pub others: BTreeMap<ClusterNodeId, NodeLine>,
    /// The slots that it imports or gives away key by key.
    pub marks: BTreeMap<u16, SlotMark>,
    /// It is being introduced to another node.
    pub has_handshake: bool,
}

/// One line of `CLUSTER NODES`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeLine {
    /// `None` for a node without a known IP address.
    pub address: Option<Address>,
    pub bus_port: Option<u16>,
    /// The node that it copies.
    pub primary: Option<ClusterNodeId>,
    pub epoch: u64,
    pub failing: Failing,
    pub slots: Slots,
}

/// What a node thinks of another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Failing {
    #[default]
    No,
    /// It has been silent for `cluster-node-timeout` (`fail?`), or another node answers at its address (`noaddr`).
    Suspected,
    /// A majority of the primaries agrees (`fail`).
    Failed,
}

/// The settings that matter here; `None` where the node does not show them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterSettings {
    /// `cluster-node-timeout`
    pub node_timeout_ms: Option<Age>,
    /// `cluster-replica-validity-factor`
    pub validity_factor: Option<u64>,
    /// `cluster-allow-replica-migration`
    pub replicas_migrate: Option<bool>,
    /// `cluster-require-full-coverage`
    pub needs_all_slots: Option<bool>,
    /// `cluster-replica-no-failover`
    pub never_stands: Option<bool>,
}

impl ClusterView {
    /// The line of any node, its own included.
    pub fn line(&self, id: &ClusterNodeId) -> Option<&NodeLine> {
        if *id == self.id {
            Some(&self.own)
        } else {
            self.others.get(id)
        }
    }

    pub fn lines(&self) -> impl Iterator<Item = (&ClusterNodeId, &NodeLine)> {
        std::iter::once((&self.id, &self.own)).chain(&self.others)
    }

    pub fn open(&self) -> Slots {
        Slots::of(self.marks.keys().copied())
    }

    /// Whether it knows an owner of any slot.
    pub fn knows_slots(&self) -> bool {
        self.lines().any(|(_, line)| !line.slots.is_empty())
    }
}
