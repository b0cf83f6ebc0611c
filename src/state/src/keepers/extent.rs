//! Which part of a replication history a keeper has, and what it may pass on of that.
//!
//! An offset is the number of a byte, as Redis counts them from 1 on: `PSYNC id offset` asks for the byte with that number.

use serde::{Deserialize, Serialize};

/// The names of a history. Every instance that has the same byte at the same offset knows it under one of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ids {
    /// `master_replid`.
    pub id: String,
    /// The id before the last promotion, and the last offset that may be asked for by it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<(String, u64)>,
}

/// The part of a history that a keeper has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    pub ids: Ids,
    /// The first byte that is there.
    pub first: u64,
    /// The next byte that will arrive.
    pub next: u64,
}

/// What is done about a replica that asks for a byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// The stream goes on from there.
    Stream,
    /// The replica is ahead. A keeper that has just begun may catch up.
    Ahead,
    /// That byte is gone, or belongs to another history.
    Nothing,
}

impl Ids {
    pub fn new(id: &str) -> Self {
        Self {
            id: id.to_owned(),
            former: None,
        }
    }

    /// Whether it is one of them.
    pub fn has(&self, id: &str) -> bool {
        self.name(id, 0)
    }

    fn name(&self, id: &str, offset: u64) -> bool {
        let former = self.former.as_ref();
        self.id == id || former.is_some_and(|(former, last)| former == id && offset <= *last)
    }
}

impl Extent {
    /// Nothing yet of a history from this offset on.
    pub fn begin(id: &str, next: u64) -> Self {
        Self {
            ids: Ids::new(id),
            first: next,
            next,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.ids.id.is_empty()
    }

    /// The history goes on under another id: a replica was promoted. Returns whether that is news.
    pub fn rename(&mut self, id: &str) -> bool {
        let is_other = self.ids.id != id;
        if is_other {
            let former = std::mem::replace(&mut self.ids.id, id.to_owned());
            self.ids.former = Some((former, self.next));
        }
        is_other
    }

    /// Removes the bytes from this offset on: the next primary does not have them.
    pub fn cut(&mut self, next: u64) {
        self.next = self.next.min(next);
        self.first = self.first.min(next);
    }

    /// Whether a byte belongs to this history, but to a part before the first one that is there. An instance may still have it.
    pub fn began_behind(&self, id: &str, offset: u64) -> bool {
        offset < self.first && self.ids.name(id, offset)
    }

    pub fn offer(&self, id: &str, offset: u64) -> Offer {
        if self.ids.id == id && offset > self.next {
            return Offer::Ahead;
        }
        let is_there = offset >= self.first && offset <= self.next;
        match is_there && self.ids.name(id, offset) {
            true => Offer::Stream,
            false => Offer::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_history_is_offered_by_both_names() {
        let mut extent = Extent::begin("a", 101);
        extent.next = 111;
        extent.cut(106);
        assert!(extent.rename("b") && !extent.rename("b"));
        extent.next += 1;
        for (id, offset, offer) in [
            ("a", 106, Offer::Stream),
            // It has a byte that the new primary lacks.
            ("a", 107, Offer::Nothing),
            ("b", 107, Offer::Stream),
            ("b", 108, Offer::Ahead),
            ("b", 100, Offer::Nothing),
            ("c", 106, Offer::Nothing),
        ] {
            assert_eq!(extent.offer(id, offset), offer, "{id} {offset}");
        }
        assert!(extent.began_behind("a", 100) && extent.began_behind("b", 100));
        assert!(!extent.began_behind("a", 101) && !extent.began_behind("c", 100));
    }
}
