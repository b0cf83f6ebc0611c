//! Situations in which no monitor can know enough, or in which the manual leaves the decision to an operator. Oracles recognise them by
//! what happened in the world, and a sweep counts each.

use super::Scene;

/// The leader acts on INFO that may be this old, its way included. Later changes are a race that no monitor can win.
pub(super) const KNOWN_MS: u64 = 3_500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    NoPosition,
    AfterRestore,
    NoHistory,
    RestartedUnseen,
    PromotedUnseen,
    StrangerAsPrimary,
    StrangerLikeMember,
    WrittenBeforeRepair,
    NeverSeenAsReplica,
    UnknownSource,
    PromotedAbroad,
    NotVouchedFor,
    OnlyKeys,
    NoRecentCopy,
    DemotedByHand,
    StrangerHasCopy,
    LoadsAfterLastInfo,
    DataOfAnotherGroup,
    OnlyNewKeys,
}

impl Limit {
    /// Counts the limit if it applies, and returns whether it does.
    pub(super) fn applies(self, scene: &dyn Scene, applies: bool) -> bool {
        if applies {
            scene.judges(self.name());
        }
        applies
    }

    fn name(self) -> &'static str {
        match self {
            Self::NoPosition => "limit: a replica does not show its position",
            Self::AfterRestore => "limit: a master has a history that the backup lacks",
            Self::NoHistory => "limit: a restarted primary shows no history, and fewer keys than a replica",
            Self::RestartedUnseen => "limit: a master restarts twice before the nodes have recorded it",
            Self::PromotedUnseen => "limit: a candidate saves and restarts before its promotion is committed",
            Self::StrangerAsPrimary => "limit: an unrelated server has the address of the primary",
            Self::StrangerLikeMember => "limit: an unrelated server shows no history, and may be a member",
            Self::WrittenBeforeRepair => "limit: a member restarts as an empty master, and is written to",
            Self::NeverSeenAsReplica => "limit: a master was never seen as a replica",
            Self::UnknownSource => "limit: a member replicates from or to an instance of no group",
            Self::PromotedAbroad => "limit: a member was promoted in another region",
            Self::NotVouchedFor => "limit: a new process in a group with identity strict",
            Self::OnlyKeys => "limit: a member has keys, and the restarted primary has none",
            Self::NoRecentCopy => "limit: no member with recent data runs",
            Self::DemotedByHand => "limit: an operator has made the primary of a split group a replica",
            Self::StrangerHasCopy => "limit: an unrelated server has replicated the group's data",
            Self::LoadsAfterLastInfo => "limit: a candidate begins to load a full resync after its last INFO",
            Self::DataOfAnotherGroup => "limit: a member has replicated the primary of another group",
            Self::OnlyNewKeys => "limit: the group's keys are gone, and a restarted member has new ones",
        }
    }
}
