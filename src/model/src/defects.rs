//! Seeded defects: a test build switches on one at a time, to prove that the simulators find it.
//!
//! In every other build [`is_on`] is a constant `false`.

listed_enum! {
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
        /// A member stays marked as in sync although its data has another lineage.
        SyncedForEver,
        /// An address that was pushed to a subscriber is not recorded as sent.
        RepeatedSwitch,
        /// A stall of the node counts as silence of the instances.
        StallJudged,
        /// An empty node forms a cluster without the nodes that have data.
        EmptyNodeFounds,
        /// Offsets are compared before the writes of the old primary are paused.
        UnpausedOffsets,
        /// The brake on flapping waits from the start of the leadership, not from the last switch.
        BrakeOfLeader,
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
        /// A node that is started on an older copy of its data does not compare it with what its peers remember.
        OlderCopyServes,
        /// A node that was restarted votes at once, although a leader may rely on what it promised before.
        VotesAtOnce,
        /// A new term begins although a vote for this node is still on its way to a slow disk.
        LateVoteDropped,
        /// Log entries are acknowledged before they are on the disk.
        AcknowledgedUnsynced,
        /// An answer that takes longer than a heartbeat's interval is dropped, as openraft does by itself.
        SlowAnswersDropped,
        /// The document that proxies route by stays as it was when a primary gets another address.
        TopologyKept,
        /// A server of a pool is named after the address of its primary, so that a switch moves keys.
        ServerNamedByAddress,
        /// A drain does not take into account which other hosts are drained.
        LastCopyDrained,
        /// Planned work does not wait while it is paused.
        PlannedWorkNeverWaits,
        /// Planned work moves primaries without holding their writes back.
        PlannedMoveLosesWrites,
        /// A drain does not end although its host is back.
        DrainForgotten,
        /// An instance that joins loses its data although no operator gave that up.
        JoinsWithOtherData,
        /// An instance becomes a member while it still copies.
        JoinsBeforeItsCopy,
        /// An instance becomes a member with a copy of data that is not known to be the group's.
        JoinsWithAnyCopy,
        /// Instances leave although others are not in sync.
        LeavesTheLastCopy,
        /// Instances join and leave during a failover.
        JoinsInAFailover,
        /// An instance that has left is not detached when it comes back as a master.
        LeftAndServes,
        /// A replica that is to leave never does.
        LeavingForgotten,
        /// A primary that comes back with an old snapshot stays the primary.
        OldSnapshotStays,
        /// Planned work does not wait for proxies that use a former primary.
        ProxiesLeftBehind,
        /// A keeper goes on behind a new primary with what that does not have.
        KeeperKeepsAll,
        /// The primary of a shard moves to a replica that was the primary less than four timeouts ago.
        ShardMovesBackTooSoon,
        /// The primary of a shard moves less than two timeouts after it became that.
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
        /// The follower's writes in flight do not run again behind a copy.
        CopyHidesWrites,
        /// A new relay takes it that the last one knew all conflicts.
        RestartTrustsLastRelay,
        /// A batch that a new decider has in part is sent again as a whole.
        PartOfBatchSentAgain,
        /// A write that was held up replaces a younger one.
        OlderWriteWins,
        /// An expiry is passed on as a deletion.
        ExpiryPassedOn,
        /// A decider that has lost its mark goes on deciding.
        CopiedFromEmptySide,
    }
}

#[cfg(feature = "mutations")]
static ON: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

/// Switches one defect on for the whole process, and all others off.
#[cfg(feature = "mutations")]
pub fn switch(mutation: Option<Mutation>) {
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
