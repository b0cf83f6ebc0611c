//! The range of a replication history that a keeper holds, and which `PSYNC` requests it can serve.
//!
//! Offsets number bytes from 1, as in Redis: `PSYNC id offset` requests the stream starting at that
//! byte.

use serde::{Deserialize, Serialize};

/// The current and previous replication ids of a history. Every instance with the same bytes at the
/// same offsets knows it under one of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ids {
    /// `master_replid`.
    pub id: String,
    /// The id before the last promotion, and the highest offset that may be requested with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<(String, u64)>,
}

/// The range of a replication history that a keeper holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    pub ids: Ids,
    /// Offset of the oldest byte held.
    pub first: u64,
    /// Offset of the next byte to arrive.
    pub next: u64,
}

/// Whether a keeper can serve a replica's `PSYNC` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// The stream can continue from the requested offset.
    Stream,
    /// The replica is ahead of the keeper. A keeper that has just started may catch up.
    Ahead,
    /// The offset is no longer held, or belongs to another history.
    Nothing,
}

impl Ids {
    pub fn new(id: &str) -> Self {
        Self {
            id: id.to_owned(),
            former: None,
        }
    }

    /// Whether `id` is the current or the previous replication id.
    pub fn has(&self, id: &str) -> bool {
        self.name(id, 0)
    }

    fn name(&self, id: &str, offset: u64) -> bool {
        let former = self.former.as_ref();
        self.id == id || former.is_some_and(|(former, last)| former == id && offset <= *last)
    }
}

impl Extent {
    /// Creates an empty extent of history `id` that starts at offset `next`.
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

    /// Continues the history under a new id, after a replica was promoted. Returns whether the id
    /// changed.
    pub fn rename(&mut self, id: &str) -> bool {
        let is_other = self.ids.id != id;
        if is_other {
            let former = std::mem::replace(&mut self.ids.id, id.to_owned());
            self.ids.former = Some((former, self.next));
        }
        is_other
    }

    /// Discards the bytes from offset `next` on, which the new primary does not have.
    pub fn cut(&mut self, next: u64) {
        self.next = self.next.min(next);
        self.first = self.first.min(next);
    }

    /// Whether `offset` belongs to this history but precedes the oldest byte held. An instance may
    /// still have it.
    pub fn began_behind(&self, id: &str, offset: u64) -> bool {
        offset < self.first && self.ids.name(id, offset)
    }

    /// Decides whether `PSYNC id offset` can be served from this extent.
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
