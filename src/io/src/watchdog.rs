//! The watchdog: a thread of its own that ends the process when one of its loops makes no progress.
//!
//! Supervisors restart a process that has exited, and the other nodes replace a leader that is gone. Neither notices a
//! deadlock in a process that lives. Each watched loop therefore holds a [`Pulse`], and beats it at least every two
//! seconds.
//!
//! Only time in which the process could have run counts against a loop, because a restart cures neither a slow disk nor
//! a paused machine nor a busy host.

mod threads;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::Duration;
use std::{io, thread};

use cfgserver_model::DurationMs;
use threads::ThreadSamples;
use tracing::error;

use crate::clock::Clock;
use crate::testing::fail_points;
use crate::{lock, service_manager};

/// How long a loop may make no progress.
const LIMIT_MS: DurationMs = 15_000;
const BEAT_INTERVAL: Duration = Duration::from_secs(2);
/// A little longer than [`BEAT_INTERVAL`], so that each check of a healthy loop finds a new beat.
const CHECK_INTERVAL_MS: DurationMs = 2_500;
/// How long the last log line may take. A log that blocks can be the very cause.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);

static IS_RUNNING: AtomicBool = AtomicBool::new(false);
/// Loops that the watchdog's thread has not picked up yet.
static NEW_LOOPS: Mutex<Vec<WatchedLoop>> = Mutex::new(Vec::new());
static DISK_WAITS: AtomicUsize = AtomicUsize::new(0);

/// Starts the watchdog of this process, which exits with `exit_code`. It also feeds the service manager's watchdog.
pub fn start(exit_code: u8) -> io::Result<()> {
    IS_RUNNING.store(true, Ordering::Relaxed);
    let watch = move || exit(&wait_for_stuck_loops(), exit_code);
    thread::Builder::new().name("watchdog".to_owned()).spawn(watch)?;
    Ok(())
}

/// The sign of life of one loop, which is watched until this is dropped. Does nothing in a process without a watchdog.
#[derive(Clone, Debug)]
pub struct Pulse {
    name: &'static str,
    beats: Arc<AtomicU64>,
    clock: Clock,
}

impl Pulse {
    pub fn new(name: &'static str, clock: Clock) -> Self {
        Self::register(name, clock, DiskUse::Never)
    }

    /// Creates the pulse of a loop that has to wait while a [`DiskWait`] exists.
    pub fn waiting_for_disk(name: &'static str, clock: Clock) -> Self {
        Self::register(name, clock, DiskUse::Waits)
    }

    fn register(name: &'static str, clock: Clock, disk: DiskUse) -> Self {
        let beats = Arc::default();
        if is_running() {
            lock(&NEW_LOOPS).push(WatchedLoop::new(name, &beats, disk));
        }
        Self { name, beats, clock }
    }

    pub fn beat(&self) {
        self.beats.fetch_add(1, Ordering::Relaxed);
    }

    /// Resolves when the next beat is due.
    pub async fn due(&self) {
        if !is_running() {
            return std::future::pending().await;
        }
        self.clock.sleep_until_tick(BEAT_INTERVAL).await;
        fail_points::block_while_armed(self.name);
    }

    /// Beats for as long as `waiting` is polled. For waits that may last, such as for the next connection.
    pub async fn beat_during<T>(&self, waiting: impl Future<Output = T>) -> T {
        let mut waiting = std::pin::pin!(waiting);
        loop {
            self.beat();
            tokio::select! {
                biased;
                result = &mut waiting => return result,
                () = self.due() => {}
            }
        }
    }

    /// Beats for as long as the thread that runs this task is not blocked.
    pub async fn watch_thread(self) {
        self.beat_during(std::future::pending()).await
    }
}

/// Marks a call that waits for the disk, until it is dropped.
#[derive(Debug)]
pub struct DiskWait(());

impl DiskWait {
    /// `name` is the fail point at which tests can make the call slow.
    pub fn begin(name: &str) -> Self {
        DISK_WAITS.fetch_add(1, Ordering::Relaxed);
        fail_points::block_while_armed(name);
        Self(())
    }
}

impl Drop for DiskWait {
    fn drop(&mut self) {
        DISK_WAITS.fetch_sub(1, Ordering::Relaxed);
    }
}

