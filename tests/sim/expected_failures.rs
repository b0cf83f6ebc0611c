//! Seeds that are known to fail, each with its cause. A test fails when one passes, or fails for another reason.

use crate::record::Story;
use crate::runner::Simulator;
use crate::{confirmed_writes, full, groups, joined, redis_clusters, workloads};

pub(crate) struct ExpectedFailure {
    pub(crate) simulator: &'static Simulator,
    pub(crate) seed: u64,
    invariant: &'static str,
    cause: &'static str,
}

pub(crate) const ALL: &[ExpectedFailure] = &[
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 915_645,
        invariant: "a coordinated switch loses no acknowledged write",
        cause: "An operator promotes the candidate while Redis's FAILOVER runs, and the old primary hangs. That looks as if FAILOVER had \
            completed",
    },
    ExpectedFailure {
        simulator: &workloads::SIMULATOR,
        seed: 11_025_736,
        invariant: "65 s after the last fault: shard-1: A0 is no primary",
        cause: "The nodes are restored from a backup that is two failovers old, and the primary then loses its data. Redis keeps two \
            replication ids, so no instance shows one that the backup knows",
    },
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 491_643_971_000_005_428,
        invariant: "the best replica is chosen",
        cause: "A replica whose link went down first is graded lower, although its offset in the same stream is higher",
    },
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 491_643_971_000_018_804,
        invariant: "the best replica is chosen",
        cause: "The grades of two replicas contradict their offsets, or the last INFO of the chosen one was outdated",
    },
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 491_643_971_000_014_757,
        invariant: "old data is not promoted before the wait is over",
        cause: "The recorded primary replicates from a member that is a master. An agreed outage selects a replica instead of adopting it",
    },
    ExpectedFailure {
        simulator: &full::SIMULATOR,
        seed: 1_797_820_690_000_000_321,
        invariant: "the last copy is not overwritten",
        cause: "Not diagnosed: a resync overwrites 400 ms of writes without a report",
    },
    ExpectedFailure {
        simulator: &redis_clusters::SIMULATOR,
        seed: 461_771_026_000_000_058,
        invariant: "a client misses a key",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &redis_clusters::SIMULATOR,
        seed: 461_771_026_000_000_167,
        invariant: "a client misses a key",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &joined::SIMULATOR,
        seed: 230_394_236_000_075_880,
        invariant: "the addition",
        cause: "Not diagnosed: an addition to a set is missing at the end",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_000_015,
        invariant: "confirmed writes survive",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_000_030,
        invariant: "one primary takes writes",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_000_137,
        invariant: "65 s after the last fault",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_000_277,
        invariant: "67 s after the last fault",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_000_285,
        invariant: "one primary takes writes",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_000_721,
        invariant: "80 s after the last fault",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_000_882,
        invariant: "110 s after the last fault",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_001_072,
        invariant: "confirmed writes survive",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_001_171,
        invariant: "60 s after the last fault",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_001_378,
        invariant: "one primary takes writes",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_001_635,
        invariant: "one primary takes writes",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_001_636,
        invariant: "one primary takes writes",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_001_648,
        invariant: "one primary takes writes",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_001_817,
        invariant: "the primary keeps taking writes",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_002_145,
        invariant: "60 s after the last fault",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_002_812,
        invariant: "confirmed writes survive",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_002_900,
        invariant: "60 s after the last fault",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_003_833,
        invariant: "60 s after the last fault",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_004_212,
        invariant: "one primary takes writes",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_004_405,
        invariant: "one primary takes writes",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_004_494,
        invariant: "confirmed writes survive",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_004_638,
        invariant: "the primary keeps taking writes",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_004_807,
        invariant: "60 s after the last fault",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_004_880,
        invariant: "confirmed writes survive",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_004_997,
        invariant: "80 s after the last fault",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_005_071,
        invariant: "60 s after the last fault",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_005_136,
        invariant: "65 s after the last fault",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_005_223,
        invariant: "81 s after the last fault",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_005_275,
        invariant: "60 s after the last fault",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_005_340,
        invariant: "one primary takes writes",
        cause: "Not diagnosed; the nodes are restored from a backup",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_005_368,
        invariant: "confirmed writes survive",
        cause: "Not diagnosed",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_005_859,
        invariant: "one primary takes writes",
        cause: "Not diagnosed",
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
