//! Makes the notes about a stream: when its writes arrived, and which deletions were expiries. An expiry looks like a client's `DEL`
//! there; only the keyspace event `expired` tells them apart.

use std::collections::BTreeMap;

use bytes::Bytes;
use cfgserver_model::writes::Effect;

use super::signal::Note;

/// Writes get a note with their time within this.
pub const NOTE_EVERY_MS: u64 = 50;
/// Events that wait for their deletions. With more, the stream does not arrive, and the noter begins anew.
const EVENTS_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct Noter {
    /// The next note, without its expiries.
    note: Note,
    has_writes: bool,
    deletions: Vec<(u64, Bytes)>,
    /// How often each key has expired without a deletion in the stream yet.
    expired: BTreeMap<Bytes, u32>,
}

/// Whether this value of `notify-keyspace-events` has the event `expired`.
pub fn has_expired_events(events: &str) -> bool {
    events.contains('E') && events.contains(['x', 'A'])
}

/// The key of a command that may be an expiry.
pub(super) fn deleted_key(words: &[Bytes]) -> Option<&Bytes> {
    let [name, key] = words else { return None };
    (name.eq_ignore_ascii_case(b"DEL") || name.eq_ignore_ascii_case(b"UNLINK")).then_some(key)
}

impl Noter {
    /// A noter that gets all commands and events behind this byte of the stream.
    pub fn new(from: u64) -> Self {
        Self {
            note: Note {
                from,
                to: from,
                ..Note::default()
            },
            has_writes: false,
            deletions: Vec::new(),
            expired: BTreeMap::new(),
        }
    }

    /// Takes a command of database 0 that ends at this byte.
    pub fn take(&mut self, words: &[Bytes], end: u64, now_ms: u64) {
        self.note.to = end;
        if !matches!(Effect::of(words), Effect::Write(_)) {
            return;
        }
        if !std::mem::replace(&mut self.has_writes, true) {
            self.note.first_ms = now_ms;
        }
        self.note.last_ms = now_ms;
        self.deletions.extend(deleted_key(words).map(|key| (end, key.clone())));
    }

    /// Takes an event. Returns whether there was room for it.
    pub fn take_expired(&mut self, key: &[u8]) -> bool {
        *self.expired.entry(Bytes::copy_from_slice(key)).or_default() += 1;
        self.expired.len() <= EVENTS_MAX
    }

    /// In how long the next note is due. A relay holds a deletion until its note is there.
    pub fn due_in_ms(&self, now_ms: u64) -> Option<u64> {
        let waited_ms = now_ms.abs_diff(self.note.first_ms);
        match self.deletions.is_empty() {
            true => self.has_writes.then(|| NOTE_EVERY_MS.saturating_sub(waited_ms)),
            false => Some(0),
        }
    }

    /// Whether the next note needs all events that were published until now.
    pub fn needs_events(&self) -> bool {
        !self.deletions.is_empty()
    }

    pub fn note(&mut self) -> Note {
        let mut expiries = Vec::new();
        for (end, key) in self.deletions.drain(..) {
            if let Some(count) = self.expired.get_mut(&key) {
                expiries.push(end);
                *count -= 1;
                if *count == 0 {
                    self.expired.remove(&key);
                }
            }
        }
        let note = Note {
            expiries,
            ..self.note.clone()
        };
        (self.note.from, self.has_writes) = (note.to, false);
        note
    }
}
