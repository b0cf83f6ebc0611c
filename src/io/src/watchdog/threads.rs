//! Tells a stuck process from one that the kernel keeps waiting, by the states of its threads in `/proc`.

use std::collections::BTreeMap;
use std::fs;

use cfgserver_model::DurationMs;

/// The kernel shows CPU time in hundredths of a second (`USER_HZ`).
const TICK_MS: DurationMs = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ThreadSample {
    state: char,
    cpu_ms: DurationMs,
}

impl ThreadSample {
    /// Parses a thread's `stat`. Its name is in parentheses, and may contain any character.
    fn parse(stat: &str) -> Option<Self> {
        let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
        let state = fields.next()?.chars().next()?;
        let (user, system): (u64, u64) = (fields.nth(10)?.parse().ok()?, fields.next()?.parse().ok()?);
        let cpu_ms = (user + system) * TICK_MS;
        Some(Self { state, cpu_ms })
    }

    /// Returns how much of the interval since `before` the kernel did not keep this thread waiting.
    fn usable_ms(self, before: Option<Self>, interval_ms: DurationMs) -> DurationMs {
        match (before, self.state) {
            // The thread is waiting for disk I/O, swapped out, or stopped by a signal or debugger.
            (_, 'D' | 'T' | 't') => 0,
            // Count only CPU time for a thread that stays runnable: an endless loop gets the CPU, a starved
            // thread does not.
            (Some(before), 'R') if before.state == 'R' => self.cpu_ms.saturating_sub(before.cpu_ms).min(interval_ms),
            _ => interval_ms,
        }
    }
}

/// The last sample of each thread, by thread id.
#[derive(Debug, Default)]
pub(super) struct ThreadSamples(BTreeMap<u64, ThreadSample>);

impl ThreadSamples {
    /// Samples the other threads, and returns the least time that any of them could use since the last call. All
    /// threads count, because a loop may be waiting for a lock that another one holds.
    pub(super) fn usable_ms(&mut self, interval_ms: DurationMs) -> DurationMs {
        let before = std::mem::replace(&mut self.0, other_threads());
        let threads = self.0.iter();
        let usable = threads.map(|(id, sample)| sample.usable_ms(before.get(id).copied(), interval_ms));
        usable.min().unwrap_or(interval_ms)
    }
}

fn other_threads() -> BTreeMap<u64, ThreadSample> {
    let own = fs::read_link("/proc/thread-self").unwrap_or_default();
    let mut samples = BTreeMap::new();
    for thread in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        let name = thread.file_name();
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        if own.file_name() != Some(&name)
            && let Ok(id) = name.to_string_lossy().parse()
            && let Some(sample) = ThreadSample::parse(&stat)
        {
            samples.insert(id, sample);
        }
    }
    samples
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(state: char, ticks: u64) -> ThreadSample {
        let stat = format!("42 (a) b (c) {state} 1 42 42 0 -1 4194304 100 0 0 0 {ticks} 3 0 0 20 0 1 0 100 0 0");
        ThreadSample::parse(&stat).unwrap()
    }

    #[test]
    fn time_counts_unless_the_kernel_kept_the_thread_waiting() {
        let usable = |before, now: ThreadSample| now.usable_ms(Some(before), 1_000);
        assert_eq!(usable(sample('S', 7), sample('S', 7)), 1_000, "deadlock");
        assert_eq!(usable(sample('R', 7), sample('R', 107)), 1_000, "endless loop");
        assert_eq!(usable(sample('S', 7), sample('R', 7)), 1_000, "just woken");
        assert_eq!(usable(sample('R', 7), sample('R', 9)), 20, "busy host");
        assert_eq!(usable(sample('S', 7), sample('D', 7)), 0, "disk");
    }
}
