//! Splits a replication stream into units: a transaction, or a single command outside one. A unit
//! is applied atomically on the other side.

use std::collections::VecDeque;

use bytes::Bytes;
use cfgserver_model::writes::{CommandEffect, WriteCommand, client_form};

use super::mark::{MARK_PREFIX, RelayMark, UNSETTLED_SET_KEY, is_relay_key};
use super::noter::deleted_key;
use super::signal::{RelaySignal, SIGNAL_CHANNEL, StreamNote};

/// Maximum time that a deletion waits for its note. `HELD_BYTES_MAX` limits the bytes queued behind
/// it.
const NOTE_MS_MAX: u64 = 200;
const HELD_BYTES_MAX: u64 = 8 << 20;

/// A command of a replication stream, classified for the relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamItem {
    Write(WriteCommand),
    Expiry(Bytes),
    /// A deletion ending at this offset that no keeper's note has classified as an expiry or a
    /// client's command.
    AmbiguousDeletion(Bytes, u64),
    Mark(Box<RelayMark>),
    /// Keys added to or removed from the set of unsettled keys.
    UnsettledUpdate(Vec<Bytes>),
    Signal(RelaySignal),
    /// All keys were removed, or the mark was destroyed.
    Emptied,
    /// A write that is not forwarded: one to a database other than 0, or a `FUNCTION` command.
    Unsupported(Bytes),
}

/// A transaction or a single command of a replication stream, applied atomically on the other side.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamUnit {
    /// Stream offset of the unit's last byte.
    pub end: u64,
    pub items: Vec<StreamItem>,
}

impl StreamUnit {
    /// Returns the mark if this unit is a batch written by a relay.
    pub fn mark(&self) -> Option<&RelayMark> {
        self.items.iter().find_map(|item| match item {
            StreamItem::Mark(mark) => Some(&**mark),
            _ => None,
        })
    }
}

/// Groups the commands of a stream into units, and delays deletions until it is known whether they
/// are expiries.
#[derive(Debug, Default)]
pub struct UnitAssembler {
    open: Vec<StreamItem>,
    is_in_transaction: bool,
    /// Whether a database other than 0 is selected. A stream has `SELECT` only on changes, so units
    /// end only in database 0, where a later reader can start.
    is_elsewhere: bool,
    held: VecDeque<StreamUnit>,
    /// Offset up to which no further notes are expected.
    noted: u64,
    waits_since_ms: Option<u64>,
    /// Set when a note did not arrive in time. Nothing waits for notes until the next one is seen.
    lacks_notes: bool,
}

impl UnitAssembler {
    /// Creates an assembler that never waits for notes, for a stream that may have none.
    pub fn without_waiting() -> Self {
        Self {
            noted: u64::MAX,
            ..Self::default()
        }
    }

    /// Adds the next command, which ends at stream offset `end`.
    pub fn push(&mut self, words: Vec<Bytes>, end: u64) {
        let is = |name: &str| words[0].eq_ignore_ascii_case(name.as_bytes());
        if is("MULTI") || is("EXEC") {
            self.is_in_transaction = is("MULTI");
        } else if is("SELECT") {
            self.is_elsewhere = words.get(1).is_some_and(|number| number != "0");
        } else if let Some(item) = self.item(words, end) {
            if let StreamItem::Signal(RelaySignal::Note(note)) = &item {
                self.take_note(note);
            }
            if !self.is_in_transaction {
                // Most units have one item, and thousands of them wait in memory.
                self.open.reserve_exact(1);
            }
            self.open.push(item);
        }
        if !self.is_in_transaction && !self.is_elsewhere {
            let items = std::mem::take(&mut self.open);
            self.held.push_back(StreamUnit { end, items });
        }
    }

    fn item(&self, words: Vec<Bytes>, end: u64) -> Option<StreamItem> {
        let name = &words[0];
        let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
        match &words[1..] {
            [channel, text] if is("PUBLISH") && channel == SIGNAL_CHANNEL => {
                return RelaySignal::parse(text).map(StreamItem::Signal);
            }
            _ if is("FLUSHALL") || is("FLUSHDB") && !self.is_elsewhere => return Some(StreamItem::Emptied),
            [one, other] if is("SWAPDB") && (one == "0") != (other == "0") => return Some(StreamItem::Emptied),
            _ if self.is_elsewhere => {
                let is_new = !matches!(self.open.last(), Some(StreamItem::Unsupported(_)));
                let is_write = matches!(CommandEffect::of(&words), CommandEffect::Write(_));
                return (is_new && is_write).then(|| StreamItem::Unsupported(Bytes::from_static(b"SELECT")));
            }
            [key, text] if is("SET") && key.starts_with(MARK_PREFIX.as_bytes()) => {
                return Some(
                    RelayMark::parse(text).map_or(StreamItem::Emptied, |mark| StreamItem::Mark(Box::new(mark))),
                );
            }
            [key, names @ ..] if key == UNSETTLED_SET_KEY && (is("SADD") || is("SREM")) => {
                return Some(StreamItem::UnsettledUpdate(names.to_vec()));
            }
            _ if is("FUNCTION") => return Some(StreamItem::Unsupported(name.clone())),
            _ => {}
        }
        if let Some(key) = deleted_key(&words).filter(|key| !is_relay_key(key)) {
            return Some(StreamItem::AmbiguousDeletion(key.clone(), end));
        }
        let write = WriteCommand::of(client_form(&words).unwrap_or(words))?;
        if !write.keys().any(|key| is_relay_key(key)) {
            return Some(StreamItem::Write(write));
        }
        match write.keys().any(|key| key.starts_with(MARK_PREFIX.as_bytes())) {
            true => Some(StreamItem::Emptied),
            false => write.filter(|touch| !is_relay_key(&touch.key)).map(StreamItem::Write),
        }
    }

    fn take_note(&mut self, note: &StreamNote) {
        (self.noted, self.lacks_notes) = (self.noted.max(note.to), false);
        let first = self.held.partition_point(|unit| unit.end <= note.from);
        let items = self.held.range_mut(first..).flat_map(|unit| &mut unit.items);
        for item in items.chain(&mut self.open) {
            match item {
                StreamItem::AmbiguousDeletion(_, end) if *end > note.to => break,
                StreamItem::AmbiguousDeletion(key, end) if *end > note.from => {
                    *item = match note.expiries.binary_search(end) {
                        Ok(_) => StreamItem::Expiry(std::mem::take(key)),
                        Err(_) => StreamItem::Write(WriteCommand::deletion(std::mem::take(key))),
                    };
                }
                _ => {}
            }
        }
    }

    /// Returns the next complete unit, unless it is still waiting for a note.
    pub fn next(&mut self, now_ms: u64) -> Option<StreamUnit> {
        let (first, last) = (self.held.front()?, self.held.back()?);
        let waits = |item: &StreamItem| matches!(item, StreamItem::AmbiguousDeletion(_, end) if *end > self.noted);
        if !self.lacks_notes && first.items.iter().any(waits) {
            let since_ms = *self.waits_since_ms.get_or_insert(now_ms);
            if now_ms.abs_diff(since_ms) < NOTE_MS_MAX && last.end - first.end < HELD_BYTES_MAX {
                return None;
            }
            self.lacks_notes = true;
        }
        self.waits_since_ms = None;
        self.held.pop_front()
    }

    /// Whether a unit is waiting for a note, so that [`UnitAssembler::next`] must be called again shortly.
    pub fn is_waiting(&self) -> bool {
        !self.held.is_empty()
    }
}
