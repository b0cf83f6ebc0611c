//! Outgoing batches for one side: the open batch, and sent batches that have not yet appeared in
//! that side's stream.

use std::collections::VecDeque;

use cfgserver_model::writes::WriteCommand;

use crate::batch::{Batch, BatchStep, FieldStep};
use crate::mark::RelayMark;
use crate::signal::KeyExpiry;

/// Size accounted for a batch without steps.
const MARK_BYTES: usize = 128;
/// The initial and smallest congestion window.
const WINDOW_BYTES_MIN: usize = 64 << 10;
/// The window shrinks while batches take this much longer than the fastest one. A batch that is
/// queued for a second is refused.
pub(super) const QUEUED_MS_MAX: u64 = 250;

#[derive(Debug)]
pub(super) struct Outbox {
    /// The next mark to write. Its stamp is still that of the last batch sent.
    pub(super) mark: RelayMark,
    pub(super) sent_ms: u64,
    steps: Vec<BatchStep>,
    open_bytes: usize,
    /// Number, size and send time of each batch in flight.
    sent: VecDeque<(u64, usize, u64)>,
    sent_bytes: usize,
    /// The congestion window: as many bytes in flight as the link carries without a long queue.
    window_bytes: usize,
    /// The shortest time in which a batch has appeared in the stream.
    fastest_ms: u64,
    /// The last batch with a write that is refused if its key is missing, because the key's expiry is unknown.
    refusable: Option<u64>,
}

impl Outbox {
    /// Creates an outbox whose first mark is in flight, sent no earlier than `sent_ms`.
    pub(super) fn new(mark: RelayMark, sent_ms: u64) -> Self {
        Self {
            sent: VecDeque::from([(mark.stamp.batch, 0, sent_ms)]),
            mark,
            sent_ms,
            steps: Vec::new(),
            open_bytes: 0,
            sent_bytes: 0,
            window_bytes: WINDOW_BYTES_MIN,
            fastest_ms: u64::MAX,
            refusable: None,
        }
    }

    pub(super) fn push(&mut self, step: BatchStep) {
        if matches!(step, BatchStep::RunPartial(_, None)) {
            self.refusable = Some(self.mark.stamp.batch + 1);
        }
        self.open_bytes += step.bytes();
        self.steps.push(step);
    }

    /// Appends a write to the open batch. Returns `false` if a script cannot run it. `expiry` is the
    /// expiry time of its key where it was made, if known; only a partial write needs it.
    pub(super) fn push_write(&mut self, write: &WriteCommand, expiry: Option<KeyExpiry>) -> bool {
        let Some(pieces) = write.split_by_arg_limit() else {
            return false;
        };
        let sets_field_expiry = write.sets_expiry && write.fields().next().is_some();
        for words in pieces {
            self.push(match words {
                _ if expiry != Some(KeyExpiry::NEVER) && write.is_partial() => BatchStep::RunPartial(words, expiry),
                _ if write.is_deletion() || write.removes_members() => BatchStep::RunRemoval(words),
                _ if write.sets_expiry && !sets_field_expiry => BatchStep::RunWithExpiry(words),
                _ => BatchStep::Run(words),
            });
        }
        if sets_field_expiry {
            let fields = write.fields().cloned().collect();
            self.push(BatchStep::Fields(FieldStep::Check, write.args[1].clone(), fields));
        }
        true
    }

