//! The batches for one side: the one that is being filled, and those that its stream has not shown yet.

use std::collections::VecDeque;

use cfgserver_model::writes::Write;

use crate::batch::{Batch, Step};
use crate::mark::Mark;

/// A batch without steps counts as so many bytes.
const MARK_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Outbox {
    /// The next mark, with the stamp of the last one.
    pub(super) mark: Mark,
    pub(super) sent_ms: u64,
    steps: Vec<Step>,
    open_bytes: usize,
    /// The number, the size and the time of each batch on its way.
    sent: VecDeque<(u64, usize, u64)>,
    sent_bytes: usize,
}

impl Outbox {
    /// The first mark is on its way, since `sent_ms` at the earliest.
    pub(super) fn new(mark: Mark, sent_ms: u64) -> Self {
        Self {
            sent: VecDeque::from([(mark.stamp.batch, 0, sent_ms)]),
            mark,
            sent_ms,
            steps: Vec::new(),
            open_bytes: 0,
            sent_bytes: 0,
        }
    }

    pub(super) fn push(&mut self, step: Step) {
        self.open_bytes += step.bytes();
        self.steps.push(step);
    }

    /// Returns whether a script can run the write.
    pub(super) fn push_write(&mut self, write: &Write) -> bool {
        let Some(pieces) = write.pieces() else { return false };
        let step = if write.has_time { Step::RunTimed } else { Step::Run };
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

    /// When the oldest batch on its way was sent.
    pub(super) fn oldest_ms(&self) -> Option<u64> {
        self.sent.front().map(|(.., at_ms)| *at_ms)
    }

    /// Ends the open batch, with `first` before its steps.
    pub(super) fn close(&mut self, mut first: Vec<Step>, now_ms: u64) -> Batch {
        let behind = self.mark.stamp;
        self.mark.stamp.batch += 1;
        let bytes = std::mem::take(&mut self.open_bytes) + MARK_BYTES + first.iter().map(Step::bytes).sum::<usize>();
        self.sent.push_back((self.mark.stamp.batch, bytes, now_ms));
        (self.sent_bytes, self.sent_ms) = (self.sent_bytes + bytes, now_ms);
        first.append(&mut self.steps);
        Batch {
            behind,
            mark: self.mark.clone(),
            steps: first,
        }
    }

    /// A batch is in the stream. Returns when it was sent.
    pub(super) fn confirm(&mut self, batch: u64) -> Option<u64> {
        let mut sent_ms = None;
        while let Some((_, bytes, at_ms)) = self.sent.front().copied().filter(|(number, ..)| *number <= batch) {
            self.sent.pop_front();
            (self.sent_bytes, sent_ms) = (self.sent_bytes - bytes, Some(at_ms));
        }
        sent_ms
    }
}
