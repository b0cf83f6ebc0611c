//! Outgoing batches for one side: the open batch, and sent batches that have not yet appeared in
//! that side's stream.

use std::collections::VecDeque;

use cfgserver_model::writes::WriteCommand;

use crate::batch::{Batch, BatchStep};
use crate::mark::RelayMark;

/// Size accounted for a batch without steps.
const MARK_BYTES: usize = 128;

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
        }
    }

    pub(super) fn push(&mut self, step: BatchStep) {
        self.open_bytes += step.bytes();
        self.steps.push(step);
    }

    /// Appends a write to the open batch. Returns `false` if a script cannot run it.
    pub(super) fn push_write(&mut self, write: &WriteCommand) -> bool {
        let Some(pieces) = write.split_by_arg_limit() else {
            return false;
        };
        let step = if write.sets_expiry {
            BatchStep::RunWithExpiry
        } else {
            BatchStep::Run
        };
        pieces.into_iter().for_each(|words| self.push(step(words)));
        true
    }

    pub(super) fn has_steps(&self) -> bool {
        !self.steps.is_empty()
    }

    pub(super) fn is_full(&self, batch_bytes: usize) -> bool {
        self.open_bytes >= batch_bytes
    }

    pub(super) fn has_room(&self, window_bytes: usize) -> bool {
        self.sent_bytes < window_bytes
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
        Batch {
            expected_stamp: behind,
            mark: self.mark.clone(),
            steps: first,
        }
    }

    /// Records that a batch has appeared in the stream, and returns its send time.
    pub(super) fn confirm(&mut self, batch: u64) -> Option<u64> {
        let mut sent_ms = None;
        while let Some((_, bytes, at_ms)) = self.sent.front().copied().filter(|(number, ..)| *number <= batch) {
            self.sent.pop_front();
            (self.sent_bytes, sent_ms) = (self.sent_bytes - bytes, Some(at_ms));
        }
        sent_ms
    }
}
