//! Produces notes about a replication stream, with what the stream itself does not show.
//!
//! | note | why |
//! |---|---|
//! | when writes arrived | After a partition the last write wins. |
//! | which deletions were expiries or evictions | They look like a client's `DEL` or `HDEL`; only keyspace events distinguish them. |
//! | the expiry times of keys with partial writes | An `INCR` that finds no key on the other side would create one that never expires. |

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use cfgserver_model::writes::{CommandEffect, WriteCommand};

use super::batch::ExpiryLookup;
use super::mark::{MARK_PREFIX, RelayMark};
use super::signal::{RelaySignal, StreamNote};

/// Maximum delay between a write and the note that timestamps it.
pub const NOTE_INTERVAL_MS: u64 = 50;
/// Minimum interval between notes for partial writes, so that a busy stream gets one for many.
const LOOKUP_INTERVAL_MS: u64 = 3;
/// Maximum number of keys in one lookup, which blocks the instance.
pub(crate) const LOOKUP_KEYS_MAX: usize = 1_000;
/// Maximum number of keys whose event awaits its deletion. Beyond that the stream is not arriving,
/// and the noter restarts.
const EVENTS_MAX: usize = 1 << 20;

/// A keyspace event that explains a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyEvent {
    Expired,
    Evicted,
    /// A client has deleted fields. An `HDEL` without this event is an expiry: the event of an
    /// expiry does not say how many commands it causes.
    FieldsDeleted,
}

impl KeyEvent {
    pub const ALL: [Self; 3] = [Self::Expired, Self::Evicted, Self::FieldsDeleted];

    pub fn channel(self) -> &'static str {
        match self {
            Self::Expired => "__keyevent@0__:expired",
            Self::Evicted => "__keyevent@0__:evicted",
            Self::FieldsDeleted => "__keyevent@0__:hdel",
        }
    }
}

/// The letters of `notify-keyspace-events` that enable every [`KeyEvent`].
const EVENT_LETTERS: &str = "Exeh";

/// Whether this value of `notify-keyspace-events` enables the `expired` event, without which there
/// are no notes.
pub fn has_expired_events(events: &str) -> bool {
    events.contains('E') && events.contains(['x', 'A'])
}

/// Returns this value of `notify-keyspace-events` with the letters that keepers need, or `None` if
/// it has them.
pub fn with_key_events(events: &str) -> Option<String> {
    let is_missing = |letter: &char| !events.contains(*letter) && (*letter == 'E' || !events.contains('A'));
    let missing = String::from_iter(EVENT_LETTERS.chars().filter(is_missing));
    (!missing.is_empty()).then(|| format!("{events}{missing}"))
}

/// Returns the key of a single-key `DEL` or `UNLINK`, which may be an expiry or an eviction.
pub(super) fn deleted_key(words: &[Bytes]) -> Option<&Bytes> {
    let [name, key] = words else { return None };
    (name.eq_ignore_ascii_case(b"DEL") || name.eq_ignore_ascii_case(b"UNLINK")).then_some(key)
}

/// What a keeper publishes about a range of the stream, in this order.
#[derive(Debug, Default)]
pub struct StreamNotes {
    pub lookups: Vec<ExpiryLookup>,
    pub signals: Vec<RelaySignal>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MarkState {
    Present,
    /// By the command that ends at this offset.
    Deleted(u64),
    Evicted,
}

/// Builds notes from the commands of a replication stream and the primary's keyspace events.
#[derive(Debug, Default)]
pub struct StreamAnnotator {
    /// The next note, without its expiries.
    note: StreamNote,
    noted_ms: u64,
    has_writes: bool,
    has_field_expiry: bool,
    /// The commands since the last note that need one: their end offsets and keys.
    deletions: Vec<(u64, Bytes)>,
    field_deletions: Vec<(u64, Bytes)>,
    partial_writes: Vec<(u64, Bytes)>,
    /// Per key, the events not yet matched by a deletion in the stream.
    key_events: BTreeMap<Bytes, VecDeque<KeyEvent>>,
    field_events: BTreeMap<Bytes, usize>,
    /// The last value of the mark, and what has become of it.
    mark: Option<(Bytes, MarkState)>,
    /// A relay looks up the follower's expiry times itself, and needs none for its own batches.
    is_follower: bool,
    is_in_batch: bool,
    is_in_transaction: bool,
}

impl StreamAnnotator {
    /// Creates an annotator that must be fed all commands and events after stream offset `from`.
    /// `mark` is the value of the mark at that offset or a little earlier.
    pub fn new(from: u64, mark: Option<Bytes>, has_field_expiry: bool) -> Self {
        Self {
            note: StreamNote {
                from,
                to: from,
                ..StreamNote::default()
            },
            mark: mark.map(|text| (text, MarkState::Present)),
            has_field_expiry,
            ..Self::default()
        }
    }

