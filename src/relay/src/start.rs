//! Plans the start of a relay: which side decides, at which offsets both streams are read, and
//! whether all keys are copied (a fill).
//!
//! | observed | plan |
//! |---|---|
//! | both marks, both histories | resume where the last relay stopped |
//! | a mark refers to offsets lost in a failover | resume where the new history begins |
//! | one side has no mark | that side follows and is filled; it is never copied from |
//! | an operator has asked to empty both sides | both are emptied with their first marks, then as without marks |
//! | no marks | fill the side that an operator has named, or an empty one |
//! | writes of one side cannot be read any more | that side decides, receives the other side's writes, and fills it |
//! | that side has also gone back in time, or it is true of both | the region that has taken over fills the other; otherwise an operator is asked |

use cfgserver_model::defects::{self, Mutation};
use cfgserver_state::keepers::ReplicationIds;

use super::mark::{BatchStamp, FillMode, RelayMark};
use super::stranded::StrandedRange;

/// The state of one side when a relay starts. The relay claims the first side, then the second,
/// then verifies that it still holds the first; otherwise the two marks could be from before and
/// after another relay's work.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedSide {
    pub mark: Option<RelayMark>,
    pub ids: ReplicationIds,
    /// Current offset of the side's replication stream.
    pub head: u64,
    /// Keepers have the side's stream only after this offset.
    pub retained_after: u64,
    /// Whether the side had no client keys at offset `head`.
    pub is_empty: bool,
    /// Whether the side's set of unsettled keys is non-empty.
    pub has_unsettled_keys: bool,
}

/// The configuration that operators have requested for a pair. Sides are given by index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DesiredRoles {
    pub epoch: u64,
    pub decider: usize,
    /// The side to overwrite if no mark proves either side complete, and the epoch of that request,
    /// which is executed only once.
    pub fill: Option<(usize, u64)>,
    /// The epoch of a request to empty both sides, which is executed only once; 0 if there is none.
    pub flush: u64,
}

/// Neither side is known to have all data, so an operator must choose which one to overwrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UndecidedError;

/// The roles, first marks and stream offsets with which a relay starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartPlan {
    /// Index of the deciding side.
    pub decider: usize,
    /// The first mark of each side. The decider's is written first.
    pub marks: [RelayMark; 2],
    /// For each side, the offset after which its stream is read.
    pub read_after: [u64; 2],
    /// The replication ids of each side.
    pub ids: [ReplicationIds; 2],
    /// The first marks are written after this time. A partition can put seconds between them and
    /// the relay's first step.
    pub planned_ms: u64,
    /// Whether each side is emptied together with its first mark.
    pub flushes: bool,
    /// For each side, where to look for writes that it has lost before the other side had them.
    pub stranded: [Option<StrandedRange>; 2],
}

/// Returns the highest offset, at most `offset`, that a side shares with history `id`. `None` if
/// the side does not know that history.
pub(super) fn shared_until(ids: &ReplicationIds, id: &str, offset: u64) -> Option<u64> {
    match &ids.former {
        _ if ids.id == id => Some(offset),
        Some((former, next)) if former == id => Some(offset.min(next.saturating_sub(1))),
        _ => None,
    }
}

impl RelayMark {
    /// Whether the other side, which has these ids, knows the history that this mark counts in.
    pub fn refers_to(&self, ids: &ReplicationIds) -> bool {
        shared_until(ids, &self.id, self.applied).is_some()
    }
}

/// Where forwarding of one side's writes can resume.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ResumePoint {
    /// The other side has the writes up to this offset, and the rest can be read.
    After(u64),
    Gone,
    Unknown,
}

/// Chooses the decider when both sides have all data up to their marks. A fill must not overwrite
/// writes that cannot be forwarded first; `None` if that is unavoidable and no operator has taken a
/// side.
fn choose_decider(last: usize, wished: usize, rests: [ResumePoint; 2], marks: [&RelayMark; 2]) -> Option<usize> {
    let source = match [last, 1 - last].map(|at| matches!(rests[at], ResumePoint::After(_))) {
        [_, true] => Some(last),
        [true, false] => Some(1 - last),
        [false, false] => None,
    };
    // A side that restarted from an older file cannot be the source: nothing shows which of its own writes it lost.
    let is_rolled_back = |at: usize| rests[at] == ResumePoint::Unknown && marks[at].applied < marks[1 - at].confirmed;
    source
        .filter(|at| !is_rolled_back(*at))
        .or((wished != last).then_some(wished))
}

