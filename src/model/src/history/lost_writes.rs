//! Writes lost in a switch: those that only the former primary had when it became a replica.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, InstanceInfo, NodeId, Revision, RunId, Timestamp};

/// The point at which a new primary's replication history diverges from its predecessor's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The replication id that both shared up to this point.
    pub replid: Arc<str>,
    /// Offset of the first byte that they do not share.
    pub first: u64,
}

/// A record of unreplicated writes that the group lost when the instance holding them became a
/// replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct LostWrites {
    /// The instance that held the writes.
    pub instance: Address,
    pub at: Timestamp,
    pub loss: WriteLoss,
    /// The file on a node in which the lost commands were saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved: Option<NodeLostWritesFile>,
    /// The file on a keeper, if the writes were found in its backlog and saved there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<KeeperLostWritesFile>,
    /// Revision of the switch that lost the writes; `None` if the instance was not a primary of the
    /// group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switch: Option<Revision>,
    /// The primary process that accepted the writes. Distinguishes this loss from one of the same
    /// size by a later process at that address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_id: Option<RunId>,
    /// Set in a group with `confirming-replicas`, when the report is committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<ConfirmedLoss>,
}

/// Whether a loss includes writes that `WAIT` has confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConfirmedLoss {
    None,
    Possible,
}

impl LostWrites {
    /// Whether both reports are about what one process lost by one switch. The later one may count more.
    pub fn has_same_origin(&self, other: &Self) -> bool {
        (self.instance, self.switch, &self.run_id) == (other.instance, other.switch, &other.run_id)
    }

    /// Whether a later report adds nothing to this one, or would put its saved file out of reach.
    pub fn covers(&self, later: &Self) -> bool {
        let has_count = self.kept.is_some() && matches!(later.loss, WriteLoss::Unknown { .. });
        let has_file = has_count || self.saved.is_some() && later.saved.is_none();
        self.has_same_origin(later) && self.loss == later.loss
            || has_file && (self.instance, self.switch) == (later.instance, later.switch)
    }
}

/// A file of lost writes on a cfgserver node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLostWritesFile {
    /// The node that stores the file.
    pub node: NodeId,
    pub file: Arc<str>,
}

/// A file of lost writes on a keeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeeperLostWritesFile {
    pub keeper: Address,
    /// Path on the keeper's host.
    pub file: Arc<str>,
}

/// The amount of lost writes, or the reason why it is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WriteLoss {
    Counted(LossCount),
    #[serde(rename_all = "kebab-case")]
    Unknown {
        /// A human-readable reason, such as `it was restarted`.
        why: Arc<str>,
        /// Upper bound in bytes of replication stream, if known.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bytes_max: Option<u64>,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossCount {
    pub writes: u64,
    /// Number of keys that the writes changed.
    pub keys: u64,
    /// Size of the writes in the replication stream.
    pub bytes: u64,
    /// The counts are a lower bound: the former primary is gone, so they come from a keeper.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub at_least: bool,
}

impl Fork {
    /// Returns the point at which a primary diverged from its predecessor, according to its INFO.
    pub fn of(info: &InstanceInfo) -> Option<Self> {
        let replid = info.lineage.as_ref()?.replid2.clone()?;
        let first = info.second_offset;
        (first > 0).then_some(Self { replid, first })
    }
}

impl WriteLoss {
    /// How the reason begins if the instance was a replica.
    pub const OF_REPLICA: &str = "it was a replica with";
    /// How the reason ends if a primary of joined pools had no keeper.
    pub const UNKEPT: &str = "no keeper was connected to it";

    /// Whether the instance only received these writes, and was no second primary.
    pub fn is_of_replica(&self) -> bool {
        matches!(self, Self::Unknown { why, .. } if why.starts_with(Self::OF_REPLICA))
    }

    /// Whether no keeper can bring these writes of joined pools back.
    pub fn is_unkept(&self) -> bool {
        matches!(self, Self::Unknown { why, .. } if why.ends_with(Self::UNKEPT))
    }

    /// Whether anything is, or may be, lost.
    pub fn is_possible(&self) -> bool {
        !matches!(self, Self::Counted(LossCount { writes: 0, .. }))
    }
}
