//! The in-memory side of a group's replication history: its offset range and the newest bytes of
//! the stream. Performs no I/O.

use std::collections::VecDeque;

use bytes::Bytes;
use cfgserver_state::keepers::{ReplicationIds, StreamExtent};

/// Bytes kept in memory after being saved, so that a replica that keeps up never waits for the
/// disk.
const RECENT_BYTES: u64 = 256 << 10;
/// Maximum number of saved chunks kept in memory. An idle group receives only occasional PINGs,
/// whose per-chunk overhead exceeds their size.
const RECENT_PARTS_MAX: usize = 64;
/// Maximum bytes waiting to be written. If the disk is slower than that, or full, the on-disk
/// history is dropped.
const UNSAVED_BYTES_MAX: u64 = 64 << 20;
/// Unsaved bytes above which reading the stream pauses for the disk.
const UNSAVED_BYTES_BACKPRESSURE: u64 = 56 << 20;

/// A group's replication history: its IDs and offset range, with the newest bytes buffered in
/// memory.
#[derive(Debug, Default)]
pub(super) struct HistoryBuffer {
    extent: StreamExtent,
    /// Incremented when readers must resync: the replication ID has changed, or bytes that they may
    /// have read were discarded.
    pub(super) generation: u64,
    /// Offset of the first byte that is not yet on disk.
    unsaved: u64,
    /// The newest chunks, each with its start offset.
    recent: VecDeque<(u64, Bytes)>,
    /// Whether data arrived faster than the disk could absorb it.
    is_overrun: bool,
}

/// The result of reading a replication history at an offset.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HistoryRead {
    InMemory(Vec<Bytes>),
    /// The bytes must be read from disk, which is valid up to offset `end`.
    OnDisk {
        end: u64,
    },
    /// The bytes have not arrived yet.
    NotYetReceived,
    /// The bytes are no longer retained.
    Lost,
}

/// The part of a history that must be written to disk.
#[derive(Debug)]
pub(super) struct PendingFlush {
    pub(super) generation: u64,
    pub(super) ids: ReplicationIds,
    pub(super) first: u64,
    /// Offset of the first chunk. Anything on disk from there on is stale.
    pub(super) from: u64,
    pub(super) parts: Vec<Bytes>,
}

impl HistoryBuffer {
    /// Creates a history that is entirely on disk.
    pub(super) fn from_disk(extent: StreamExtent) -> Self {
        Self { unsaved: extent.next, extent, ..Self::default() }
    }

    pub(super) fn extent(&self) -> &StreamExtent {
        &self.extent
    }

    /// Discards the history and starts a new one with replication ID `id` at offset `next`.
    pub(super) fn begin(&mut self, id: &str, next: u64) {
        *self = Self { generation: self.generation + 1, ..Self::from_disk(StreamExtent::begin(id, next)) };
    }

    /// Forces all readers to reconnect and resync.
    pub(super) fn invalidate_readers(&mut self) {
        self.generation += 1;
    }

    /// Continues the history under a new replication ID, after a replica was promoted.
    pub(super) fn rename(&mut self, id: &str) {
        if self.extent.rename(id) {
            self.generation += 1;
        }
    }

    /// Discards the bytes from offset `next` on, which the new primary does not have.
    pub(super) fn truncate(&mut self, next: u64) {
        if next >= self.extent.next {
            return;
        }
        while let Some((from, part)) = self.recent.back_mut() {
            if *from < next {
                part.truncate((next - *from) as usize);
                break;
            }
            self.recent.pop_back();
        }
        self.extent.truncate(next);
        self.unsaved = self.unsaved.min(next);
        self.generation += 1;
    }

    pub(super) fn append(&mut self, bytes: Bytes) {
        let from = self.extent.next;
        self.extent.next += bytes.len() as u64;
        self.recent.push_back((from, bytes));
        if self.extent.next - self.unsaved > UNSAVED_BYTES_MAX {
            self.forget_saved();
            self.is_overrun = true;
        }
        self.release();
    }