fn is_running() -> bool {
    IS_RUNNING.load(Ordering::Relaxed)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskUse {
    Never,
    Waits,
}

/// The time between two checks.
#[derive(Clone, Copy, Debug)]
struct Interval {
    /// How much of it the process could use.
    usable_ms: DurationMs,
    waits_for_disk: bool,
}

struct WatchedLoop {
    name: &'static str,
    beats: Weak<AtomicU64>,
    disk: DiskUse,
    seen: u64,
    stuck_ms: DurationMs,
}

impl WatchedLoop {
    fn new(name: &'static str, beats: &Arc<AtomicU64>, disk: DiskUse) -> Self {
        Self { name, beats: Arc::downgrade(beats), disk, seen: 0, stuck_ms: 0 }
    }

    fn has_progressed(&self) -> bool {
        let beats = self.beats.upgrade();
        beats.is_none_or(|beats| beats.load(Ordering::Relaxed) != self.seen)
    }

    /// Accounts for an interval, and returns whether the loop is past the limit.
    fn is_stuck_after(&mut self, interval: Interval) -> bool {
        if self.has_progressed() {
            self.seen = self.beats.upgrade().map_or(0, |beats| beats.load(Ordering::Relaxed));
            self.stuck_ms = 0;
        } else if !(interval.waits_for_disk && self.disk == DiskUse::Waits) {
            self.stuck_ms += interval.usable_ms;
        }
        self.stuck_ms >= LIMIT_MS
    }
}

/// Returns the names of the loops that are stuck, once there is one.
fn wait_for_stuck_loops() -> Vec<&'static str> {
    let keep_alive_ms = service_manager::keep_alive_interval_ms();
    let pause_ms = keep_alive_ms.map_or(CHECK_INTERVAL_MS, |ms| ms.min(CHECK_INTERVAL_MS));
    let (mut loops, mut threads) = (Vec::new(), ThreadSamples::default());
    loop {
        // Count the planned sleep, not the elapsed time, so that a pause of the machine does not look like a hang.
        thread::sleep(Duration::from_millis(pause_ms));
        loops.append(&mut lock(&NEW_LOOPS));
        loops.retain(|watched| watched.beats.strong_count() > 0);
        let usable_ms = if loops.iter().all(WatchedLoop::has_progressed) {
            threads = ThreadSamples::default();
            pause_ms
        } else {
            threads.usable_ms(pause_ms)
        };
        let interval = Interval { usable_ms, waits_for_disk: DISK_WAITS.load(Ordering::Relaxed) > 0 };
        let mut is_over = false;
        for watched in &mut loops {
            is_over |= watched.is_stuck_after(interval);
        }
        if is_over {
            // Also name loops stuck for half the limit: the other loop in a deadlock may have stopped a little later.
            let stuck = loops.iter().filter(|watched| watched.stuck_ms >= LIMIT_MS / 2);
            let mut stuck: Vec<_> = stuck.map(|watched| watched.name).collect();
            stuck.dedup();
            return stuck;
        }
        if keep_alive_ms.is_some() {
            service_manager::keep_alive();
        }
    }
}

fn exit(stuck: &[&str], code: u8) {
    let (stuck, (done, logged)) = (stuck.join(", "), mpsc::channel());
    _ = thread::Builder::new().spawn(move || {
        error!(target: "cfgserver::watchdog", stuck, limit_ms = LIMIT_MS, "no progress, exiting");
        _ = done.send(());
    });
    _ = logged.recv_timeout(LOG_TIMEOUT);
    // Skip exit handlers: RocksDB's would wait for its threads, and free memory that other threads still use.
    signal_hook::low_level::exit(code.into());
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Interval = Interval { usable_ms: 1_000, waits_for_disk: false };

    fn seconds_until_stuck(watched: &mut WatchedLoop, second: Interval) -> Option<u64> {
        (1..1_000).find(|_| watched.is_stuck_after(second))
    }

    #[test]
    fn a_beat_restarts_the_count_and_a_loop_that_has_ended_is_not_stuck() {
        let beats = Arc::default();
        let mut watched = WatchedLoop::new("loop", &beats, DiskUse::Never);
        assert_eq!(seconds_until_stuck(&mut watched, SECOND), Some(15));
        beats.fetch_add(1, Ordering::Relaxed);
        assert_eq!(seconds_until_stuck(&mut watched, SECOND), Some(16));
        drop(beats);
        assert_eq!(seconds_until_stuck(&mut watched, SECOND), None);
    }

    #[test]
    fn a_slow_disk_excuses_only_the_loops_that_use_it() {
        let beats = Arc::default();
        let slow = Interval { waits_for_disk: true, ..SECOND };
        let seconds = |disk| seconds_until_stuck(&mut WatchedLoop::new("loop", &beats, disk), slow);
        assert_eq!((seconds(DiskUse::Waits), seconds(DiskUse::Never)), (None, Some(15)));
    }
}