    /// Records a command of database 0 that ends at stream offset `end`.
    pub fn on_command(&mut self, words: &[Bytes], end: u64, now_ms: u64) {
        self.note.to = end;
        let is = |name: &str| words[0].eq_ignore_ascii_case(name.as_bytes());
        match CommandEffect::of(words) {
            CommandEffect::Write(_) => {}
            CommandEffect::Frame if !is("SELECT") => {
                return (self.is_in_transaction, self.is_in_batch) = (is("MULTI"), false);
            }
            _ => return,
        }
        if !std::mem::replace(&mut self.has_writes, true) {
            self.note.first_ms = now_ms;
        }
        self.note.last_ms = now_ms;
        let Some(key) = words.get(1).filter(|_| !is("FLUSHALL") && !is("FLUSHDB")) else {
            return self.mark = None;
        };
        let is_mark = key.starts_with(MARK_PREFIX.as_bytes());
        if deleted_key(words).is_some() {
            self.deletions.push((end, key.clone()));
            if let Some((_, state)) = self.mark.as_mut().filter(|_| is_mark) {
                *state = MarkState::Deleted(end);
            }
        } else if let Some(text) = words.get(2).filter(|_| is_mark) {
            self.is_follower = RelayMark::parse(text).is_some_and(|mark| !mark.is_decider);
            (self.mark, self.is_in_batch) = (
                Some((Bytes::copy_from_slice(text), MarkState::Present)),
                self.is_in_transaction,
            );
        } else if is("HDEL") || is("HGETDEL") {
            self.field_deletions
                .extend(self.has_field_expiry.then(|| (end, key.clone())));
        } else if !self.is_follower && !self.is_in_batch && is_partial(words) {
            self.partial_writes.push((end, key.clone()));
        }
    }

    /// Records a keyspace event. Returns `false` if too many events are pending.
    pub fn on_event(&mut self, event: KeyEvent, key: &[u8]) -> bool {
        let key = Bytes::copy_from_slice(key);
        match event {
            KeyEvent::FieldsDeleted if !self.has_field_expiry => {}
            KeyEvent::FieldsDeleted => *self.field_events.entry(key).or_default() += 1,
            _ => self.key_events.entry(key).or_default().push_back(event),
        }
        self.key_events.len() + self.field_events.len() <= EVENTS_MAX
    }

    /// Returns the time until the next note is due, if any. A relay delays deletions and partial
    /// writes until their note arrives.
    pub fn due_in_ms(&self, now_ms: u64) -> Option<u64> {
        let (since_ms, interval_ms) = match self.partial_writes.is_empty() {
            _ if self.needs_events() => return Some(0),
            false => (self.noted_ms, LOOKUP_INTERVAL_MS),
            true => (self.note.first_ms, NOTE_INTERVAL_MS),
        };
        self.has_writes
            .then(|| interval_ms.saturating_sub(now_ms.abs_diff(since_ms)))
    }

    /// Whether the next note covers deletions, and so needs all events published so far.
    pub fn needs_events(&self) -> bool {
        !self.deletions.is_empty() || !self.field_deletions.is_empty()
    }

    /// Returns the last value of the mark, if the instance has evicted it and it is still missing.
    pub fn evicted_mark(&self) -> Option<&Bytes> {
        let (text, state) = self.mark.as_ref()?;
        (*state == MarkState::Evicted).then_some(text)
    }

    /// Returns the notes for the commands since the previous ones, and starts the next.
    pub fn take_notes(&mut self, now_ms: u64) -> StreamNotes {
        let (mut note, mut evictions) = (self.note.clone(), Vec::new());
        for (end, key) in self.deletions.drain(..) {
            let Some(events) = self.key_events.get_mut(&key) else {
                continue;
            };
            match events.pop_front() {
                Some(KeyEvent::Evicted) => evictions.push(end),
                _ => note.expiries.push(end),
            }
            if events.is_empty() {
                self.key_events.remove(&key);
            }
        }
        if let Some((_, state)) = &mut self.mark
            && matches!(state, MarkState::Deleted(end) if evictions.contains(end))
        {
            *state = MarkState::Evicted;
        }
        let lookups = Vec::from_iter(self.partial_writes.chunks(LOOKUP_KEYS_MAX).map(|writes| ExpiryLookup {
            prefix: RelaySignal::write_times_prefix(writes.iter().map(|(end, _)| *end)),
            keys: writes.iter().map(|(_, key)| key.clone()).collect(),
        }));
        self.partial_writes.clear();
        (self.note.from, self.has_writes, self.noted_ms) = (note.to, false, now_ms);
        let field_expiries = self.take_field_expiries();
        let signals = [
            (!evictions.is_empty()).then_some(RelaySignal::Evictions(evictions)),
            (!field_expiries.is_empty()).then_some(RelaySignal::FieldExpiries(field_expiries)),
            Some(RelaySignal::Note(note)),
        ];
        StreamNotes {
            lookups,
            signals: signals.into_iter().flatten().collect(),
        }
    }

    /// Events are matched with the last commands, because a client's command first expires what is due.
    fn take_field_expiries(&mut self) -> Vec<u64> {
        let mut expiries = Vec::new();
        for (end, key) in self.field_deletions.drain(..).rev() {
            match self.field_events.get_mut(&key) {
                Some(1) => _ = self.field_events.remove(&key),
                Some(count) => *count -= 1,
                None => expiries.push(end),
            }
        }
        expiries.reverse();
        expiries
    }
}

fn is_partial(words: &[Bytes]) -> bool {
    // The most frequent write is not worth an analysis.
    let is_plain_set = words[0].eq_ignore_ascii_case(b"SET")
        && !words.iter().skip(3).any(|word| word.eq_ignore_ascii_case(b"KEEPTTL"));
    !is_plain_set && WriteCommand::of(words.to_vec()).is_some_and(|write| write.is_partial())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_events_are_added() {
        for (present, wanted) in [
            ("", Some("Exeh")),
            ("xE", Some("xEeh")),
            ("AK", Some("AKE")),
            ("AE", None),
        ] {
            assert_eq!(with_key_events(present).as_deref(), wanted);
        }
    }
}
