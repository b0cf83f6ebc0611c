//! Plans the start of a relay: which side decides, at which offsets both streams are read, and
//! whether all keys are copied (a fill).
//!
//! | observed | plan |
//! |---|---|
//! | both marks, both histories | resume where the last relay stopped |
//! | a mark refers to offsets lost in a failover | resume where the new history begins |
//! | one side has no mark | that side follows and is filled; it is never copied from |
//! | no marks | fill the side that an operator has named, or an empty one |
//! | writes of one side are no longer in any history | that side decides, receives the other side's writes, and fills it |
//! | that is true of both, or a history has an unknown id | the decider stays, and the follower's differing values are saved |

use cfgserver_model::defects::{self, Mutation};
use cfgserver_state::keepers::Ids;

use super::mark::{Filling, Mark, Stamp};

/// The state of one side when a relay starts. The relay claims the first side, then the second,
/// then verifies that it still holds the first; otherwise the two marks could be from before and
/// after another relay's work.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub mark: Option<Mark>,
    pub ids: Ids,
    /// Current offset of the side's replication stream.
    pub head: u64,
    /// Keepers have the side's stream only after this offset.
    pub kept_behind: u64,
    /// Whether the side had no client keys at offset `head`.
    pub is_empty: bool,
    /// Whether the side's set of unsettled keys is non-empty.
    pub has_names: bool,
}

/// The configuration that operators have requested for a pair. Sides are given by index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wish {
    pub epoch: u64,
    pub decider: usize,
    /// The side to overwrite if no mark proves either side complete, and the epoch of that request,
    /// which is executed only once.
    pub fill: Option<(usize, u64)>,
}

/// Neither side is known to have all data, so an operator must choose which one to overwrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Undecided;

/// The roles, first marks and stream offsets with which a relay starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// Index of the deciding side.
    pub decider: usize,
    /// The first mark of each side. The decider's is written first.
    pub marks: [Mark; 2],
    /// For each side, the offset after which its stream is read.
    pub behind: [u64; 2],
    /// The replication ids of each side.
    pub ids: [Ids; 2],
    /// The first marks are written after this time. A partition can put seconds between them and
    /// the relay's first step.
    pub planned_ms: u64,
}

/// Returns the highest offset, at most `offset`, that a side shares with history `id`. `None` if
/// the side does not know that history.
pub(super) fn shared_until(ids: &Ids, id: &str, offset: u64) -> Option<u64> {
    match &ids.former {
        _ if ids.id == id => Some(offset),
        Some((former, next)) if former == id => Some(offset.min(next.saturating_sub(1))),
        _ => None,
    }
}

/// Where forwarding of one side's writes can resume.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rest {
    /// The other side has the writes up to this offset, and the rest can be read.
    Behind(u64),
    Gone,
    Unknown,
}