    /// Whether the unsaved buffer is almost full, so that reading should wait for the disk.
    pub(super) fn is_nearly_overrun(&self) -> bool {
        self.extent.next - self.unsaved > UNSAVED_BYTES_BACKPRESSURE
    }

    /// Returns and clears the flag that the disk was too slow.
    pub(super) fn take_overrun(&mut self) -> bool {
        std::mem::take(&mut self.is_overrun)
    }

    /// Whether the buffered stream ends with these bytes.
    pub(super) fn ends_with(&self, end: &[u8]) -> bool {
        let mut left = end;
        for (_, part) in self.recent.iter().rev() {
            let same = part.len().min(left.len());
            let (before, last) = left.split_at(left.len() - same);
            if !part.ends_with(last) {
                return false;
            }
            left = before;
            if left.is_empty() {
                return true;
            }
        }
        false
    }

    /// Records that everything before offset `next` is on disk. Ignored if `generation` is stale.
    pub(super) fn mark_saved(&mut self, generation: u64, next: u64) {
        if self.generation == generation {
            self.unsaved = self.unsaved.max(next);
            self.release();
        }
    }

    /// Records that the disk no longer has anything before offset `first`. Ignored if `generation`
    /// is stale.
    pub(super) fn mark_lost(&mut self, generation: u64, first: u64) {
        if self.generation == generation {
            self.extent.first = self.extent.first.max(first.min(self.extent.next));
        }
    }

    /// Drops the on-disk part because the disk is too slow or failing. The newest bytes in memory
    /// become the whole history, and are written again.
    pub(super) fn forget_saved(&mut self) {
        self.release_before(self.extent.next);
        self.extent.first = self.recent.front().map_or(self.extent.next, |(from, _)| *from);
        self.unsaved = self.extent.first;
    }

    fn release(&mut self) {
        self.release_before(self.unsaved);
    }

    fn release_before(&mut self, offset: u64) {
        while let Some((from, part)) = self.recent.front() {
            let end = from + part.len() as u64;
            let is_recent = self.extent.next - end < RECENT_BYTES && self.recent.len() <= RECENT_PARTS_MAX;
            if end > offset || is_recent {
                break;
            }
            self.recent.pop_front();
        }
    }

    /// Returns the bytes from `offset` on if they are in memory, or else where they are.
    pub(super) fn read(&self, offset: u64) -> HistoryRead {
        if offset >= self.extent.next {
            return HistoryRead::NotYetReceived;
        }
        let begins = self.recent.front().map_or(self.extent.next, |(from, _)| *from);
        if offset < begins {
            return match offset < self.extent.first {
                true => HistoryRead::Lost,
                false => HistoryRead::OnDisk { end: self.unsaved },
            };
        }
        let place = self.recent.partition_point(|(from, _)| *from <= offset) - 1;
        let mut parts: Vec<Bytes> = self.recent.range(place..).map(|(_, part)| part.clone()).collect();
        let skipped = (offset - self.recent[place].0) as usize;
        parts[0] = parts[0].slice(skipped..);
        HistoryRead::InMemory(parts)
    }

