//! Writes lost in a switch: those that only the former primary had when it became a replica.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, InstanceInfo, NodeId, Revision, RunId, Timestamp};

/// Size of a PING in the replication stream. No command that deletes all keys has a multiple of this size.
pub const PING_BYTES: u64 = 14;
/// Size of the `REPLCONF GETACK` with which a primary awaits its replicas in an orderly stop.
pub const GETACK_BYTES: u64 = 37;
/// How many PINGs a primary sends to a silent replica before it drops that, by default.
const UNANSWERED_PINGS_MAX: u64 = 7;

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

    /// Whether a later report is about other writes: those that the next process at the same address has accepted itself.
    pub fn is_followed_by(&self, later: &Self) -> bool {
        let is_other_process = self.run_id.is_some() && later.run_id.is_some() && self.run_id != later.run_id;
        let has_loss = self.loss.is_certain() || self.saved.is_some() || self.kept.is_some();
        self.instance == later.instance && is_other_process && has_loss && later.loss.is_of_own_writes()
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

/// A record stores its reason only as text, in every release. These parts of the text are its only marks.
impl WriteLoss {
    /// How the reason begins if a primary has stayed, although it started without keys that it had.
    pub const EMPTIED: &str = "it restarted without its keys";
    /// How the reason begins if a primary has stayed, although it started without writes that it had.
    pub const SHRUNK: &str = "it restarted with less data";
    /// How the reason begins if a failover has accepted a known gap.
    pub const GAP: &str = "the new primary had missed";
    /// How the reason ends if a former primary was seen to take writes that cannot be read.
    pub const LACKED: &str = "that the primary lacks";
    /// What the reason contains if the counters of a process show that it has taken requests.
    pub const TAKEN: &str = ", and has taken ";
    /// The reason if a former primary was seen past the fork before it was restarted.
    pub const RESTARTED_AHEAD: &str = "it was restarted after writes that the primary lacks";
    /// The reason if the stream past the fork has nothing but deletions.
    pub const ONLY_DELETIONS: &str = "it has deleted keys that may have expired";
    /// How the reason begins if the instance was a replica.
    pub const OF_REPLICA: &str = "it was a replica with";
    /// The reason if a replica's data has no position that can be compared, as after a start from an append-only file.
    pub const REPLICA_WITHOUT_POSITION: &str = "it was a replica with a history that the primary may lack";
    /// How the reason ends if a primary of joined pools had no keeper.
    pub const UNKEPT: &str = "no keeper was connected to it";

    /// Whether the instance only received these writes, and was no second primary.
    pub fn is_of_replica(&self) -> bool {
        matches!(self, Self::Unknown { why, .. } if why.starts_with(Self::OF_REPLICA))
    }

    /// Whether writes are known to be lost that the instance accepted itself, and did not load from its files.
    fn is_of_own_writes(&self) -> bool {
        match self {
            Self::Counted(count) => count.writes > 0,
            Self::Unknown { why, .. } => why.contains(Self::TAKEN) && self.is_certain(),
        }
    }

    /// Whether no keeper can bring these writes of joined pools back.
    pub fn is_unkept(&self) -> bool {
        matches!(self, Self::Unknown { why, .. } if why.ends_with(Self::UNKEPT))
    }

    /// Whether writes are known to be lost, even if they cannot be counted. Any other report is a doubt, as after an ordinary crash.
    pub fn is_certain(&self) -> bool {
        match self {
            Self::Counted(count) => count.writes > 0,
            Self::Unknown { why, bytes_max: Some(bytes) } => **why != *Self::ONLY_DELETIONS && !may_be_idle(*bytes),
            Self::Unknown { why, bytes_max: None } => {
                let marks = [Self::EMPTIED, Self::SHRUNK, Self::GAP];
                marks.iter().any(|mark| why.starts_with(mark)) || why.ends_with(Self::LACKED)
            }
        }
    }

    /// Whether anything is, or may be, lost.
    pub fn is_possible(&self) -> bool {
        !matches!(self, Self::Counted(LossCount { writes: 0, .. }))
    }
}

/// Whether so many bytes of replication stream may come from a primary that took no write.
pub fn may_be_idle(bytes: u64) -> bool {
    let are_pings = |bytes: u64| bytes.is_multiple_of(PING_BYTES) && bytes / PING_BYTES <= UNANSWERED_PINGS_MAX;
    are_pings(bytes) || bytes.checked_sub(GETACK_BYTES).is_some_and(are_pings)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The texts are written out, because stored records have them.
    #[test]
    fn a_known_loss_is_told_from_a_doubt() {
        for (why, bytes_max, is_certain) in [
            ("it restarted without its keys, and no replica could take over", None, true),
            ("it restarted with less data, and no replica could take over; no keeper was connected to it", None, true),
            ("the new primary had missed at least the last 20 s", None, true),
            ("it was restarted, and has taken 2 writes that the primary lacks", None, true),
            (WriteLoss::RESTARTED_AHEAD, None, true),
            ("it was a replica with more than the new primary", Some(500), true),
            ("its replication backlog is too short", Some(PING_BYTES * 100_000), true),
            ("it was a replica with more than the new primary", Some(2 * PING_BYTES + GETACK_BYTES), false),
            ("Redis before 6.2 cannot hold its writes back", Some(0), false),
            ("it has deleted keys that may have expired", Some(500), false),
            ("it was a replica with a history that the primary may lack", None, false),
            ("it was restarted", None, false),
            ("it was restarted, and has taken 2 requests since", None, false),
            ("the primary had restarted", None, false),
        ] {
            assert_eq!(
                WriteLoss::Unknown { why: why.into(), bytes_max }.is_certain(),
                is_certain,
                "{why} {bytes_max:?}"
            );
        }
    }
}
