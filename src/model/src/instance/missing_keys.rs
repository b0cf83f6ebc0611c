//! Compares the key counts of two instances at one replication offset. The thresholds for that are all here.

use std::fmt;

use crate::text::count;
use crate::{InstanceInfo, KeyCount};

/// Minimum number of replication stream bytes that write one key: `$1 k $0` in an MSET.
const KEY_BYTES: u64 = 12;

/// A replica with less than 1/N of the keys counts as empty.
const FAR_FEWER: u64 = 2;

/// Up to 1/N of the keys may differ for ordinary reasons, such as expired keys that a primary has
/// not removed yet (`active-expire-effort`).
pub const ORDINARY_PART: u64 = 4;

/// A difference of 1/N of the keys is not worth a warning.
const NEGLIGIBLE_PART: u64 = 100;

/// The key counts of a replica that has fewer keys than its primary had at the same offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingKeys {
    pub actual: u64,
    pub expected: u64,
}

impl fmt::Display for MissingKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = count(self.expected, "key");
        write!(f, "has only {} of {of}: it evicted the others, or they were deleted there", self.actual)
    }
}

impl MissingKeys {
    pub fn is_most(self) -> bool {
        self.actual < self.expected / FAR_FEWER
    }

    /// Compares a replica's key count with its primary's at the same or a later offset. Returns
    /// `None` if the difference is tolerable.
    pub fn between(has: KeyCount, wanted: KeyCount) -> Option<Self> {
        let written_later = wanted.offset.saturating_sub(has.offset) / KEY_BYTES;
        let may_differ = wanted.volatile_keys / ORDINARY_PART + wanted.keys / NEGLIGIBLE_PART + written_later;
        (has.keys.saturating_add(may_differ) < wanted.keys).then_some(Self { actual: has.keys, expected: wanted.keys })
    }
}

/// Whether a replica has dropped keys, given INFO of it and its primary from the same moment.
pub fn has_dropped_keys(replica: &InstanceInfo, primary: &InstanceInfo) -> bool {
    let counts = KeyCount::of(replica).zip(KeyCount::of(primary));
    counts.is_some_and(|(has, wanted)| MissingKeys::between(has, wanted).is_some())
}
