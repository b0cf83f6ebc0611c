//! What a switch has lost: writes that a former primary had alone when it became a replica.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, InstanceInfo, NodeId, Revision, RunId, Timestamp};

/// Where two histories part: a new primary goes on under another replication id than the former one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The replication id of both up to there.
    pub replid: Arc<str>,
    /// Offset of the first byte that they do not share.
    pub first: u64,
}

/// Writes that an instance had alone: the group does not have them since it became a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct LostWrites {
    /// The instance that had them.
    pub instance: Address,
    pub at: Timestamp,
    pub loss: Loss,
    /// Where the commands are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved: Option<SavedWrites>,
    /// They were found with a keeper, which has saved them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<KeptWrites>,
    /// The switch that left them behind; `None` if the instance was not a primary of the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switch: Option<Revision>,
    /// The master that had taken them. The next process at its address may lose just as many.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_id: Option<RunId>,
}

/// A file with lost writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedWrites {
    /// The node that has it.
    pub node: NodeId,
    pub file: Arc<str>,
}

/// A file of a keeper with lost writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptWrites {
    pub keeper: Address,
    /// On the host of the keeper.
    pub file: Arc<str>,
}

/// How much was lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Loss {
    Counted(LossCount),
    #[serde(rename_all = "kebab-case")]
    Unknown {
        /// The reason, for people: `it was restarted`.
        why: Arc<str>,
        /// At most so many bytes of its replication stream, if that is known.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bytes_max: Option<u64>,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossCount {
    pub writes: u64,
    /// How many keys they changed.
    pub keys: u64,
    /// Their size in the replication stream.
    pub bytes: u64,
    /// The former primary may have had more: it is gone, and a keeper was asked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub at_least: bool,
}

impl Fork {
    /// Where a primary has left the history of its predecessor.
    pub fn of(facts: &InstanceInfo) -> Option<Self> {
        let replid = facts.lineage.as_ref()?.replid2.clone()?;
        let first = facts.second_offset;
        (first > 0).then_some(Self { replid, first })
    }
}

impl Loss {
    /// Whether anything is, or may be, lost.
    pub fn is_possible(&self) -> bool {
        !matches!(self, Self::Counted(LossCount { writes: 0, .. }))
    }
}
