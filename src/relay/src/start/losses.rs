//! Finds where a side has lost writes that the other side never received.

use cfgserver_model::defects::{self, Mutation};

use super::ObservedSide;
use crate::mark::RelayMark;
use crate::stranded::StrandedRange;

/// The writes that a side may have lost before the other side had them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SideLosses {
    /// Where the keepers' archives have them, oldest first.
    pub stranded: Vec<StrandedRange>,
    /// Whether the side has left its history at a point that nothing shows.
    pub is_unknown: bool,
}

impl SideLosses {
    /// `mark` is the other side's. `is_overwritten`: the side's old writes are about to be replaced, wherever its copy of them ends.
    pub(super) fn of(side: &ObservedSide, other: &ObservedSide, mark: &RelayMark, is_overwritten: bool) -> Self {
        let history = &side.history;
        let own = side.mark.as_ref();
        let is_before_mark = own.is_none_or(|own| own.is_outdated_by(mark));
        // If the other side has gone back in time, its mark may be from before forks that a relay has dealt with.
        let is_mark_old = own.is_some_and(|own| mark.is_outdated_by(own) || mark.fill_generation < own.fill_generation);
        let kept = match history.shared_until(&mark.id, u64::MAX) {
            _ if is_overwritten => 0,
            Some(fork) => fork,
            None if is_before_mark => 0,
            // After a restart from an append-only file, the file decides what is lost.
            None => {
                return Self {
                    stranded: Vec::new(),
                    is_unknown: !history.is_interrupted_since(&mark.id) && !is_mark_old,
                };
            }
        };
        let may_deliver = side.mark.as_ref().is_none_or(|own| other.history.has_all_of(&own.id));
        let range = |id: &str, after: u64| match defects::is_on(Mutation::WholeHistoryReported) {
            true => StrandedRange { id: id.to_owned(), after: 0, may_deliver: false },
            false => StrandedRange { id: id.to_owned(), after, may_deliver },
        };
        let first = (kept != u64::MAX).then(|| range(&mark.id, mark.applied.max(kept)));
        let later = history.left_since(&mark.id).map(|fork| range(&fork.replid, fork.offset));
        let is_open = |range: &StrandedRange| {
            let fork = history.shared_until(&range.id, u64::MAX).filter(|_| is_mark_old);
            fork.zip(own).is_none_or(|(fork, own)| own.confirmed <= fork)
        };
        Self { stranded: first.into_iter().chain(later).filter(is_open).collect(), is_unknown: false }
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::RunId;
    use cfgserver_state::keepers::ReplicationIds;

    use super::*;
    use crate::SideHistory;

    #[test]
    fn a_fork_is_not_reported_again_when_the_other_side_returns_with_an_older_mark() {
        let ids = ReplicationIds { id: "promoted".to_owned(), former: Some(("former".to_owned(), 501)) };
        let mark = RelayMark { id: "former".to_owned(), applied: 400, ..RelayMark::default() };
        let stranded = |confirmed: u64| {
            let side = ObservedSide {
                mark: Some(RelayMark { confirmed, ..RelayMark::default() }),
                history: SideHistory::new(&ids, &RunId::new("process"), &[]),
                ..ObservedSide::default()
            };
            let losses = SideLosses::of(&side, &ObservedSide::default(), &mark, false);
            Vec::from_iter(losses.stranded.into_iter().map(|range| (range.id, range.after)))
        };
        assert_eq!(stranded(400), [("former".to_owned(), 500)]);
        assert_eq!(stranded(450), [("former".to_owned(), 500)], "no relay has passed the fork");
        assert_eq!(stranded(900), []);
    }
}