impl Start {
    /// Chooses the decider, the start offsets and the fill mode from the state of both sides. Fails
    /// if an operator must decide.
    pub fn plan(sides: &[Found; 2], wish: Wish, relay: u64, now_ms: u64) -> Result<Self, Undecided> {
        // A failover can bring back a mark from before an order to fill.
        let epochs = sides.iter().flat_map(|side| &side.mark).map(|mark| mark.epoch);
        let epoch = epochs.fold(wish.epoch, u64::max);
        let marks = [0, 1].map(|at| sides[at].mark.as_ref().filter(|mark| mark.epoch == epoch));
        let highest = |of: fn(&Mark) -> u64| marks.iter().flatten().map(|mark| of(mark)).max().unwrap_or(0);
        let (mut term, mut fills) = (highest(|mark| mark.term), highest(|mark| mark.fills));
        let is_whole = |at: usize| marks[at].is_some_and(|mark| mark.filling == Filling::No && mark.fills == fills);
        let rests = [0, 1].map(|at| {
            let (side, mark) = (&sides[at], marks[1 - at]);
            match mark.and_then(|mark| shared_until(&side.ids, &mark.id, mark.applied)) {
                Some(applied) if applied > side.head => Rest::Unknown,
                Some(applied) if applied < side.kept_behind => Rest::Gone,
                Some(applied) => Rest::Behind(applied),
                None => Rest::Unknown,
            }
        });
        let newest = (0..2).filter_map(|at| Some((at, marks[at].filter(|mark| mark.term == term)?)));
        let last = newest.map(|(at, mark)| if mark.decides { at } else { 1 - at }).next();
        let decider = match last {
            Some(last) if is_whole(last) || defects::is_on(Mutation::CopiedFromEmptySide) => {
                let is_better = rests[1 - last] == Rest::Gone && matches!(rests[last], Rest::Behind(_));
                if is_better && is_whole(1 - last) {
                    1 - last
                } else {
                    last
                }
            }
            Some(last) if is_whole(1 - last) => 1 - last,
            _ => match wish.fill.filter(|(_, epoch)| *epoch > highest(|mark| mark.epoch)) {
                Some((filled, epoch)) if epoch <= wish.epoch => 1 - filled,
                Some((_, epoch)) => return Self::plan(sides, Wish { epoch, ..wish }, relay, now_ms),
                None if sides[1 - wish.decider].is_empty => wish.decider,
                None if sides[wish.decider].is_empty => 1 - wish.decider,
                None => return Err(Undecided),
            },
        };
        let follower = 1 - decider;
        term += u64::from(last != Some(decider));
        let applied = [0, 1].map(|at| match rests[at] {
            Rest::Behind(applied) if marks[decider].is_some() => applied,
            _ => sides[at].head,
        });
        let mut first = [0, 1].map(|at| {
            let old = marks[at].filter(|_| matches!(rests[1 - at], Rest::Behind(_)));
            let confirmed = marks[at].filter(|_| rests[at] != Rest::Unknown || marks[1 - at].is_none());
            Mark {
                stamp: Stamp { relay, batch: 1 },
                epoch,
                term,
                decides: at == decider,
                id: sides[1 - at].ids.id.clone(),
                applied: applied[1 - at],
                judged: old.map_or(u64::MAX, |old| old.judged).min(applied[1 - at]),
                confirmed: confirmed.map_or(u64::MAX, |old| old.confirmed).min(applied[at]),
                ..Mark::default()
            }
        });
        let is_cut_short = first[follower].judged < sides[decider].kept_behind
            || first[follower].confirmed < sides[follower].kept_behind;
        // Only the bytes that marks name are known to be the last ones of commands.
        let readable =
            |at: usize, byte: u64, otherwise: u64| if byte < sides[at].kept_behind { otherwise } else { byte };
        first[follower].confirmed = readable(follower, first[follower].confirmed, applied[follower]);
        first[follower].judged = readable(decider, first[follower].judged, applied[decider]);
        let needed = match (rests[follower], rests[decider]) {
            // A decider has names if a failover has taken it back to the time when it followed.
            (Rest::Behind(_), Rest::Behind(_)) if is_whole(follower) && !is_cut_short && !sides[decider].has_names => {
                Filling::No
            }
            _ if sides[follower].is_empty => Filling::Yes,
            // The former decider has the better values of these keys.
            _ if sides[decider].has_names && marks[follower].is_some() => Filling::Saving,
            (Rest::Behind(_), Rest::Behind(_) | Rest::Gone) => Filling::Yes,
            (Rest::Behind(_), Rest::Unknown) if sides[follower].mark.is_none() && marks[decider].is_some() => {
                Filling::Yes
            }
            _ => Filling::Saving,
        };
        first[follower].filling = needed.max(marks[follower].map_or(Filling::No, |mark| mark.filling));
        if needed != Filling::No {
            // The time makes it higher than that of a mark which is gone now, and which a failover may bring back.
            fills = now_ms.max(fills + 1);
        }
        first.iter_mut().for_each(|mark| mark.fills = fills);
        let mut behind = [0, 1].map(|at| first[at].confirmed);
        behind[decider] = readable(decider, behind[decider], u64::MAX).min(first[follower].judged);
        let ids = sides.each_ref().map(|side| side.ids.clone());
        Ok(Self {
            decider,
            marks: first,
            behind,
            ids,
            planned_ms: now_ms,
        })
    }
}
