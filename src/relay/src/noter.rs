//! Produces notes about a replication stream: when its writes arrived, and which deletions were
//! expiries. In the stream an expiry looks like a client's `DEL`; only the keyspace event `expired`
//! distinguishes them.

use std::collections::BTreeMap;

use bytes::Bytes;
use cfgserver_model::writes::CommandEffect;

use super::signal::StreamNote;

/// Maximum delay between a write and the note that timestamps it.
pub const NOTE_INTERVAL_MS: u64 = 50;
/// Maximum number of keys whose `expired` event awaits its deletion. Beyond that the stream is not
/// arriving, and the noter restarts.
const EVENTS_MAX: usize = 1 << 20;

/// Builds notes from the commands of a replication stream and the primary's `expired` events.
#[derive(Debug)]
pub struct StreamAnnotator {
    /// The next note, without its expiries.
    note: StreamNote,
    has_writes: bool,
    deletions: Vec<(u64, Bytes)>,
    /// Per key, the number of `expired` events not yet matched by a deletion in the stream.
    expired: BTreeMap<Bytes, u32>,
}

/// Whether this value of `notify-keyspace-events` enables the `expired` event.
pub fn has_expired_events(events: &str) -> bool {
    events.contains('E') && events.contains(['x', 'A'])
}

/// Returns the key of a single-key `DEL` or `UNLINK`, which may be an expiry.
pub(super) fn deleted_key(words: &[Bytes]) -> Option<&Bytes> {
    let [name, key] = words else { return None };
    (name.eq_ignore_ascii_case(b"DEL") || name.eq_ignore_ascii_case(b"UNLINK")).then_some(key)
}

impl StreamAnnotator {
    /// Creates an annotator that must be fed all commands and events after stream offset `from`.
    pub fn new(from: u64) -> Self {
        Self {
            note: StreamNote {
                from,
                to: from,
                ..StreamNote::default()
            },
            has_writes: false,
            deletions: Vec::new(),
            expired: BTreeMap::new(),
        }
    }

    /// Records a command of database 0 that ends at stream offset `end`.
    pub fn on_command(&mut self, words: &[Bytes], end: u64, now_ms: u64) {
        self.note.to = end;
        if !matches!(CommandEffect::of(words), CommandEffect::Write(_)) {
            return;
        }
        if !std::mem::replace(&mut self.has_writes, true) {
            self.note.first_ms = now_ms;
        }
        self.note.last_ms = now_ms;
        self.deletions.extend(deleted_key(words).map(|key| (end, key.clone())));
    }

    /// Records an `expired` event. Returns `false` if too many events are pending.
    pub fn on_expired(&mut self, key: &[u8]) -> bool {
        *self.expired.entry(Bytes::copy_from_slice(key)).or_default() += 1;
        self.expired.len() <= EVENTS_MAX
    }

    /// Returns the time until the next note is due, if any. After a deletion it is due at once,
    /// because a relay delays the deletion until its note arrives.
    pub fn due_in_ms(&self, now_ms: u64) -> Option<u64> {
        let waited_ms = now_ms.abs_diff(self.note.first_ms);
        match self.deletions.is_empty() {
            true => self.has_writes.then(|| NOTE_INTERVAL_MS.saturating_sub(waited_ms)),
            false => Some(0),
        }
    }

    /// Whether the next note covers deletions, and so needs all `expired` events published so far.
    pub fn needs_events(&self) -> bool {
        !self.deletions.is_empty()
    }

    /// Returns the note for the commands since the previous one, and starts the next.
    pub fn take_note(&mut self) -> StreamNote {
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
        let note = StreamNote {
            expiries,
            ..self.note.clone()
        };
        (self.note.from, self.has_writes) = (note.to, false);
        note
    }
}
