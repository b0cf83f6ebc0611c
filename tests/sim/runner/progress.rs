//! Reports on standard error how far a sweep is.

use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Progress {
    started: Instant,
    next_report: Duration,
}

impl Progress {
    #[expect(clippy::disallowed_methods, reason = "a sweep takes real time")]
    pub(super) fn start() -> Self {
        Self { started: Instant::now(), next_report: INTERVAL }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Prints a line if one is due.
    pub(super) fn report(&mut self, done: u64, total: u64, failures: &[(u64, String)]) {
        let elapsed = self.elapsed();
        if elapsed < self.next_report {
            return;
        }
        self.next_report = elapsed + INTERVAL;
        let last = failures.last().map(|(seed, why)| format!(", last {seed}: {why:.200}"));
        let (failed, last) = (failures.len(), last.unwrap_or_default());
        eprintln!("{done} of {total} seeds in {elapsed:.0?}, {failed} failed{last}");
    }
}
