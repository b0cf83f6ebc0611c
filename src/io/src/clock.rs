//! Monotonic, wall and cluster time. No other module reads the system clock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cfgserver_model::{ClockReading, DurationMs, Instant, Timestamp};
use tracing::warn;

/// A warning is logged when the cluster's time is further ahead of this machine's clock than this.
const AHEAD_MS: DurationMs = 60_000;

/// The clocks of a node: monotonic time since startup, the wall clock, and cluster time. Cheap to
/// copy. Create only one per process, because the state shared by its copies is never freed.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    base: tokio::time::Instant,
    /// Minimum offset of cluster time from the monotonic clock.
    lead_ms: &'static AtomicU64,
}

impl Clock {
    /// Starts a clock. Its instants begin at one hour, so that times before startup can be
    /// represented.
    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    pub fn start() -> Self {
        Self { base: tokio::time::Instant::now(), lead_ms: Box::leak(Box::default()) }
    }

    /// Returns the current monotonic time.
    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    pub fn now(&self) -> Instant {
        let elapsed = tokio::time::Instant::now().saturating_duration_since(self.base);
        Instant(Self::HEAD_START_MS + elapsed.as_millis() as u64)
    }

    /// Returns this machine's wall-clock time.
    pub fn wall(&self) -> Timestamp {
        Timestamp(wall_ms())
    }

    /// Returns cluster time: the wall clock, or a later time if a Raft log entry was ahead of it.
    /// That lower bound advances with the monotonic clock and never goes back.
    pub fn cluster_time(&self) -> Timestamp {
        let at_least = self.now().0.saturating_add(self.lead_ms.load(Ordering::Relaxed));
        Timestamp(at_least.max(wall_ms()))
    }

    /// Returns this machine's wall-clock time together with cluster time.
    pub fn times(&self) -> ClockReading {
        ClockReading { wall: self.wall(), log: self.cluster_time() }
    }

    /// Advances cluster time to the timestamp of a Raft log entry. The entry may come from a node
    /// whose clock was wrong.
    pub fn advance_to(&self, time: Timestamp) {
        let ahead_ms = time.0.saturating_sub(self.cluster_time().0);
        let lead_ms = time.0.saturating_sub(self.now().0);
        // Raise the bound even if the entry is not ahead: it keeps cluster time running if the wall clock steps back.
        if self.lead_ms.fetch_max(lead_ms, Ordering::Relaxed) < lead_ms && ahead_ms > AHEAD_MS {
            warn!(
                target: "cfgserver::clock", ahead_ms,
                "cluster time is ahead of this machine's clock: the clock of a node is or was wrong"
            );
        }
    }

    /// Sleeps until `instant`; returns at once when it has passed.
    pub async fn sleep_until(&self, instant: Instant) {
        let offset = Duration::from_millis(instant.0.saturating_sub(Self::HEAD_START_MS));
        tokio::time::sleep_until(self.base + offset).await;
    }

    /// Sleeps until the next multiple of `period`. Periodic tasks that use it share their wake-ups.
    pub async fn sleep_until_tick(&self, period: Duration) {
        self.sleep_until(self.now().next_multiple_of(period.as_millis() as DurationMs)).await;
    }

    const HEAD_START_MS: u64 = 3_600_000;
}

#[cfg(not(feature = "sim"))]
#[expect(clippy::disallowed_methods, reason = "this is the one place")]
pub(super) fn wall_ms() -> u64 {
    let now = std::time::SystemTime::now();
    let since = now.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    since.as_millis() as u64
}

#[cfg(feature = "sim")]
pub(super) fn wall_ms() -> u64 {
    crate::testing::host::Host::current().map_or(crate::testing::host::EPOCH_MS, |host| host.wall_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cluster_time_never_goes_back_after_a_wrong_clock() {
        let clock = Clock::start();
        let wrong = Timestamp(clock.wall().0 + 1_000_000_000);
        clock.advance_to(wrong);
        clock.advance_to(Timestamp(5));
        assert!(clock.cluster_time() >= wrong);
        clock.sleep_until(clock.now().plus(20)).await;
        assert!(clock.cluster_time() >= Timestamp(wrong.0 + 20));
        assert!(clock.wall() < wrong, "the wall clock is not changed");
    }

    #[tokio::test]
    async fn an_entry_from_the_past_bounds_cluster_time_whatever_the_wall_clock_does_later() {
        let clock = Clock::start();
        let entry = Timestamp(clock.wall().0 - 5);
        clock.advance_to(entry);
        clock.sleep_until(clock.now().plus(20)).await;
        let bound = clock.now().0 + clock.lead_ms.load(Ordering::Relaxed);
        assert!(bound >= entry.0 + 20);
    }
}
