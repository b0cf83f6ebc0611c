//! In-flight writes: writes of the follower that have not yet reappeared in the decider's stream.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cfgserver_model::writes::{AccessKind, KeyPart, KeyTouch, WriteCommand, WriteDependency};

use crate::filter::KeyFilter;
use crate::touched::{WriteIndex, WriteOverlap};

/// Estimated memory overhead of a write, in addition to its args.
const ENTRY_BYTES: usize = 600;

/// The origin of a write in the follower's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WriteOrigin {
    Client,
    /// The relay: see [`RelaySignal::Own`](crate::RelaySignal::Own).
    Relay {
        basis: u64,
        at_ms: u64,
    },
    /// A client of the decider, which has lost the write in a failover.
    FormerDecider,
}

/// A write or expiry on the follower that is to be forwarded to the decider.
#[derive(Debug)]
pub(super) enum OutgoingItem {
    Write(WriteCommand, WriteOrigin),
    Expiry(Bytes),
    /// A deletion that may be an expiry.
    Unnoted(Bytes),
}

/// The items of one follower unit that are to be forwarded to the decider.
#[derive(Debug)]
pub(super) struct InFlightUnit {
    pub(super) end: u64,
    /// Offset up to which the follower had applied the decider's stream at the time.
    pub(super) seen: u64,
    /// Estimated time of the write, used if no note covers it.
    pub(super) written_ms: u64,
    pub(super) items: Vec<OutgoingItem>,
}

/// The follower's in-flight units. Those evicted from memory are remembered by key only.
#[derive(Debug, Default)]
pub(super) struct InFlightQueue {
    queue: VecDeque<Arc<InFlightUnit>>,
    bytes: usize,
    pub(super) touched: WriteIndex,
    /// Offset up to which units were evicted from memory; only their keys are known.
    spilled_to: u64,
    written: KeyFilter,
    expired: KeyFilter,
}

impl OutgoingItem {
    fn bytes(&self) -> usize {
        ENTRY_BYTES
            + match self {
                Self::Write(write, _) => write.bytes(),
                Self::Expiry(key) | Self::Unnoted(key) => key.len(),
            }
    }
}

impl InFlightUnit {
    fn bytes(&self) -> usize {
        self.items.iter().map(OutgoingItem::bytes).sum()
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = &WriteCommand> {
        self.items.iter().filter_map(|item| match item {
            OutgoingItem::Write(write, _) => Some(write),
            _ => None,
        })
    }
}

impl InFlightQueue {
    /// Appends a unit. `was_sent` means that an earlier relay already sent or dropped it.
    pub(super) fn push(&mut self, flight: InFlightUnit, was_sent: bool) {
        let end = flight.end;
        for item in &flight.items {
            match item {
                OutgoingItem::Write(write, author) => {
                    self.touched.add(write, end);
                    let is_doubtful = was_sent || *author == WriteOrigin::FormerDecider;
                    let is_returned = matches!(author, WriteOrigin::Relay { at_ms: 0, .. });
                    for key in write.keys().filter(|_| is_doubtful || is_returned) {
                        let writes = self.touched.entry(key, end);
                        *if is_doubtful {
                            &mut writes.doubtful
                        } else {
                            &mut writes.returned
                        } = end;
                    }
                }
                OutgoingItem::Expiry(key) => self.touched.entry(key, end).expired = end,
                OutgoingItem::Unnoted(key) => {
                    self.touched.add(&WriteCommand::deletion(key.clone()), end);
                    self.touched.entry(key, end).doubtful = end;
                }
            }
        }
        self.bytes += flight.bytes();
        self.queue.push_back(Arc::new(flight));
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Evicts all units from memory, keeping only their keys. Returns the keys of writes whose keys
    /// depend on each other.
    pub(super) fn spill(&mut self) -> Vec<Bytes> {
        let mut linked = Vec::new();
        for flight in self.queue.drain(..) {
            self.spilled_to = flight.end;
            for item in &flight.items {
                match item {
                    OutgoingItem::Write(write, _) => {
                        write.keys().for_each(|key| self.written.add(key));
                        linked.extend(write.keys().filter(|_| write.reach != WriteDependency::Own).cloned());
                    }
                    OutgoingItem::Expiry(key) => self.expired.add(key),
                    OutgoingItem::Unnoted(key) => self.written.add(key),
                }
            }
        }
        (self.bytes, self.touched) = (0, WriteIndex::default());
        linked
    }

    pub(super) fn is_spilled(&self) -> bool {
        self.spilled_to > 0
    }

    pub(super) fn spilled_to(&self) -> u64 {
        self.spilled_to
    }

    pub(super) fn may_have_written(&self, key: &[u8]) -> bool {
        self.written.has(key)
    }

    /// Whether a write or expiry of `key` may be in flight.
    pub(super) fn has(&self, key: &[u8], echoed: u64) -> bool {
        self.touched.get(key, echoed).is_some() || self.written.has(key) || self.expired.has(key)
    }

    pub(super) fn has_expiry(&self, key: &[u8], echoed: u64) -> bool {
        self.touched
            .get(key, echoed)
            .is_some_and(|writes| writes.expired > echoed)
            || self.expired.has(key)
    }

    pub(super) fn has_any(&self, echoed: u64) -> bool {
        self.spilled_to > echoed || self.queue.back().is_some_and(|last| last.end > echoed)
    }

    /// Whether an in-flight unit ends after offset `behind` and at or before `last`.
    pub(super) fn has_between(&self, behind: u64, last: u64) -> bool {
        behind < last.min(self.spilled_to) || self.after(behind).next().is_some_and(|first| first.end <= last)
    }

    /// Classifies how a decider write overlaps the in-flight writes.
    pub(super) fn overlap(&self, touch: &KeyTouch, echoed: u64) -> WriteOverlap {
        let replaces_all = touch.part == KeyPart::Whole && touch.way == AccessKind::Replaces;
        match self.written.has(&touch.key) || !replaces_all && self.expired.has(&touch.key) {
            true => WriteOverlap::Conflict,
            false => self.touched.overlap(touch, echoed),
        }
    }

    /// Returns the in-memory units that end after offset `byte`.
    pub(super) fn after(&self, byte: u64) -> impl Iterator<Item = &Arc<InFlightUnit>> {
        self.queue
            .range(self.queue.partition_point(|flight| flight.end <= byte)..)
    }

    pub(super) fn release(&mut self, echoed: u64) {
        while let Some(first) = self.queue.front().filter(|first| first.end <= echoed) {
            self.bytes -= first.bytes();
            self.queue.pop_front();
        }
        self.touched.sweep(echoed);
        if self.is_spilled() && self.spilled_to <= echoed {
            (self.spilled_to, self.written, self.expired) = Default::default();
        }
    }
}
