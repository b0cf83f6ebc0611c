//! How far a fill has come. A keeper passes that from one relay to the next in memory: a cursor of `SCAN` is valid only in one process of Redis.

use bytes::Bytes;

use crate::mark::RelayMark;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FillCheckpoint {
    /// The marks' `fill_generation`, which a relay without this checkpoint raises.
    pub(crate) generation: u64,
    /// The replication ids of the decider and the follower.
    pub(crate) ids: [String; 2],
    pub began_ms: u64,
    /// Whether an unfinished fill came before this one.
    pub is_repeated: bool,
    /// The number of keys on the decider and on the follower when the fill began.
    pub sizes: [u64; 2],
    /// Whether the follower had restarted without data, so that all its keys were new writes.
    pub has_only_new_keys: bool,
    /// Whether the decider gets all of the follower's own writes, and can lack only its own last ones.
    pub is_resync: bool,
    /// The keys before it are done. `None` at the beginning.
    pub position: Option<ScanPosition>,
}

impl FillCheckpoint {
    /// Whether this is a checkpoint of the fill that a side has last seen.
    pub fn is_of(&self, mark: &RelayMark) -> bool {
        self.generation == mark.fill_generation
    }
}

/// A place in the scan of a fill, which lists the decider's keys and then the follower's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPosition {
    pub finished_sides: usize,
    pub cursor: Bytes,
    pub listed: u64,
}
