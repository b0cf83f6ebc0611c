//! Detects stalls of this node: while the process did not run, it could not read replies.

use std::collections::VecDeque;

use cfgserver_model::{DurationMs, Instant};

/// Number of recent stalls kept. Every consumer polls several times a second, so a few are enough.
const REMEMBERED: usize = 32;

/// An interval in which this node did not run. Missing replies during it say nothing about an
/// instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    /// When the missing tick was due.
    pub from: Instant,
    /// When the node ran again.
    pub to: Instant,
}

/// Detects stalls by late ticks.
///
/// It is ticked at least every `tick_ms`, and also before each verdict: after a stall a verdict may run before the
/// timer.
#[derive(Clone, Debug)]
pub struct StallDetector {
    tick_ms: DurationMs,
    stall_ms: DurationMs,
    ticked_at: Instant,
    count: u64,
    recent: VecDeque<Stall>,
}

impl StallDetector {
    /// Creates a detector that is ticked every `tick_ms` and treats a delay of more than `stall_ms`
    /// as a stall.
    pub fn new(tick_ms: DurationMs, stall_ms: DurationMs, now: Instant) -> Self {
        Self { tick_ms, stall_ms, ticked_at: now, count: 0, recent: VecDeque::with_capacity(REMEMBERED) }
    }

    /// Changes the stall threshold.
    pub fn configure(&mut self, stall_ms: DurationMs) {
        self.stall_ms = stall_ms;
    }

    pub fn threshold_ms(&self) -> DurationMs {
        self.stall_ms
    }

    /// Changes the interval within which the next tick is due.
    pub fn set_tick_ms(&mut self, tick_ms: DurationMs) {
        self.tick_ms = tick_ms;
    }

    /// Records that the node runs. Returns the stall that ends now, if there is one.
    pub fn tick(&mut self, now: Instant) -> Option<Stall> {
        let due = self.ticked_at.plus(self.tick_ms);
        self.ticked_at = self.ticked_at.max(now);
        if now.since(due) <= self.stall_ms {
            return None;
        }
        let stall = Stall { from: due, to: now };
        if self.recent.len() == REMEMBERED {
            self.recent.pop_front();
        }
        self.recent.push_back(stall);
        self.count += 1;
        Some(stall)
    }

    /// Returns the number of stalls so far. Pass it to [`StallDetector::after`] later to get the
    /// newer ones.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the stalls after the first `seen` ones, oldest first.
    pub fn after(&self, seen: u64) -> impl Iterator<Item = Stall> + '_ {
        let fresh = usize::try_from(self.count.saturating_sub(seen)).unwrap_or(usize::MAX);
        self.recent.iter().skip(self.recent.len().saturating_sub(fresh)).copied()
    }

    pub fn last(&self) -> Option<Stall> {
        self.recent.back().copied()
    }
}

impl Stall {
    /// Shifts the start of a silence forward so that this stall does not count towards it.
    pub fn discount(self, silent_from: Instant) -> Instant {
        if silent_from >= self.to {
            return silent_from;
        }
        silent_from.plus(self.to.since(self.from.max(silent_from)))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    #[test]
    fn a_late_tick_is_a_stall_from_when_it_was_due() {
        let mut detector = StallDetector::new(50, 500, Instant(1_000));
        assert_eq!(detector.tick(Instant(1_050)), None);
        assert_eq!(detector.tick(Instant(1_600)), None, "500 ms late is not yet a stall");
        let stall = detector.tick(Instant(2_151));
        let expected = Stall { from: Instant(1_650), to: Instant(2_151) };
        assert_eq!(stall, Some(expected));
        assert_eq!(detector.tick(Instant(2_152)), None, "found once");
        assert_eq!(detector.last(), Some(expected));
    }

    #[test]
    fn an_earlier_tick_changes_nothing() {
        let mut detector = StallDetector::new(50, 500, Instant(1_000));
        detector.tick(Instant(2_000));
        assert_eq!(detector.tick(Instant(1_500)), None);
        assert_eq!(detector.tick(Instant(2_100)), None);
    }

    #[test]
    fn each_stall_after_a_count_is_returned() {
        let mut detector = StallDetector::new(50, 500, Instant(0));
        let seen = detector.count();
        detector.tick(Instant(1_000));
        detector.tick(Instant(3_000));
        assert_eq!(detector.after(seen).count(), 2);
        assert_eq!(detector.after(1).map(|stall| stall.to).collect::<Vec<_>>(), [Instant(3_000)]);
        assert_eq!(detector.after(detector.count()).count(), 0);
    }

    #[test]
    fn only_the_newest_stalls_are_remembered() {
        let mut detector = StallDetector::new(50, 500, Instant(0));
        for second in 1..=100 {
            detector.tick(Instant(second * 1_000));
        }
        assert_eq!(detector.count(), 100);
        assert_eq!(detector.after(0).count(), REMEMBERED);
        assert_eq!(detector.last().unwrap().to, Instant(100_000));
    }

    #[test]
    fn a_silence_is_moved_by_the_part_that_fell_into_the_stall() {
        let stall = Stall { from: Instant(1_000), to: Instant(3_000) };
        assert_eq!(stall.discount(Instant(400)), Instant(2_400));
        assert_eq!(stall.discount(Instant(2_500)), Instant(3_000));
        assert_eq!(stall.discount(Instant(3_000)), Instant(3_000));
        assert_eq!(stall.discount(Instant(4_000)), Instant(4_000));
    }
}
