//! The record of work on the slots of a Redis Cluster: what is wanted, the plan, and the slots that are on their way.
//!
//! No step believes it about the owner of a slot: it only says where a slot is to go, and from where.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Address, ClusterNodeId, RunId, ShardNumber, Slots, Timestamp, is_default};

/// How many shards and replicas the fleet file asks for; `None` where it does not say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterShape {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards: Option<u16>,
    /// Of each shard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u16>,
}

/// What is the same in shards that are even.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Measure {
    #[default]
    Memory,
    /// The time that commands take.
    Load,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SlotGoal {
    /// No slot is open.
    Close,
    /// The shards are even.
    Even(Measure),
    /// The only node gets all slots; then [`SlotGoal::Shape`].
    Found,
    /// The Redis Cluster has the shape of the fleet file.
    Shape,
    /// The same, after the number of shards has changed: they are made even too.
    EvenShape,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotWork {
    pub goal: SlotGoal,
    pub since: Timestamp,
    /// How many plans were made. Sizes are estimates, so each plan is followed by another look.
    pub rounds: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub plan: SlotPlan,
    /// The slots that may be open. They are committed before the first order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<SlotBatch>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub moved: Slots,
    pub moved_bytes: u64,
    /// Slots that cannot move, and the reason of the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned: Option<(Slots, String)>,
    /// Why the work ends before its goal, once its slots are closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends: Option<EarlyEnd>,
}

/// What is left to do, in this order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotPlan {
    pub joining: Vec<JoiningNode>,
    pub moves: Vec<SlotMove>,
    /// Nodes that become spares: when this shard has no slots left, or without one as replicas that are too many.
    pub leaving: BTreeMap<ClusterNodeId, Option<ShardNumber>>,
}

/// A spare that becomes a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoiningNode {
    pub id: ClusterNodeId,
    pub address: Address,
    /// A node of the shard that it copies; `None` for the primary of a new shard.
    pub copies: Option<ClusterNodeId>,
}

/// From where slots go, and to where. A new shard has no number yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SlotRoute {
    pub from: ShardNumber,
    /// A node of the shard that gets them.
    pub to: ClusterNodeId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMove {
    pub route: SlotRoute,
    pub slots: Slots,
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotBatch {
    pub slots: Slots,
    /// `None` for slots that others have left open.
    pub route: Option<SlotRoute>,
    /// The servers move all of them at once; else they move key by key.
    pub is_atomic: bool,
    /// When it began, or was tried last.
    pub at: Timestamp,
    pub tries: u32,
    /// The words of the server about the last try.
    pub fault: String,
    /// The process that has had the slots, and has sent clients on, since before the first key left. Where a key is on both sides, its
    /// copy is the right one.
    pub source: Option<RunId>,
    /// An operator has chosen the copies of this node.
    pub keep: Option<Address>,
    /// The keys cannot go on: those that have left come back.
    pub turns_back: bool,
    /// Replicas of a dead source were told to hold writes.
    pub holds_writes: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EarlyEnd {
    Cancelled,
    Failed(String),
}

/// Work on slots that has ended before its goal. It is shown until other work on slots begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HaltedWork {
    pub goal: SlotGoal,
    pub end: EarlyEnd,
}

impl ClusterShape {
    /// How many nodes it takes at least.
    pub fn nodes(self) -> usize {
        usize::from(self.shards.unwrap_or(1)) * (usize::from(self.replicas.unwrap_or(0)) + 1)
    }
}

impl SlotWork {
    pub fn new(goal: SlotGoal, since: Timestamp) -> Self {
        Self {
            goal,
            since,
            rounds: 0,
            plan: SlotPlan::default(),
            batch: None,
            moved: Slots::default(),
            moved_bytes: 0,
            pinned: None,
            ends: None,
        }
    }

    /// The slots that are left to move.
    pub fn left(&self) -> Slots {
        Slots::union(self.plan.moves.iter().map(|one| &one.slots))
    }

    pub fn left_bytes(&self) -> u64 {
        self.plan.moves.iter().map(|one| one.bytes).sum()
    }

    /// The first reason stays.
    pub fn fail(&mut self, why: String) {
        self.ends.get_or_insert(EarlyEnd::Failed(why));
    }

    /// Takes slots out of the plan. Returns their part of its bytes.
    pub fn take_out(&mut self, slots: &Slots) -> u64 {
        let mut taken = 0;
        for one in &mut self.plan.moves {
            let bytes = one.bytes_of(slots);
            (one.slots, one.bytes) = (one.slots.without(slots), one.bytes - bytes);
            taken += bytes;
        }
        self.plan.moves.retain(|one| !one.slots.is_empty());
        taken
    }

    /// These slots stay where they are, also in later plans.
    pub fn pin(&mut self, slots: &Slots, why: String) {
        self.take_out(slots);
        let before = self.pinned.take().map(|(slots, _)| slots).unwrap_or_default();
        self.pinned = Some((Slots::union([&before, slots]), why));
    }

    /// These slots of the batch are dealt with, and some of them have arrived.
    pub fn finish(&mut self, slots: &Slots, arrived: &Slots) {
        self.moved_bytes += self.take_out(arrived);
        self.moved = Slots::union([&self.moved, arrived]);
        self.take_out(slots);
        if let Some(batch) = &mut self.batch {
            batch.slots = batch.slots.without(slots);
        }
        self.batch.take_if(|batch| batch.slots.is_empty());
    }
}

impl SlotPlan {
    pub fn is_empty(&self) -> bool {
        self.joining.is_empty() && self.moves.is_empty() && self.leaving.is_empty()
    }
}

impl SlotMove {
    /// The bytes in those of these slots that it has, as if all were alike.
    pub fn bytes_of(&self, slots: &Slots) -> u64 {
        let part = u128::from(self.slots.common(slots).count());
        let bytes = u128::from(self.bytes) * part / u128::from(self.slots.count().max(1));
        u64::try_from(bytes).unwrap_or(self.bytes)
    }
}

impl std::fmt::Display for SlotGoal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Close => "closing of slots",
            Self::Even(Measure::Memory) => "resharding by memory",
            Self::Even(Measure::Load) => "resharding by load",
            Self::Found | Self::Shape | Self::EvenShape => "change of shards and replicas",
        })
    }
}

impl std::fmt::Display for HaltedWork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.end {
            EarlyEnd::Cancelled => write!(f, "the {} was cancelled", self.goal),
            EarlyEnd::Failed(why) => write!(f, "the {} was given up: {why}", self.goal),
        }
    }
}
