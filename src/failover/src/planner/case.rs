//! The named cases of the [rules](super::rules). `docs/internals/failover-policy.md` lists them in the same words.
//!
//! The last case of a plan decides. An outage or a request comes before it as a case of its own; a restart or a restore is part of its name.

use std::fmt;

macro_rules! cases {
    ($($case:ident = $name:literal,)*) => {
        /// The reason for a decision, as `cfgserver status GROUP` and the log name it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Case {
            $(#[doc = $name] $case,)*
        }

        impl Case {
            pub const ALL: &[Self] = &[$(Self::$case,)*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$case => $name,)*
                }
            }
        }
    };
}

cases! {
    // Why the primary is to be replaced: steps/no_failover.rs.
    PrimaryDown = "the primary is down",
    ProcessEnded = "the primary's process seems to have ended",
    PrimaryDemoted = "the primary has become a replica",
    Requested = "an operator or a maintenance operation has requested it",
    FailoverOff = "automatic failover is off",

    // rules/ended_primary.rs
    StillLinked = "a replica is still connected to the primary",
    NoCompleteReplica = "no eligible replica was connected to the end",

    // rules/outage.rs and rules/adoption.rs
    StuckInFailover = "the primary is stuck in its own FAILOVER",
    Backoff = "the flapping backoff is in force",
    FollowsMaster = "the primary replicates from a member that is a master",
    PromotedByHand = "an operator has promoted a replica",
    SwitchObserved = "another member has been made the primary",
    PrimaryMayReappear = "the primary may reappear, as its replica has",
    DemotedWithData = "the demoted primary still has the data",
    NoEligibleReplica = "no replica is eligible",
    PrimaryIsBack = "the primary is back before a failover",

    // rules/waiting.rs
    ConnectedToTheEnd = "the best replica was connected to the end",
    LacksNoKnownWrite = "the best replica lacks no known write",
    NobodyHasMore = "no instance can return with more data",
    KnownGap = "waiting as many seconds as the best replica lacks",
    UnknownGap = "waiting the full time, because the gap is unknown",
    PrimaryMayRestart = "waiting for the primary to restart with its files",
    LossNeverAccepted = "waiting for an operator, because no loss is accepted",
    WritesOnDisk = "waiting for an instance that has the missing writes on its disk",
    WaitIsOver = "the wait for the missing writes is over",

    // rules/restarted_primary.rs: a replica replaces the primary.
    ReplicaHasTheKeys = "the primary restarted empty, and a replica has the keys",
    MoreThanWrittenSince = "a replica has more beyond the primary's snapshot than clients have written since",
    WrittenToByHand = "clients have written to a replica that restarted as a master",
    PredecessorHasFiles = "the primary persists nothing, and its predecessor has newer files",
    ConnectedUntilRestart = "the primary's snapshot shows no position, and a replica was connected to the end",
    // The comparison has to wait.
    ReplicaMayReturn = "waiting for a replica that may have more than the restarted primary",
    // The primary stays. The replicas' reasons follow the first of these.
    RestartedPrimaryStays = "the restarted primary stays",
    NotTheGroupsData = "the replica is not known to have the group's data",
    OutdatedSyncFile = "the replica has only the file of an old full resync",
    AlreadyResynced = "the replica has already resynced from the restarted primary",
    NoMoreKeys = "the replica has no keys that the primary lacks",
    FollowsRemotePromotion = "the replica follows an instance that was promoted in another region",
    KeysMayHaveExpired = "the primary's keys may have expired or been deleted",
    TooLate = "the restarted primary has served for too long",
    ReplicaIsStale = "the replica is stale, and clients have written since the restart",
    SnapshotHasAll = "the primary's snapshot has all that the replica has",
    ClientsWroteMore = "clients have written more since the restart than the replica would save",
    NoPosition = "the primary's files show no position to compare",
    ReplicaShowsNoPosition = "the replica's data shows no position to compare",

    // rules/start.rs
    NewerThanFiles = "the primary is about to start with older files than a replica has",
    AboutToStartEmpty = "the primary is about to start empty, and a replica has the keys",

    // rules/recovery.rs, with `confirming-replicas`
    HasEveryConfirmedWrite = "the primary has restarted, and a replica has every confirmed write",
    AlreadyServes = "the primary has restarted without its fence, or during a pause",
    AwaitingMembers = "the primary has restarted, and not all members have shown their data",
    BestData = "the primary has restarted, and the member with the best data takes over",

    // rules/restore.rs
    RestoreConfirmed = "after a restore, the recorded primary has the data and no successor",
    RestoreSuccessor = "after a restore, one master has succeeded the recorded primary",
    RestoreLaterHistory = "after a restore, a replica has a later history than the restarted primary",
    RestoreBestCopy = "after a restore and a power cut, one replica has the latest data",
    RestoreAwaitsMembers = "after a restore, the nodes have yet to reach the other members",
    RestoreUndecided = "after a restore, the members do not show which is the primary",
}

/// A rule's answer: what is to happen, and the case that says so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Decision<T> {
    pub(crate) case: Case,
    pub(crate) outcome: T,
}

impl Case {
    pub(crate) fn so<T>(self, outcome: T) -> Decision<T> {
        Decision { case: self, outcome }
    }

    /// Formats the cases of one plan.
    pub fn join(cases: &[Self]) -> String {
        Vec::from_iter(cases.iter().map(|case| case.name())).join("; ")
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
