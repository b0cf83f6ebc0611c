//! Tells how much of each earlier replication history a side still has.
//!
//! Redis shows only its last fork, and forgets that when it creates a backlog. The nodes' record of promotions has the rest.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{ReplicationPosition, RunId, Timelines};
use cfgserver_state::keepers::{Promotion, ReplicationIds};

/// The offset of a history that a side continues in full.
const ALL: u64 = u64::MAX;

/// The replication history of one side's primary, and its relation to the earlier ones of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SideHistory {
    /// The current replication id.
    pub id: String,
    /// The histories that it continues, newest first, each with the last offset that it has.
    ancestors: Vec<ReplicationPosition>,
    /// The other recorded histories, which branched off those, with the last offset that the side shares.
    branches: BTreeMap<Arc<str>, u64>,
    promotions: Vec<Promotion>,
    /// Whether Redis still shows its last fork.
    shows_fork: bool,
    /// For histories without a recorded fork, an offset after which the side certainly has nothing.
    lost_after: BTreeMap<String, u64>,
}

fn position(replid: &str, offset: u64) -> ReplicationPosition {
    let replid = replid.into();
    ReplicationPosition { replid, offset }
}

impl SideHistory {
    /// Combines the ids that a process shows with its group's promotions, oldest first.
    pub fn new(ids: &ReplicationIds, process: &RunId, promotions: &[Promotion]) -> Self {
        let promotions = match defects::is_on(Mutation::RecordedForksIgnored) {
            true => &[],
            false => promotions,
        };
        let mut tree = Timelines::default();
        for promotion in promotions {
            tree.add(promotion.replid.clone(), promotion.fork.position());
        }
        let own = promotions.last().filter(|last| last.process == *process);
        match (&ids.former, own) {
            (Some((former, next)), _) => tree.add(ids.id.as_str().into(), position(former, next.saturating_sub(1))),
            // Redis has given the promoted process another id, which does not change its data.
            (None, Some(own)) if *own.replid != *ids.id => tree.add(ids.id.as_str().into(), position(&own.replid, ALL)),
            (None, _) => {}
        }
        let mut history = Self {
            id: ids.id.clone(),
            ancestors: tree.path(&position(&ids.id, ALL)).split_off(1),
            promotions: promotions.to_vec(),
            shows_fork: ids.former.is_some(),
            ..Self::default()
        };
        for promotion in promotions {
            let path = tree.path(&position(&promotion.replid, ALL));
            let shared = path.iter().find_map(|at| history.shared_until(&at.replid, at.offset));
            history.branches.extend(shared.map(|shared| (promotion.replid.clone(), shared)));
        }
        history
    }

    /// Returns the highest offset, at most `offset`, that the side shares with history `id`. `None` if that is not known.
    pub fn shared_until(&self, id: &str, offset: u64) -> Option<u64> {
        if self.id == id {
            return Some(offset);
        }
        let ancestor = self.ancestors.iter().find(|ancestor| *ancestor.replid == *id);
        let shared = ancestor.map(|ancestor| &ancestor.offset).or(self.branches.get(id));
        shared.map(|shared| offset.min(*shared))
    }

    /// Whether the side has all of history `id`.
    pub(crate) fn has_all_of(&self, id: &str) -> bool {
        self.shared_until(id, ALL) == Some(ALL)
    }

    /// Whether Redis has begun a new stream since history `id`. The writes that it took before that, without a backlog, are in no stream.
    pub fn is_interrupted_since(&self, id: &str) -> bool {
        self.id != id && !self.shows_fork
    }

    /// Returns the offset of the last fork, or 0 if none is known.
    pub fn last_fork(&self) -> u64 {
        let mut offsets = self.ancestors.iter().map(|ancestor| ancestor.offset);
        offsets.find(|offset| *offset != ALL).unwrap_or(0)
    }

