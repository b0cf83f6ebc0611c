//! The range of a replication history that a keeper holds, and which `PSYNC` requests it can serve.
//!
//! Offsets number bytes from 1, as in Redis: `PSYNC id offset` requests the stream starting at that
//! byte.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The current and previous replication ids of a history. Every instance with the same bytes at the
/// same offsets knows it under one of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationIds {
    /// `master_replid`.
    pub id: String,
    /// The id before the last promotion, and the highest offset that may be requested with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<(String, u64)>,
}

/// The range of a replication history that a keeper holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamExtent {
    pub ids: ReplicationIds,
    /// Offset of the oldest byte held.
    pub first: u64,
    /// Offset of the next byte to arrive.
    pub next: u64,
}

/// Whether a keeper can serve a replica's `PSYNC` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PsyncOffer {
    /// The stream can continue from the requested offset.
    Continue,
    /// The replica is ahead of the keeper. A keeper that has just started may catch up.
    Ahead,
    /// The offset is no longer held, or belongs to another history.
    Unavailable,
}

impl ReplicationIds {
    pub fn new(id: &str) -> Self {
        Self { id: id.to_owned(), former: None }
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

impl StreamExtent {
    /// Creates an empty extent of history `id` that starts at offset `next`.
    pub fn begin(id: &str, next: u64) -> Self {
        Self { ids: ReplicationIds::new(id), first: next, next }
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
    pub fn truncate(&mut self, next: u64) {
        self.next = self.next.min(next);
        self.first = self.first.min(next);
    }

    /// Returns the offsets that it holds of history `id`, which may be the one before the last promotion.
    pub fn range_of(&self, id: &str) -> Option<Range<u64>> {
        match &self.ids.former {
            _ if self.ids.id == id => Some(self.first..self.next),
            Some((former, end)) if former == id => Some(self.first..self.next.min(*end)),
            _ => None,
        }
    }

    /// Whether `offset` belongs to this history but precedes the oldest byte held. An instance may
    /// still have it.
    pub fn starts_after(&self, id: &str, offset: u64) -> bool {
        offset < self.first && self.ids.name(id, offset)
    }

    /// Decides whether `PSYNC id offset` can be served from this extent.
    pub fn offer(&self, id: &str, offset: u64) -> PsyncOffer {
        if self.ids.id == id && offset > self.next {
            return PsyncOffer::Ahead;
        }
        let is_there = offset >= self.first && offset <= self.next;
        match is_there && self.ids.name(id, offset) {
            true => PsyncOffer::Continue,
            false => PsyncOffer::Unavailable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_history_is_offered_by_both_names() {
        let mut extent = StreamExtent::begin("a", 101);
        extent.next = 111;
        extent.truncate(106);
        assert!(extent.rename("b") && !extent.rename("b"));
        extent.next += 1;
        for (id, offset, offer) in [
            ("a", 106, PsyncOffer::Continue),
            // The replica has a byte that the new primary lacks.
            ("a", 107, PsyncOffer::Unavailable),
            ("b", 107, PsyncOffer::Continue),
            ("b", 108, PsyncOffer::Ahead),
            ("b", 100, PsyncOffer::Unavailable),
            ("c", 106, PsyncOffer::Unavailable),
        ] {
            assert_eq!(extent.offer(id, offset), offer, "{id} {offset}");
        }
        assert_eq!(["a", "b", "c"].map(|id| extent.range_of(id)), [Some(101..106), Some(101..107), None]);
        assert!(extent.starts_after("a", 100) && extent.starts_after("b", 100));
        assert!(!extent.starts_after("a", 101) && !extent.starts_after("c", 100));
    }
}
