//! Seeded defects for mutation testing: a test build enables one at a time, to prove that the
//! simulators detect it.
//!
//! In every other build [`is_on`] is a constant `false`.

listed_enum! {
    /// A deliberate bug that a test build can enable.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[repr(u8)]
    pub enum Mutation {
        /// A promotion is completed by any process that reports `role:master`.
        AnyProcessCompletes = 1,
        /// A command is applied although its group has changed since it was planned.
        MovedIsApplied,
        /// A vote counts for every primary of its group.
        VotesWithoutKey,
        /// Votes do not expire.
        VotesForEver,
        /// `+switch-master` is published when a switch is proposed.
        EventBeforeCommit,
        /// A new leader ignores the open failover.
        StageForgotten,
        /// An order is sent although the lease has ended.
        OrderAfterLease,
        /// A repair does not check the primary first.
        CarelessRepair,
        /// A member stays marked as in sync although its data has a different lineage.
        SyncedForEver,
        /// An address that was pushed to a subscriber is not recorded as sent.
        RepeatedSwitch,
        /// A stall of the node counts as time in which the instances were unreachable.
        StallJudged,
        /// An empty node forms a cluster without the nodes that have data.
        EmptyNodeFounds,
        /// Offsets are compared before writes on the old primary are paused.
        UnpausedOffsets,
        /// A busy primary is down as soon as a lost host.
        BusyIsDown,
        /// The last address that a connection was sent counts as proof that it got all earlier ones.
        NewestVouchesForAll,
        /// The run id of a quarantined process is recorded.
        QuarantinedOnRecord,
        /// Leadership is handed over without a cool-down.
        NoCoolDown,
        /// A coordinated failover promotes its candidate while the old primary is still a master.
        PromotedBeside,
        /// A replica with priority 0 can be promoted.
        PriorityZeroChosen,
        /// The replica with the smallest run id is promoted, however little data it has.
        OffsetIgnored,
        /// A node started from an outdated copy of its data directory does not check it against
        /// what its peers remember.
        OlderCopyServes,
        /// A new term begins although a vote for this node is still on its way to a slow disk.
        LateVoteDropped,
        /// Log entries are acknowledged before they are on the disk.
        AcknowledgedUnsynced,
        /// The topology document for proxies is not updated when a primary's address changes.
        TopologyKept,
        /// A server of a pool is named after the address of its primary, so that a switch moves keys.
        ServerNamedByAddress,
        /// A drain does not take into account which other hosts are drained.
        LastCopyDrained,
        /// Planned work does not wait while it is paused.
        PlannedWorkNeverWaits,
        /// Planned work moves primaries without pausing their writes.
        PlannedMoveLosesWrites,
        /// A drain does not end although its host is back.
        DrainForgotten,
        /// A joining instance loses its data although no operator allowed it to be discarded.
        JoinsWithOtherData,
        /// An instance becomes a member while its full resync is still running.
        JoinsBeforeItsCopy,
        /// An instance becomes a member after syncing data that is not known to be the group's.
        JoinsWithAnyCopy,
        /// Instances leave although others are not in sync.
        LeavesTheLastCopy,
        /// Instances join and leave during a failover.
        JoinsInAFailover,
        /// An instance that has left is not detached when it comes back as a master.
        LeftAndServes,
        /// A merge that starts over leaves its earlier copies in the target.
        MergeWithoutPurge,
        /// A merge does not delete a copied key that clients have deleted since.
        MergeKeepsDeletedKeys,
        /// A merge completes although a replica of its target lacks keys.
        MergeWithoutReplicas,
        /// A replica that is to leave never does.
        LeavingForgotten,
        /// A primary that comes back with an old snapshot stays the primary.
        OldSnapshotStays,
        /// Planned work does not wait for proxies that use a former primary.
        ProxiesLeftBehind,
        /// After a switch, a keeper retains writes that the new primary does not have.
        KeeperKeepsAll,
        /// The primary of a shard moves to a replica that was the primary less than four timeouts ago.
        ShardMovesBackTooSoon,
        /// The primary of a shard moves less than two timeouts after it was promoted.
        ShardMovesOnTooSoon,
        /// The next promotion in a Redis Cluster does not wait for the end of the last one.
        ShardsMoveTogether,
        /// A node of a Redis Cluster is removed before the spare that replaces it has the data.
        ForgetsBeforeTheCopy,
        /// Replicas are promoted without a vote although a majority of the primaries can vote.
        TakeoverWithMajority,
        /// A node takes a slot while its owner still has keys of it.
        SlotTakenWithKeysLeft,
        /// A key that two nodes have is overwritten, although it is not known which copy is right.
        DoubleKeyReplaced,
        /// The successor of a dead primary takes writes before it knows which of its keys have moved.
        SuccessorTakesWrites,
        /// A relay sends the writes that it has applied to the follower back to the decider.
        BatchesComeBack,
        /// A write of the follower is not compared with the writes of the decider that are on their way to it.
        CrossingWritesUnnoticed,
        /// The follower's in-flight writes are not replayed after a key is copied to it.
        CopyHidesWrites,
        /// A new relay assumes that its predecessor knew of all conflicts.
        RestartTrustsLastRelay,
        /// A batch that a new decider has partly applied is resent in full.
        PartOfBatchSentAgain,
        /// A delayed write overwrites a newer one.
        OlderWriteWins,
        /// A delayed reset is dropped if newer writes build on it.
        NewerWritesNotRepeated,
        /// A key expiry is relayed as a deletion.
        ExpiryPassedOn,
        /// A decider that has lost its mark continues to act as the decider.
        CopiedFromEmptySide,
        /// A relay knows only the fork that Redis still shows.
        RecordedForksIgnored,
        /// A side that has restarted from an outdated append-only file does not get its later writes back.
        OutdatedFileDecides,
        /// A history that a side has left is reported as lost from its first byte.
        WholeHistoryReported,
        /// The primary's `min-replicas-to-write` is lowered, and the log still says that it is in force.
        LoweredWithoutCommit,
        /// The primary keeps its `min-replicas-to-write` when its replicas are gone.
        MinimumNeverLowered,
        /// A replica is attached to the primary without a record that it can confirm writes.
        ConfirmerNotRecorded,
        /// Protection counts as raised, and replicas as replaced, before the others have the writes so far.
        TrustedTooEarly,
        /// A primary that writes without a replica is replaced.
        LonePrimaryReplaced,
        /// A failover does not wait for an unreachable replica that may have confirmed writes.
        AbsentConfirmerIgnored,
        /// A restarted replica counts as having what its former process confirmed.
        RestartedConfirmerVouches,
        /// Replicas stay connected to the old primary until its successor is promoted.
        ReplicasNotDisconnected,
        /// A successor is promoted before the old primary has begun to refuse writes.
        LeaseNotAwaited,
        /// A replica is promoted although another one has later writes that may be confirmed.
        LaggingCandidate,
        /// A candidate accepts writes before its promotion is committed.
        CandidateNotFenced,
        /// The order that saves a start fence rewrites no file.
        StartFenceNotSaved,
        /// A restarted primary gets its role back without a report that confirmed writes may be lost.
        RecoveryNotReported,
        /// The recovery from a restarted primary does not wait for members that are away.
        RecoveryDoesNotWait,
        /// The append-only file of a restarted primary is preferred to a replica that kept running.
        FileBeforeRunningReplica,
        /// A failover gives up writes that are known to be on a disk when its timer ends.
        DiskNotAwaited,
        /// A member that restarts with more than its group has is resynced.
        SurplusOverwritten,
        /// The replicas of a primary whose process has ended stay free to resync from the next one.
        ReplicasLeftExposed,
    }
}

#[cfg(feature = "mutations")]
static ON: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

/// Enables one defect for the whole process and disables all others.
#[cfg(feature = "mutations")]
pub fn enable_only(mutation: Option<Mutation>) {
    let number = mutation.map_or(0, |mutation| mutation as u8);
    ON.store(number, std::sync::atomic::Ordering::SeqCst);
}

#[cfg(feature = "mutations")]
pub fn is_on(mutation: Mutation) -> bool {
    ON.load(std::sync::atomic::Ordering::Relaxed) == mutation as u8
}

/// Whether this defect is switched on: never in this build.
#[cfg(not(feature = "mutations"))]
#[inline]
pub const fn is_on(_mutation: Mutation) -> bool {
    false
}
