//! Seeds that are known to fail, each with its cause. A test fails when one passes, or fails for another reason.

use crate::record::Story;
use crate::runner::Simulator;
use crate::{groups, workloads};

pub(crate) struct ExpectedFailure {
    pub(crate) simulator: &'static Simulator,
    pub(crate) seed: u64,
    invariant: &'static str,
    cause: &'static str,
}

const LEFTOVER_SNAPSHOT: &str = "Redis 6.2 does not show what it loaded. A primary without persistence that loaded the snapshot of its \
    last full sync, and has had more changes than it has keys, looks like one that started empty";

pub(crate) const ALL: &[ExpectedFailure] = &[
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 915_645,
        invariant: "a coordinated switch loses no acknowledged write",
        cause: "An operator promotes the candidate while Redis's FAILOVER runs, and the old primary hangs. That looks as if FAILOVER had \
            completed",
    },
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 43_705,
        invariant: "the last copy is not overwritten",
        cause: "The primary restarted without a position and with less than a replica. The report on the last switch is taken to cover \
            that replica, although its history ended with the restart",
    },
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 2_264_800_714_000_008_505,
        invariant: "a primary that restarted with its data stays",
        cause: "Redis before 4.0 has no replication ids, so a replica that missed the deletion of all keys is not compared with the others",
    },
    ExpectedFailure {
        simulator: &workloads::SIMULATOR,
        seed: 71_717,
        invariant: "old data is not promoted before the wait is over",
        cause: "The primary served for under half a second between two samples of its offset, and counts as idle",
    },
    ExpectedFailure {
        simulator: &workloads::SIMULATOR,
        seed: 1_160_482_123_000_003_484,
        invariant: "a primary that restarted with its data stays",
        cause: LEFTOVER_SNAPSHOT,
    },
    ExpectedFailure {
        simulator: &workloads::SIMULATOR,
        seed: 1_160_482_123_000_013_988,
        invariant: "a primary that restarted with its data stays",
        cause: LEFTOVER_SNAPSHOT,
    },
];

impl ExpectedFailure {
    pub(crate) fn check(&self) -> Result<(), String> {
        match (self.simulator.run)(self.seed, Story::default()).result {
            Err(found) if found.starts_with(self.invariant) => Ok(()),
            found => Err(format!("expected a failure ({}), and found {found:?}", self.cause)),
        }
    }
}