    /// Returns the recorded histories that began after history `id` and of which the side lacks the end, oldest first. Each has the
    /// offset after which its own writes are lost.
    pub(crate) fn left_since(&self, id: &str) -> impl Iterator<Item = ReplicationPosition> {
        let own = self.promotions.iter().position(|one| *one.replid == *id);
        let first_child = self.promotions.iter().position(|one| *one.fork.replid == *id);
        let skipped = own.map(|own| own + 1).or(first_child).unwrap_or(self.promotions.len());
        self.promotions[skipped..].iter().filter_map(|later| {
            let shared = self.shared_until(&later.replid, ALL).filter(|shared| *shared != ALL)?;
            Some(position(&later.replid, shared.max(later.fork.position().offset)))
        })
    }

    /// Records that the side has nothing of history `id` after `offset`.
    pub(crate) fn note_lost_after(&mut self, id: &str, offset: u64) {
        if !self.lost_after.contains_key(id) && !defects::is_on(Mutation::OutdatedFileDecides) {
            self.lost_after.insert(id.to_owned(), offset);
        }
    }

    /// Whether the side is known to lack the byte of history `id` at `offset`.
    pub(crate) fn has_lost(&self, id: &str, offset: u64) -> bool {
        let kept = self.shared_until(id, offset).or_else(|| self.lost_after.get(id).copied());
        kept.is_some_and(|kept| kept < offset)
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::Fork;

    use super::*;

    /// The history of process `b` with these ids, after `a` was promoted at offset 500 and `b` from `parent`.
    fn history(id: &str, former: Option<(&str, u64)>, parent: (&str, u64)) -> SideHistory {
        let promotion = |process: &str, (replid, offset): (&str, u64)| Promotion {
            process: RunId::new(process),
            replid: format!("of-{process}").into(),
            fork: Fork { replid: replid.into(), first: offset + 1 },
        };
        let ids = ReplicationIds {
            id: id.to_owned(),
            former: former.map(|(former, offset)| (former.to_owned(), offset + 1)),
        };
        let promotions = [promotion("a", ("first", 500)), promotion("b", parent)];
        SideHistory::new(&ids, &RunId::new("b"), &promotions)
    }

    fn shared(history: &SideHistory) -> [Option<u64>; 4] {
        ["first", "of-a", "of-b", "other"].map(|id| history.shared_until(id, 900))
    }

    #[test]
    fn the_record_has_the_forks_that_redis_does_not_show() {
        let twice = history("of-b", Some(("of-a", 700)), ("of-a", 700));
        assert_eq!(shared(&twice), [Some(500), Some(700), Some(900), None]);
        assert!(!twice.is_interrupted_since("first"));
        assert_eq!(Vec::from_iter(twice.left_since("first")), [position("of-a", 700)]);

        let discarded = history("new", None, ("of-a", 700));
        assert_eq!(shared(&discarded), [Some(500), Some(700), Some(900), None]);
        assert!(discarded.is_interrupted_since("of-a") && !discarded.is_interrupted_since("new"));
        assert_eq!(discarded.last_fork(), 700);
    }

    #[test]
    fn data_from_before_an_earlier_switch_shares_only_that_much_with_later_histories() {
        let snapshot = history("new", None, ("first", 300));
        assert_eq!(shared(&snapshot), [Some(300), Some(300), Some(900), None]);
        assert_eq!(Vec::from_iter(snapshot.left_since("first")), [position("of-a", 500)]);
        // A replica takes its new primary's id before it has caught up.
        let lagging = history("of-b", Some(("of-a", 300)), ("of-a", 300));
        assert_eq!(shared(&lagging), [Some(300), Some(300), Some(900), None]);
    }

    #[test]
    fn a_process_that_was_not_promoted_has_no_recorded_ancestors() {
        let mut restarted = SideHistory::new(&ReplicationIds::new("new"), &RunId::new("c"), &[]);
        assert!(restarted.shared_until("first", 9).is_none() && !restarted.has_lost("first", 9));
        restarted.note_lost_after("first", 8);
        assert!(restarted.has_lost("first", 9) && !restarted.has_lost("first", 8));
    }
}