/// Returns where the history continues that `side` has left, if `other`, with this mark, was still reading it.
fn stranded_range(side: &ObservedSide, other: &ObservedSide, mark: &RelayMark) -> Option<StrandedRange> {
    let (id, kept, is_known) = match (shared_until(&side.ids, &mark.id, u64::MAX), &side.ids.former) {
        (Some(u64::MAX), _) => return None,
        (Some(fork), _) => (&mark.id, fork, true),
        (None, _) if side.mark.is_none() => (&mark.id, 0, true),
        // It has left two histories since. Offsets continue, so a later fork is in one that the other side has never read.
        (None, Some((former, next))) if *next > mark.applied + 1 => (former, next - 1, true),
        (None, Some(_)) => (&mark.id, 0, false),
        // It has restarted from an append-only file, which does not show where it ends.
        (None, None) => return None,
    };
    let is_intact = |own: &RelayMark| shared_until(&other.ids, &own.id, u64::MAX) == Some(u64::MAX);
    Some(StrandedRange {
        id: id.clone(),
        after: mark.applied.max(kept),
        may_deliver: is_known && side.mark.as_ref().is_none_or(is_intact),
    })
}

impl StartPlan {
    /// Chooses the decider, the start offsets and the fill mode from the state of both sides. Fails
    /// if an operator must decide.
    pub fn plan(
        sides: &[ObservedSide; 2],
        wish: DesiredRoles,
        relay: u64,
        now_ms: u64,
    ) -> Result<Self, UndecidedError> {
        // Take the highest epoch: a failover can bring back a mark from before a fill request.
        let epochs = sides.iter().flat_map(|side| &side.mark).map(|mark| mark.epoch);
        let epoch = epochs.fold(wish.epoch, u64::max);
        let (flushes, epoch) = (wish.flush > epoch, epoch.max(wish.flush));
        let marks = [0, 1].map(|at| sides[at].mark.as_ref().filter(|mark| mark.epoch == epoch));
        let highest = |of: fn(&RelayMark) -> u64| marks.iter().flatten().map(|mark| of(mark)).max().unwrap_or(0);
        let (mut term, mut fills) = (highest(|mark| mark.term), highest(|mark| mark.fill_generation));
        let is_whole =
            |at: usize| marks[at].is_some_and(|mark| mark.filling == FillMode::No && mark.fill_generation == fills);
        let rests = [0, 1].map(|at| {
            let (side, mark) = (&sides[at], marks[1 - at]);
            match mark.and_then(|mark| shared_until(&side.ids, &mark.id, mark.applied)) {
                Some(applied) if applied > side.head => ResumePoint::Unknown,
                Some(applied) if applied < side.retained_after => ResumePoint::Gone,
                Some(applied) => ResumePoint::After(applied),
                None => ResumePoint::Unknown,
            }
        });
        let newest = (0..2).filter_map(|at| Some((at, marks[at].filter(|mark| mark.term == term)?)));
        let last = newest
            .map(|(at, mark)| if mark.is_decider { at } else { 1 - at })
            .next();
        let by_marks = last.and_then(|last| match marks {
            [Some(one), Some(other)] if is_whole(0) && is_whole(1) => {
                choose_decider(last, wish.decider, rests, [one, other])
            }
            _ if defects::is_on(Mutation::CopiedFromEmptySide) => Some(last),
            _ => [last, 1 - last].into_iter().find(|at| is_whole(*at)),
        });
        let decider = match by_marks {
            Some(decider) => decider,
            None if flushes => wish.decider,
            None => match wish.fill.filter(|(_, epoch)| *epoch > highest(|mark| mark.epoch)) {
                Some((filled, epoch)) if epoch <= wish.epoch => 1 - filled,
                Some((_, epoch)) => return Self::plan(sides, DesiredRoles { epoch, ..wish }, relay, now_ms),
                None if sides[1 - wish.decider].is_empty => wish.decider,
                None if sides[wish.decider].is_empty => 1 - wish.decider,
                None => return Err(UndecidedError),
            },
        };
        let follower = 1 - decider;
        term += u64::from(last != Some(decider));
        let applied = [0, 1].map(|at| match rests[at] {
            ResumePoint::After(applied) if marks[decider].is_some() => applied,
            _ => sides[at].head,
        });
        let mut first = [0, 1].map(|at| {
            let old = marks[at].filter(|_| matches!(rests[1 - at], ResumePoint::After(_)));
            let confirmed = marks[at].filter(|_| rests[at] != ResumePoint::Unknown || marks[1 - at].is_none());
            RelayMark {
                stamp: BatchStamp { relay, batch: 1 },
                epoch,
                term,
                is_decider: at == decider,
                id: sides[1 - at].ids.id.clone(),
                applied: applied[1 - at],
                conflicts_checked: old.map_or(u64::MAX, |old| old.conflicts_checked).min(applied[1 - at]),
                confirmed: confirmed.map_or(u64::MAX, |old| old.confirmed).min(applied[at]),
                ..RelayMark::default()
            }
        });
        let is_cut_short = first[follower].conflicts_checked < sides[decider].retained_after
            || first[follower].confirmed < sides[follower].retained_after;
        // Do not start at the oldest retained byte: only offsets from marks are known to be command boundaries.
        let readable = |at: usize, byte: u64, otherwise: u64| {
            if byte < sides[at].retained_after {
                otherwise
            } else {
                byte
            }
        };
        first[follower].confirmed = readable(follower, first[follower].confirmed, applied[follower]);
        first[follower].conflicts_checked = readable(decider, first[follower].conflicts_checked, applied[decider]);
        let needed = match (rests[follower], rests[decider]) {
            // A decider lists unsettled keys only if a failover has taken it back to when it was the follower.
            (ResumePoint::After(_), ResumePoint::After(_))
                if is_whole(follower) && !is_cut_short && !sides[decider].has_unsettled_keys =>
            {
                FillMode::No
            }
            _ if sides[follower].is_empty || flushes => FillMode::Yes,
            // The follower is the former decider and has the better values of the unsettled keys, so save them.
            _ if sides[decider].has_unsettled_keys && marks[follower].is_some() => FillMode::Saving,
            (ResumePoint::After(_), ResumePoint::After(_) | ResumePoint::Gone) => FillMode::Yes,
            (ResumePoint::After(_), ResumePoint::Unknown)
                if sides[follower].mark.is_none() && marks[decider].is_some() =>
            {
                FillMode::Yes
            }
            _ => FillMode::Saving,
        };
        first[follower].filling = needed.max(marks[follower].map_or(FillMode::No, |mark| mark.filling));
        if needed != FillMode::No {
            // Use the time, so that the generation also exceeds that of a lost mark that a failover may bring back.
            fills = now_ms.max(fills + 1);
        }
        first.iter_mut().for_each(|mark| mark.fill_generation = fills);
        let mut behind = [0, 1].map(|at| first[at].confirmed);
        behind[decider] = readable(decider, behind[decider], u64::MAX).min(first[follower].conflicts_checked);
        let ids = sides.each_ref().map(|side| side.ids.clone());
        Ok(Self {
            stranded: [0, 1].map(|at| stranded_range(&sides[at], &sides[1 - at], marks[1 - at]?).filter(|_| !flushes)),
            decider,
            marks: first,
            read_after: behind,
            ids,
            planned_ms: now_ms,
            flushes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What has happened to a side since the last relay.
    type Event = fn(&mut ObservedSide);

    const NOTHING: Event = |_| {};
    const RESTARTED: Event = |side| side.ids = ReplicationIds::new("new");
    const HISTORY_EXPIRED: Event = |side| side.retained_after = 1_500;
    const RESTORED: Event = |side| {
        RESTARTED(side);
        side.mark.iter_mut().for_each(|mark| mark.applied = 100);
    };

    /// Returns the side that is copied from. Side 0 has decided so far.
    fn source(events: [Event; 2], wish: DesiredRoles) -> Option<usize> {
        let sides = [0, 1].map(|at| {
            let mark = RelayMark {
                is_decider: at == 0,
                id: (1 - at).to_string(),
                applied: 1_000,
                conflicts_checked: 900,
                confirmed: 900,
                ..RelayMark::default()
            };
            let mut side = ObservedSide {
                mark: Some(mark),
                ids: ReplicationIds::new(&at.to_string()),
                head: 2_000,
                ..ObservedSide::default()
            };
            events[at](&mut side);
            side
        });
        StartPlan::plan(&sides, wish, 1, 1).ok().map(|start| start.decider)
    }

    #[test]
    fn writes_that_cannot_be_forwarded_are_overwritten_only_on_an_operators_word() {
        // Columns: the events of both sides, then the fill's source without and with a takeover by side 1.
        let cases = [
            ([NOTHING, NOTHING], Some(0), 0),
            ([RESTARTED, NOTHING], Some(0), 0),
            ([HISTORY_EXPIRED, NOTHING], Some(0), 0),
            ([NOTHING, RESTARTED], Some(1), 1),
            ([NOTHING, HISTORY_EXPIRED], Some(1), 1),
            ([RESTARTED, RESTARTED], None, 1),
            ([RESTARTED, HISTORY_EXPIRED], None, 1),
            ([HISTORY_EXPIRED, HISTORY_EXPIRED], None, 1),
            ([RESTORED, NOTHING], None, 1),
            ([NOTHING, RESTORED], None, 1),
        ];
        for (row, (events, alone, after_takeover)) in cases.into_iter().enumerate() {
            let wish = |decider, fill| DesiredRoles {
                epoch: 0,
                decider,
                fill,
                flush: 0,
            };
            assert_eq!(source(events, wish(0, None)), alone, "row {row}");
            assert_eq!(source(events, wish(1, None)), Some(after_takeover), "row {row}");
            assert_eq!(source(events, wish(0, Some((0, 5)))), alone.or(Some(1)), "row {row}");
        }
    }
}