    /// Returns the bytes to write to disk, and the offset from which the disk's content is stale.
    pub(super) fn pending_flush(&self) -> PendingFlush {
        let parts = match self.read(self.unsaved) {
            HistoryRead::InMemory(parts) => parts,
            _ => Vec::new(),
        };
        PendingFlush {
            generation: self.generation,
            ids: self.extent.ids.clone(),
            first: self.extent.first,
            from: self.unsaved,
            parts,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_state::keepers::PsyncOffer;

    use super::*;

    fn history() -> HistoryBuffer {
        let mut history = HistoryBuffer::default();
        history.begin("a", 101);
        for part in ["0123", "45", "6789"] {
            history.append(Bytes::from_static(part.as_bytes()));
        }
        history
    }

    fn text(history: &HistoryBuffer, offset: u64) -> String {
        match history.read(offset) {
            HistoryRead::InMemory(parts) => String::from_utf8(parts.concat()).unwrap(),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn bytes_are_read_from_any_offset() {
        let history = history();
        assert_eq!(text(&history, 101), "0123456789");
        assert_eq!(text(&history, 104), "3456789");
        assert_eq!(text(&history, 106), "56789");
        assert_eq!(text(&history, 111), "NotYetReceived");
        assert_eq!(text(&history, 100), "Lost");
        assert!(history.ends_with(b"3456789") && history.ends_with(b"789"));
        assert!(!history.ends_with(b"4456789") && !history.ends_with(b"x0123456789"));
    }

    #[test]
    fn a_promoted_replica_goes_on_with_what_both_have() {
        let mut history = history();
        let generation = history.generation;
        history.truncate(106);
        history.rename("b");
        history.append(Bytes::from_static(b"x"));
        assert!(history.generation > generation);
        assert_eq!(text(&history, 101), "01234x");
        assert_eq!(history.extent.offer("a", 106), PsyncOffer::Continue);
        assert_eq!(history.extent.offer("a", 107), PsyncOffer::Unavailable, "it has a byte that the new primary lacks");
        assert_eq!(history.extent.offer("b", 107), PsyncOffer::Continue);
        assert_eq!(history.extent.offer("b", 108), PsyncOffer::Ahead);
        assert_eq!(history.extent.offer("b", 100), PsyncOffer::Unavailable);
        assert_eq!(history.extent.offer("c", 106), PsyncOffer::Unavailable);
    }

    #[test]
    fn what_is_on_disk_leaves_the_memory() {
        let mut history = history();
        let part = Bytes::from(vec![b'x'; 100 << 10]);
        for _ in 0..5 {
            history.append(part.clone());
        }
        assert_eq!(text(&history, 101).len(), (500 << 10) + 10, "nothing is on disk yet");
        let unsaved = history.pending_flush();
        assert_eq!((unsaved.from, unsaved.parts.len()), (101, 8));
        history.mark_saved(unsaved.generation + 1, history.extent.next);
        assert_eq!(history.pending_flush().from, 101, "of another history");
        history.mark_saved(unsaved.generation, history.extent.next);
        assert!(text(&history, 101).starts_with("OnDisk"));
        assert_eq!(history.extent.offer("a", 101), PsyncOffer::Continue);
        assert!(history.pending_flush().parts.is_empty());

        history.forget_saved();
        assert_eq!(history.extent.offer("a", 101), PsyncOffer::Unavailable);
        assert_eq!(history.extent.next - history.extent.first, 300 << 10);
    }

    #[test]
    fn a_quiet_group_needs_little_memory() {
        let mut history = history();
        for _ in 0..1_000 {
            history.append(Bytes::from_static(b"*1\r\n$4\r\nPING\r\n"));
        }
        assert!(history.recent.len() > 1_000, "nothing is on disk yet");
        history.mark_saved(history.generation, history.extent.next);
        assert_eq!(history.recent.len(), RECENT_PARTS_MAX);
    }

    #[test]
    fn a_disk_that_does_not_keep_up_is_given_up() {
        let mut history = history();
        let part = Bytes::from(vec![b'x'; 1 << 20]);
        for _ in 0..65 {
            history.append(part.clone());
        }
        assert!(history.extent.first > 101, "not all is kept");
        assert!(history.extent.next - history.extent.first <= 2 << 20);
        assert!(history.take_overrun() && !history.take_overrun());
    }

    #[test]
    fn a_cut_takes_back_what_was_saved() {
        let mut history = history();
        history.mark_saved(history.generation, 111);
        history.truncate(103);
        history.append(Bytes::from_static(b"yz"));
        let unsaved = history.pending_flush();
        assert_eq!((unsaved.from, unsaved.parts), (103, vec![Bytes::from_static(b"yz")]));
        assert_eq!(text(&history, 102), "1yz");
    }
}
