//! Seeds that are known to fail, each with its cause. A test fails when one passes, or fails for another reason.

use crate::record::Story;
use crate::runner::Simulator;
use crate::{confirmed_writes, groups, joined, redis_clusters, workloads};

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
        simulator: &confirmed_writes::SIMULATOR,
        seed: 2_943_380_972_000_009_257,
        variant: 0,
        invariant: "80 s after the last fault: shard-1: A0 does not follow A2",
        cause: "The new primary restarts empty while the other replica still follows the restarted old one. Neither can show what it \
            confirmed, so the group waits for an operator, and no instance has the stream by which status would name one to promote",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 1_477_334_207_000_014_835,
        variant: 0,
        invariant: "65 s after the last fault: shard-1: A0 is no primary",
        cause: "One of two replicas restarts with the primary, under cfgserver run. The other has every write that two \
            confirmed, but the protection in force was one, and no sample shows it to be newer than the primary's \
            snapshot",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 2_080_625_838_000_004_123,
        variant: 71,
        invariant: "60 s after the last fault: A1 has Minimum",
        cause: "The nodes are restored just after a failover, from a backup from before it. The group waits for an operator, and \
            the former primary keeps its minimum",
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
        simulator: &confirmed_writes::SIMULATOR,
        seed: 844_346_117_000_015_217,
        variant: 8,
        invariant: "65 s after the last fault: A0 has Minimum",
        cause: "With a setting of 2, the primary restarts empty, one replica copies it, and another restarts from files that show no \
            position. No write is lost, and status names the command",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 844_346_117_000_016_041,
        variant: 14,
        invariant: "confirmed writes survive: A2 lacks",
        cause: "On Redis 6, the primary restarts without keys, and two replicas copy it before they are disconnected. They confirm a write \
            that leaves no key, so they look emptied, and a replica of the earlier process is promoted",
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
        simulator: &confirmed_writes::SIMULATOR,
        seed: 2_092_044_032_000_008_717,
        variant: 738,
        invariant: "60 s after the last fault: shard-1: A0 is no primary",
        cause: "The primary crashes just after the former one has returned as a replica, which cannot show what it confirmed. The \
            primary returns at another address, and the group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 2_092_044_032_000_011_209,
        variant: 754,
        invariant: "60 s after the last fault: shard-1: A1 is not at",
        cause: "All instances restart empty at each other's addresses, and the primary then moves again, to other paths. Its host name is \
            not followed to a server with other files, and no replica was in sync with the group",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 7_033_975,
        variant: 5_047,
        invariant: "one primary takes writes",
        cause: "With a setting of 2, the isolated primary's only replica loses its host and reconnects within the lease. Redis counts \
            both connections, and accepts unconfirmed writes for another second",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 2_494_009_890_000_018_959,
        variant: 796,
        invariant: "60 s after the last fault: shard-1: A1 is no primary",
        cause: "The setting is turned off after a restore from an old backup, and the last primary has lost its data. No replica shows \
            a replication id that the backup knows",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 1_477_334_207_000_017_799,
        variant: 13,
        invariant: "the primary keeps taking writes",
        cause: "The leader dies right after a promotion, which the next one aborts because the candidate is cut off. The old primary \
            starts with its minimum, and without a replica",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 1_477_334_207_000_016_467,
        variant: 684,
        invariant: "confirmed writes survive: A1 has the confirmed",
        cause: "On Redis 6, the primary restarts empty at a new address and takes writes, while the replica with the most data has \
            restarted too. Nothing shows that it loaded nothing, so it is accepted, and the other replica is attached to it. The \
            loss is reported",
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
        simulator: &confirmed_writes::SIMULATOR,
        seed: 1_357_386_989_000_002_347,
        variant: 3,
        invariant: "one primary takes writes",
        cause: "With a setting of 2, a replica of a former primary that restarted behind a partition loses its host and reconnects. \
            Redis counts both connections",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 1_357_386_989_000_002_398,
        variant: 0,
        invariant: "one primary takes writes",
        cause: "With a setting of 2, Redis counts both connections of a replica that reconnects to the isolated primary within the \
            lease",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 1_357_386_989_000_003_051,
        variant: 2,
        invariant: "65 s after the last fault: A0 has Minimum",
        cause: "With a setting of 2, the primary restarts empty, one replica copies it, and the candidate restarts from files that \
            show no position. No write is lost, and the group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 1_357_386_989_000_005_024,
        variant: 0,
        invariant: "65 s after the last fault: shard-1: A0 is no primary",
        cause: "The nodes are restored while a failover has disconnected the only replica. Nothing shows that it has as much as the \
            files of the primary, which waits under cfgserver run for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 1_357_386_989_000_007_223,
        variant: 7,
        invariant: "60 s after the last fault: A0 has Minimum",
        cause: "The nodes are restored just after a failover, from a backup that is several switches old. The new primary has no \
            replica yet, and the group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 1_357_386_989_000_014_744,
        variant: 1,
        invariant: "confirmed writes survive: A1 lacks",
        cause: "The primary loses its data, and the only replica with the last write has restarted from files that show no position. \
            That write has emptied a queue, so the replica looks emptied, and another one, also without keys, is promoted",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 4_192_430_023_000_009_213,
        variant: 0,
        invariant: "60 s after the last fault: shard-1: A0 is no primary",
        cause: "The nodes are restored while a failover has disconnected the only replica. The primary waits under cfgserver run for \
            an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 4_192_430_023_000_012_418,
        variant: 0,
        invariant: "80 s after the last fault: A0 has Minimum",
        cause: "With a setting of 2, the primary and one replica restart from files that show no position. The other replica has \
            priority 0. No write is lost, and status names the command",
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
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_535_807_312_000_001_982,
        variant: 5_074,
        invariant: "confirmed writes survive: a1 lacks",
        cause: "The primary loses its data, and its only replica restarts from an old snapshot. The later writes are left only on \
            instances that an operator has removed from the group",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_535_807_312_000_013_655,
        variant: 0,
        invariant: "confirmed writes survive: A1 has the confirmed",
        cause: "The primary restarts empty after clients have emptied its queue. The only replica with keys was cut off before that, so \
            its keys count as deleted. The loss is reported",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_535_807_312_000_005_853,
        variant: 0,
        invariant: "60 s after the last fault: shard-1: A0 is no primary",
        cause: "The nodes are restored while the primary hangs, and it crashes before they have seen it. It then waits under cfgserver \
            run for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_535_807_312_000_012_409,
        variant: 5_007,
        invariant: "60 s after the last fault: shard-1: A2 is no primary",
        cause: "The nodes are restored during a failover, from a backup that is several switches old, and the setting is turned off. No \
            instance shows a replication id that the backup knows",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 2_173_202_636_000_009_061,
        variant: 62,
        invariant: "confirmed writes survive: A2 lacks",
        cause: "On Redis 6, the primary restarts with an emptied queue, which looks like lost data. A replica syncs with it and confirms \
            writes that leave no key, and a replica of the earlier process is promoted",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 2_173_202_636_000_016_053,
        variant: 2,
        invariant: "confirmed writes survive: A1 has the confirmed",
        cause: "The primary restarts empty during the first sync of its only replica, and is accepted. The replica then finishes \
            loading, and counts as never in sync",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 2_173_202_636_000_002_609,
        variant: 3,
        invariant: "60 s after the last fault: shard-1: A1 is no primary",
        cause: "The nodes are restored while a failover has disconnected the replicas. The primary waits under cfgserver run for an \
            operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 2_173_202_636_000_014_861,
        variant: 18,
        invariant: "65 s after the last fault: shard-1: A0 is no primary",
        cause: "The nodes are restored while a failover has disconnected the replicas. The primary waits under cfgserver run for an \
            operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 2_173_202_636_000_005_965,
        variant: 5_078,
        invariant: "1275 s after the last fault: shard-1: A2 is no primary",
        cause: "The primary restarts under cfgserver run while a former primary is a confirmer, and not yet demoted. That one cannot \
            show what it confirmed, and the group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 2_173_202_636_000_007_148,
        variant: 0,
        invariant: "80 s after the last fault: A0 has Minimum",
        cause: "On Redis 6, the primary restarts from a snapshot that has every write, but shows no position. One of two replicas has \
            restarted too, and the group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_002_813,
        variant: 6,
        invariant: "60 s after the last fault: shard-1: A2 is no primary",
        cause: "The primary restarts under cfgserver run before a former primary vouches as a confirmer, and the group waits for an \
            operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_003_970,
        variant: 0,
        invariant: "confirmed writes survive: A1 has the confirmed",
        cause: "The primary of a pair loses its data repeatedly, and the replica restarts from files that show no position. It does not \
            replace the emptied primary. The loss is reported",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_004_396,
        variant: 0,
        invariant: "60 s after the last fault: shard-1: A0 is no primary",
        cause: "The nodes are restored while a failover has disconnected the replicas. The primary waits under cfgserver run for an \
            operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_004_851,
        variant: 0,
        invariant: "one primary takes writes",
        cause: "With a setting of 2, Redis counts both connections of a replica that reconnects to the isolated primary within the lease",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_005_157,
        variant: 20,
        invariant: "65 s after the last fault: A2 has Minimum",
        cause: "The primary restarts with a whole append-only file, whose last writes have shortened a queue. It seems to lack keys, no \
            replica is proven to have every confirmed write, and the group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_007_657,
        variant: 0,
        invariant: "80 s after the last fault: shard-1: A0 is no primary",
        cause: "The nodes are restored while a failover has disconnected the replicas. The primary waits under cfgserver run for an \
            operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_012_336,
        variant: 0,
        invariant: "60 s after the last fault: A0 has Minimum",
        cause: "The primary restarts with a whole append-only file, whose last writes have shortened a queue. It seems to lack keys, no \
            replica is proven to have every confirmed write, and the group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_012_505,
        variant: 640,
        invariant: "60 s after the last fault: A1 has Minimum",
        cause: "On Redis 6, the primary restarts from an old snapshot, and no replica is proven to have every confirmed write. No write \
            is lost, and status names the command",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_012_683,
        variant: 84,
        invariant: "60 s after the last fault: A0 has Minimum",
        cause: "With a setting of 2, the primary restarts empty, one replica copies it, and another restarts from files that show no \
            position. The group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_014_352,
        variant: 5_091,
        invariant: "65 s after the last fault: A1 has Minimum",
        cause: "The primary restarts from files that show no position, and the only replica with its writes has priority 0. The group \
            waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_014_983,
        variant: 0,
        invariant: "60 s after the last fault: A0 has Minimum",
        cause: "On Redis 6, the primary restarts from an old snapshot, and no replica is proven to have every confirmed write. No write \
            is lost, and status names the command",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_016_633,
        variant: 0,
        invariant: "60 s after the last fault: shard-1: A1 is no primary",
        cause: "The primary restarts under cfgserver run before a former primary vouches as a confirmer, and the group waits for an \
            operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 3_388_605_128_000_017_514,
        variant: 292,
        invariant: "60 s after the last fault: A1 has Minimum",
        cause: "Both instances of a pair restart just after a promotion, the primary twice. Neither shows a replication id that is on \
            record, and the group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 371_677_403_000_005_458,
        variant: 0,
        invariant: "60 s after the last fault: A2 has Minimum",
        cause: "On Redis 6, a new primary restarts from files that show no position, before every possible confirmer has synced with it. \
            The group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 371_677_403_000_006_784,
        variant: 0,
        invariant: "60 s after the last fault: A0 has Minimum",
        cause: "On Redis 6, the primary restarts from files that show no position, and a replica has restarted or resynced. The group \
            waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 371_677_403_000_010_295,
        variant: 24,
        invariant: "65 s after the last fault: shard-1: A0 serves",
        cause: "The nodes are restored from a backup that is several switches old, while the primary is down. It returns with \
            replication ids that the backup does not know, and is not adopted",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 371_677_403_000_013_059,
        variant: 0,
        invariant: "confirmed writes survive: A2 has the confirmed",
        cause: "The primary restarts empty after clients have emptied its queue. The replicas lack those deletions, so their keys count \
            as deleted. The loss is reported",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 371_677_403_000_013_402,
        variant: 0,
        invariant: "60 s after the last fault: shard-1: A0 is no primary",
        cause: "The nodes are restored while a failover has disconnected the replicas. The primary waits under cfgserver run for an \
            operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 371_677_403_000_016_978,
        variant: 0,
        invariant: "65 s after the last fault: shard-1: A0 is no primary",
        cause: "The nodes are restored while a failover has disconnected the replicas. The primary waits under cfgserver run for an \
            operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 371_677_403_000_017_812,
        variant: 36,
        invariant: "confirmed writes survive: A0 has the confirmed",
        cause: "On Redis 6, the primary restarts, and clients empty its queue before the replicas are attached again. It then restarts \
            empty, which matches its last state, and the replicas are attached to it. The loss is reported",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 371_677_403_000_018_181,
        variant: 10,
        invariant: "60 s after the last fault: A1 has Minimum",
        cause: "On Redis 6, a new primary restarts from files that show no position, before every possible confirmer has synced with it. \
            The group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 371_677_403_000_018_300,
        variant: 0,
        invariant: "60 s after the last fault: A0 has Minimum",
        cause: "The primary is cut off just after a replica has joined, before that one vouches as a confirmer. It restarts with an \
            emptied queue, and the group waits for an operator",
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
        simulator: &confirmed_writes::SIMULATOR,
        seed: 589,
        variant: 0,
        invariant: "80 s after the last fault: A0 has Minimum",
        cause: "The primary is cut off just after a replica has joined, before that one vouches as a confirmer. It restarts from files \
            that show no position, and the group waits for an operator",
    },
    ExpectedFailure {
        simulator: &confirmed_writes::SIMULATOR,
        seed: 1_477_334_207_000_000_778,
        variant: 64,
        invariant: "60 s after the last fault: shard-1: A0 is no primary",
        cause: "The nodes are restored in the middle of a switchover, from a backup that is several switches old. No instance shows a \
            replication id that the backup knows, and the group waits for an operator",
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
