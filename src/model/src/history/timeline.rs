//! Replication history as a tree: each replication id is a timeline, which may have branched off another one.
//!
//! ```text
//! first  ----------+--------->      a former primary that kept taking writes
//! second           +------+--->     its promoted replica
//! third                   +--->     the same instance, restarted from a snapshot
//! ```
//!
//! Offsets continue across a fork. They include PINGs, and do not advance on a primary without a
//! backlog.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Fork, Group, InstanceInfo, Lineage, PING_BYTES, Role};

/// Whether a stream has more than its periodic `PING`s between two offsets.
pub fn has_writes_between(from: u64, to: u64) -> bool {
    !to.saturating_sub(from).is_multiple_of(PING_BYTES)
}

/// The position of a dataset: a replication id and the offset of the last byte applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationPosition {
    pub replid: Arc<str>,
    pub offset: u64,
}

/// The result of comparing two datasets' replication histories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The histories share a prefix, and each has this many bytes after it. `own == 0` means
    /// behind, `other == 0` means ahead.
    Related { own: u64, other: u64 },
    /// No common ancestor is known: unrelated data, an append-only file, a restart before Redis 7, or a gap in the record.
    Unknown,
}

/// The known forks of a group: for each replication id, where it branched off.
#[derive(Clone, Debug, Default)]
pub struct Timelines(BTreeMap<Arc<str>, ReplicationPosition>);

impl InstanceInfo {
    /// The offset that Redis reports for a replica without a position: it never synced, loaded an append-only file, or began a
    /// full sync. Before Redis 4 it may also be 0.
    pub const NO_OFFSET: u64 = 1;

    /// The replication offset for the instance's role.
    pub fn offset(&self) -> u64 {
        match self.role {
            Role::Primary => self.primary_offset,
            Role::Replica => self.replica_offset,
        }
    }

    /// Returns the replication offset of the instance's data. A replica that lost its position
    /// falls back to its master offset.
    pub fn data_offset(&self) -> u64 {
        match self.offset() {
            0 | Self::NO_OFFSET => self.primary_offset,
            offset => offset,
        }
    }

    /// Returns the position of the instance's data, or `None` without replication ids.
    pub fn position(&self) -> Option<ReplicationPosition> {
        Some(ReplicationPosition { replid: self.lineage.as_ref()?.replid.clone(), offset: self.data_offset() })
    }

    /// Returns where the current timeline branched off, if the instance still reports that.
    pub fn fork_position(&self) -> Option<ReplicationPosition> {
        Fork::of(self).map(|fork| fork.position())
    }
}

impl Fork {
    /// The last byte before the fork.
    pub fn position(&self) -> ReplicationPosition {
        ReplicationPosition { replid: self.replid.clone(), offset: self.first.saturating_sub(1) }
    }
}

impl Timelines {
    /// The forks in the record of a group, and those that these instances report.
    pub fn of<'a>(group: &Group, instances: impl IntoIterator<Item = &'a InstanceInfo>) -> Self {
        let mut timelines = Self::default();
        if let Some(Lineage { replid, replid2 }) = group.primary_lineage() {
            let mut forks = group.switches.iter().rev().filter_map(|switch| switch.fork.as_ref());
            if let Some(fork) = forks.find(|fork| Some(&fork.replid) == replid2.as_ref()) {
                timelines.add(replid.clone(), fork.position());
            }
        }
        for info in instances {
            if let Some((lineage, parent)) = info.lineage.as_ref().zip(info.fork_position()) {
                timelines.add(lineage.replid.clone(), parent);
            }
        }
        timelines
    }

    /// Records that timeline `replid` branched off at `parent`.
    pub fn add(&mut self, replid: Arc<str>, parent: ReplicationPosition) {
        self.0.insert(replid, parent);
    }

    /// Compares two data sets by their last common byte.
    pub fn compare(&self, own: &ReplicationPosition, other: &ReplicationPosition) -> Relation {
        let common = self.ancestry(own).find_map(|one| {
            let same = self.ancestry(other).find(|two| two.replid == one.replid)?;
            Some(one.offset.min(same.offset))
        });
        common.map_or(Relation::Unknown, |common| Relation::Related {
            own: own.offset.saturating_sub(common),
            other: other.offset.saturating_sub(common),
        })
    }

    /// Returns a position and the forks before it, the newest first, each with the last byte that the position has of it.
    pub fn path(&self, end: &ReplicationPosition) -> Vec<ReplicationPosition> {
        let mut path = Vec::from_iter(self.ancestry(end).cloned());
        // A replica takes its new primary's id before it has reached the fork.
        for at in 1..path.len() {
            path[at].offset = path[at].offset.min(path[at - 1].offset);
        }
        path
    }

    /// A position and the forks before it, the newest first. Bounded, because instances may report a cycle.
    fn ancestry<'a>(&'a self, end: &'a ReplicationPosition) -> impl Iterator<Item = &'a ReplicationPosition> {
        std::iter::successors(Some(end), |at| self.0.get(&at.replid)).take(self.0.len() + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(replid: &str, offset: u64) -> ReplicationPosition {
        let replid = replid.into();
        ReplicationPosition { replid, offset }
    }

    fn tree() -> Timelines {
        let mut timelines = Timelines::default();
        timelines.add("second".into(), at("first", 100));
        timelines.add("third".into(), at("second", 200));
        timelines.add("stray".into(), at("first", 80));
        timelines
    }

    #[test]
    fn data_sets_are_compared_at_their_last_common_byte() {
        let cases = [
            (at("first", 90), at("first", 90), (0, 0)),
            (at("first", 90), at("third", 250), (0, 160)),
            (at("first", 130), at("second", 100), (30, 0)),
            (at("first", 130), at("third", 250), (30, 150)),
            (at("stray", 85), at("third", 250), (5, 170)),
        ];
        for (one, two, (own, other)) in cases {
            assert_eq!(tree().compare(&one, &two), Relation::Related { own, other });
            let (own, other) = (other, own);
            assert_eq!(tree().compare(&two, &one), Relation::Related { own, other });
        }
    }

    #[test]
    fn without_a_common_ancestor_nothing_is_known() {
        let mut timelines = tree();
        assert_eq!(timelines.compare(&at("fresh", 9), &at("third", 250)), Relation::Unknown);
        timelines.add("first".into(), at("third", 1));
        let with_a_cycle = timelines.compare(&at("third", 250), &at("fresh", 9));
        assert_eq!(with_a_cycle, Relation::Unknown);
    }
}
