//! Seeds that are known to fail, each with its cause. A test fails when one passes, or fails for another reason.

use crate::record::Story;
use crate::runner::Simulator;
use crate::{groups, joined, redis_clusters, workloads};

pub(crate) struct ExpectedFailure {
    pub(crate) simulator: &'static Simulator,
    pub(crate) seed: u64,
    pub(crate) variant: u64,
    invariant: &'static str,
    cause: &'static str,
}

pub(crate) const ALL: &[ExpectedFailure] = &[
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 915_645,
        variant: 0,
        invariant: "a coordinated switch loses no acknowledged write",
        cause: "An operator promotes the candidate while Redis's FAILOVER runs, and the old primary hangs. That looks as if FAILOVER had \
            completed",
    },
    ExpectedFailure {
        simulator: &workloads::SIMULATOR,
        seed: 11_025_736,
        variant: 16,
        invariant: "65 s after the last fault: shard-1: A0 is no primary",
        cause: "The nodes are restored from a backup that is two failovers old, and the primary then loses its data. Redis keeps two \
            replication ids, so no instance shows one that the backup knows",
    },
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 2_719_918_933_000_009_556,
        variant: 637,
        invariant: "only the committed candidate is promoted",
        cause: "Both replicas copy an emptied primary just before their promotions, which are aborted. One takes a write as a stray master, \
            and the other is promoted",
    },
    ExpectedFailure {
        simulator: &joined::SIMULATOR,
        seed: 3_112_202_700_068_008,
        variant: 0,
        invariant: "the sides differ",
        cause: "The follower gives a set an expiry time and removes its last member, while the decider adds another. The follower's key \
            is created anew without that time, and the decider's has it",
    },
    ExpectedFailure {
        simulator: &joined::SIMULATOR,
        seed: 844_365_664_000_003_473,
        variant: 0,
        invariant: "the addition b\"22\" is missing",
        cause: "The decider fails over, and loses the end of a batch that the follower has applied. That batch lacks earlier increments \
            of the key, so counting its commands takes the lost one for kept, and it is not sent back",
    },
    ExpectedFailure {
        simulator: &redis_clusters::SIMULATOR,
        seed: 2_655_263_809_000_000_120,
        variant: 0,
        invariant: "a primary loses a slot with keys",
        cause: "The source of a slot dies before it hears of the new owner, and returns as a replica 0.1 s before the whole cluster restarts \
            at new addresses. It then wins an election with its outdated slots",
    },
    ExpectedFailure {
        simulator: &workloads::SIMULATOR,
        seed: 3_471_317_869_000_002_489,
        variant: 282,
        invariant: "65 s after the last fault: shard-1: A1 does not follow A0",
        cause: "All instances restart from files that show no position, and clients empty the primary's queue before the replicas are \
            attached. No INFO shows a key again, so the replicas seem to have the only ones",
    },
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 3_983_297_469_000_000_182,
        variant: 0,
        invariant: "the last copy is not overwritten",
        cause: "An operator promotes an empty replica by hand while the primary hangs. It is adopted, and the old primary is pointed \
            at it before any client has written. The loss is reported",
    },
    ExpectedFailure {
        simulator: &workloads::SIMULATOR,
        seed: 3_305_859_948_000_002_724,
        variant: 1_171,
        invariant: "a primary with less data is not started",
        cause: "On Redis 6, the primary restarts twice under cfgserver run while the addresses change. The replica has copied the \
            process in between, which no node saw, so nothing proves that it has more",
    },
    ExpectedFailure {
        simulator: &workloads::SIMULATOR,
        seed: 3_305_859_948_000_012_565,
        variant: 226,
        invariant: "the last copy is not overwritten",
        cause: "The nodes are restored from a backup that lacks a failover, while the new primary is down. It returns as a replica \
            from its old configuration file, with one write that the former primary lacks",
    },
    ExpectedFailure {
        simulator: &workloads::SIMULATOR,
        seed: 3_305_859_948_000_013_603,
        variant: 149,
        invariant: "65 s after the last fault: shard-1: A1 is no primary",
        cause: "The nodes are restored from a backup that lacks a failover, after the new primary has restarted with other paths. No \
            instance shows a replication id that the backup knows",
    },
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 1_733_070_543_000_003_753,
        variant: 5_160,
        invariant: "the last copy is not overwritten",
        cause: "An unrelated server takes the address of the new primary 30 ms after its promotion, and all other instances restart \
            from files that show no position. They are pointed at it",
    },
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 1_733_070_543_000_007_123,
        variant: 0,
        invariant: "the best replica is chosen",
        cause: "The replica with the best priority was quarantined by identity strict when it was found. Another one with the same \
            data is promoted",
    },
    ExpectedFailure {
        simulator: &workloads::SIMULATOR,
        seed: 96_058_316_000_016_196,
        variant: 40,
        invariant: "65 s after the last fault: shard-1: A1 is no primary",
        cause: "On Redis 6, the former primary returns with other paths, and is quarantined. The new primary restarts as its replica, \
            from an old configuration file, so all members copy a quarantined instance and wait for an operator",
    },
    ExpectedFailure {
        simulator: &redis_clusters::SIMULATOR,
        seed: 1_635_172_166_000_000_039,
        variant: 0,
        invariant: "a primary loses a slot with keys",
        cause: "The replica of a slot's source restarts 50 ms after the move, and the source dies half a second later. The replica wins \
            the election with its outdated slots, and the new owner deletes the keys",
    },
    ExpectedFailure {
        simulator: &workloads::SIMULATOR,
        seed: 1_568,
        variant: 0,
        invariant: "a primary that restarted with its data stays: A0 replaces A1",
        cause: "The successor of a primary that loads for a minute crashes too, and restarts from an old snapshot. It serves until the \
            first has loaded, and is then replaced, because it has fewer writes",
    },
    ExpectedFailure {
        simulator: &groups::SIMULATOR,
        seed: 7_300_586,
        variant: 0,
        invariant: "a failover is opened by a quorum of votes",
        cause: "The primary restarts within 0.2 s. Two nodes vote that its process has ended when they are connected again and have no \
            INFO of the new one yet. The process has ended, but the invariant does not count a node in that state",
    },
];

impl ExpectedFailure {
    pub(crate) fn check(&self) -> Result<(), String> {
        match (self.simulator.run)(self.seed, Story::default().in_variant(self.variant)).result {
            Err(found) if found.starts_with(self.invariant) => Ok(()),
            found => Err(format!("expected a failure ({}), and found {found:?}", self.cause)),
        }
    }
}