    pub(super) fn has_steps(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Whether a write is open or in flight that the other side may refuse, and so leave its key unsettled.
    pub(super) fn may_be_refused(&self) -> bool {
        let oldest = self.sent.front().map_or(self.mark.stamp.batch + 1, |(batch, ..)| *batch);
        self.refusable.is_some_and(|batch| batch >= oldest)
    }

    pub(super) fn is_full(&self, batch_bytes: usize) -> bool {
        self.open_bytes >= batch_bytes
    }

    pub(super) fn has_room(&self, window_bytes_max: usize) -> bool {
        self.sent_bytes < self.window_bytes.min(window_bytes_max)
    }

    /// Returns the send time of the oldest batch in flight.
    pub(super) fn oldest_ms(&self) -> Option<u64> {
        self.sent.front().map(|(.., at_ms)| *at_ms)
    }

    /// Closes and returns the open batch, with `first` prepended to its steps.
    pub(super) fn close(&mut self, mut first: Vec<BatchStep>, now_ms: u64) -> Batch {
        let behind = self.mark.stamp;
        self.mark.stamp.batch += 1;
        let bytes =
            std::mem::take(&mut self.open_bytes) + MARK_BYTES + first.iter().map(BatchStep::bytes).sum::<usize>();
        self.sent.push_back((self.mark.stamp.batch, bytes, now_ms));
        (self.sent_bytes, self.sent_ms) = (self.sent_bytes + bytes, now_ms);
        first.append(&mut self.steps);
        Batch { expected_stamp: behind, mark: self.mark.clone(), steps: first }
    }

    /// Records that a batch has appeared in the stream, and returns its send time.
    pub(super) fn confirm(&mut self, batch: u64, now_ms: u64) -> Option<u64> {
        let mut sent_ms = None;
        while let Some((_, bytes, at_ms)) = self.sent.front().copied().filter(|(number, ..)| *number <= batch) {
            self.sent.pop_front();
            self.adapt_window(bytes, now_ms.saturating_sub(at_ms));
            (self.sent_bytes, sent_ms) = (self.sent_bytes - bytes, Some(at_ms));
        }
        sent_ms
    }

    /// Doubles a window that is in use, or halves a congested one, in the course of a round trip.
    fn adapt_window(&mut self, bytes: usize, took_ms: u64) {
        self.fastest_ms = self.fastest_ms.min(took_ms);
        if took_ms - self.fastest_ms > QUEUED_MS_MAX {
            self.window_bytes = self.window_bytes.saturating_sub(bytes / 2).max(WINDOW_BYTES_MIN);
        } else if 2 * self.sent_bytes > self.window_bytes {
            self.window_bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::RelayLimits;

    /// Sends a backlog for 20 seconds over a link. Returns the share of the link that was used, in
    /// percent, and the longest time that a batch took.
    fn send_backlog(bytes_per_ms: u64, round_trip_ms: u64) -> (u64, u64) {
        const END_MS: u64 = 20_000;
        let (limits, mut outbox) = (RelayLimits::default(), Outbox::new(RelayMark::default(), 0));
        let step = BatchStep::Run(vec![Bytes::from(vec![0; limits.batch_bytes])]);
        let mut echoes = VecDeque::from([(round_trip_ms, 0, 0)]);
        let (mut busy_until, mut carried, mut longest_ms) = (0, 0, 0);
        for now_ms in round_trip_ms..END_MS {
            while let Some((_, batch, bytes)) = echoes.front().copied().filter(|(at_ms, ..)| *at_ms <= now_ms) {
                echoes.pop_front();
                let sent_ms = outbox.confirm(batch, now_ms).unwrap_or_default();
                (carried, longest_ms) = (carried + bytes, longest_ms.max(now_ms - sent_ms));
            }
            while outbox.has_room(limits.window_bytes) {
                let (batch, bytes) = (outbox.close(vec![step.clone()], now_ms), step.bytes() as u64);
                busy_until = busy_until.max(now_ms * bytes_per_ms) + bytes;
                echoes.push_back((busy_until / bytes_per_ms + round_trip_ms, batch.mark.stamp.batch, bytes));
            }
        }
        (100 * carried / (END_MS * bytes_per_ms), longest_ms)
    }

    #[test]
    fn a_backlog_fills_the_link_and_no_batch_is_late() {
        for (mbit, round_trip_ms) in [(1, 30), (10, 30), (10, 150), (100, 150), (500, 30)] {
            let (percent, longest_ms) = send_backlog(mbit * 125, round_trip_ms);
            assert!(percent >= 85 && longest_ms < 1_000, "{mbit} Mbit/s: {percent} %, {longest_ms} ms");
        }
    }
}
