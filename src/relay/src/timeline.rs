//! Maps stream offsets to write times, as far as notes provide them.

use std::collections::VecDeque;

use super::signal::StreamNote;

/// Consecutive notes within this time are merged into one span.
const JOINED_MS: u64 = 100;

#[derive(Clone, Copy, Debug)]
struct Span {
    from: u64,
    to: u64,
    first_ms: u64,
    last_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Timeline(VecDeque<Span>);

impl Timeline {
    pub(super) fn take(&mut self, note: &StreamNote) {
        let StreamNote { from, to, first_ms, last_ms, .. } = *note;
        match self.0.back_mut() {
            Some(last) if to <= last.to => {}
            Some(last) if from <= last.to && last_ms.abs_diff(last.first_ms) <= JOINED_MS => {
                (last.to, last.last_ms) = (to, last_ms)
            }
            _ => self.0.push_back(Span { from, to, first_ms, last_ms }),
        }
    }

    /// Returns the latest time at which offset `byte` can have been written. `None` if no note has
    /// reached it yet.
    pub(super) fn latest_ms(&self, byte: u64) -> Option<u64> {
        let span = self.0.get(self.0.partition_point(|span| span.to < byte))?;
        Some(if byte > span.from { span.last_ms } else { span.first_ms })
    }

    /// Returns the earliest time at which offset `byte` can have been written.
    pub(super) fn earliest_ms(&self, byte: u64) -> u64 {
        let place = self.0.partition_point(|span| span.to < byte);
        match self.0.get(place).filter(|span| byte > span.from) {
            Some(span) => span.first_ms,
            None => place.checked_sub(1).map_or(0, |before| self.0[before].last_ms),
        }
    }

    pub(super) fn forget_until(&mut self, byte: u64) {
        while self.0.get(1).is_some_and(|second| second.to <= byte) {
            self.0.pop_front();
        }
    }
}
