//! Monitors the free space of the disk.
//!
//! A node must exit when a database write fails, so the database must never run out of space. The
//! node therefore reserves space (`ballast`), releases it in steps when other programs fill the
//! disk, and reports low space early ([`DiskSpace`]). `crate::consensus` decides which writes to reject.

use std::io;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::lock;
use cfgserver_model::Instant;
use tracing::{info, warn};

use crate::storage::DiskSpace;
use crate::storage::rocks::ballast::Ballast;

const MIB: u64 = 1 << 20;

/// Size of the ballast on a disk with enough space.
const BALLAST: u64 = 48 * MIB;
/// This part of the ballast is kept for the next start, because opening the database needs more space than running it.
const FOR_OPENING: u64 = 24 * MIB;
/// The ballast shrinks in steps of this size. If other programs use up one step at once, the next one is still there.
const STEP: u64 = 8 * MIB;
const STEP_EVERY_MS: u64 = 1_000;
/// Space to write out all buffers of the database. With less free space the disk counts as full.
const FULL: u64 = 8 * MIB;
/// Free space below which the disk counts as low, until it is back at [`ENOUGH`].
const LOW: u64 = 16 * MIB;
const ENOUGH: u64 = 32 * MIB;
/// Free space below which a warning is logged.
const WARN_BELOW: u64 = 256 * MIB;
/// Sentinel value for free space that has not been read yet.
const UNKNOWN: u64 = u64::MAX;

/// Free space is polled before a writer at this rate could use half of it, within the bounds below.
const FILLED_PER_MS: u64 = 5 * MIB;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

fn poll_interval(free: u64) -> Duration {
    Duration::from_millis(free / 2 / FILLED_PER_MS).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
}

/// The disk space level to report and the new ballast size, derived from the free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DiskSpaceDecision {
    room: DiskSpace,
    ballast: u64,
}

fn judge(before: DiskSpace, free: u64, held: u64) -> DiskSpaceDecision {
    let room = match before {
        DiskSpace::Enough if free >= LOW => DiskSpace::Enough,
        _ if free >= ENOUGH => DiskSpace::Enough,
        _ if free < FULL => DiskSpace::Full,
        _ => DiskSpace::Low,
    };
    let ballast = if free < FULL {
        // Never grow the ballast on a full disk, even if the last start left it below `FOR_OPENING`.
        held.saturating_sub(STEP).max(FOR_OPENING).min(held)
    } else {
        let whole_mib = |bytes: u64| bytes / MIB * MIB;
        let for_opening = FOR_OPENING.saturating_sub(held).min(free.saturating_sub(LOW + STEP));
        let rest = (BALLAST.saturating_sub(held + for_opening)).min(free.saturating_sub(for_opening + ENOUGH));
        held + whole_mib(for_opening + rest)
    };
    DiskSpaceDecision { room, ballast }
}

/// Handle of the thread that monitors free disk space. Dropping it stops the thread.
#[derive(Debug)]
pub(super) struct DiskSpaceMonitor {
    room: Arc<AtomicU8>,
    free: Arc<AtomicU64>,
    running: Option<SyncSender<()>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl DiskSpaceMonitor {
    /// Checks the disk once, and starts the thread.
    pub(super) fn start(ballast: Ballast) -> io::Result<Self> {
        let room = Arc::new(AtomicU8::new(DiskSpace::Enough as u8));
        let free = Arc::new(AtomicU64::new(UNKNOWN));
        let (running, ended) = sync_channel::<()>(1);
        let mut watched = DiskMonitorState::new(ballast, room.clone(), free.clone());
        let mut pause = watched.check();
        let thread = std::thread::Builder::new().name("disk-room".to_owned()).spawn(move || {
            while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(pause) {
                pause = watched.check();
            }
        })?;
        Ok(Self { room, free, running: Some(running), thread: Mutex::new(Some(thread)) })
    }

    pub(super) fn room(&self) -> DiskSpace {
        read(&self.room)
    }

    pub(super) fn free_bytes(&self) -> Option<u64> {
        Some(self.free.load(Ordering::Relaxed)).filter(|free| *free != UNKNOWN)
    }
}

impl Drop for DiskSpaceMonitor {
    fn drop(&mut self) {
        self.running = None;
        let thread = lock(&self.thread).take();
        // An error means that the thread has panicked, so it has exited anyway.
        _ = thread.map(JoinHandle::join);
    }
}

fn read(room: &AtomicU8) -> DiskSpace {
    match room.load(Ordering::SeqCst) {
        number if number == DiskSpace::Full as u8 => DiskSpace::Full,
        number if number == DiskSpace::Low as u8 => DiskSpace::Low,
        _ => DiskSpace::Enough,
    }
}

/// The state of the thread between two checks.
struct DiskMonitorState {
    ballast: Ballast,
    room: Arc<AtomicU8>,
    free: Arc<AtomicU64>,
    clock: Clock,
    stepped: Option<Instant>,
    warned: bool,
    /// The file system cannot reserve space.
    cannot_grow: bool,
}

impl DiskMonitorState {
    fn new(ballast: Ballast, room: Arc<AtomicU8>, free: Arc<AtomicU64>) -> Self {
        Self { ballast, room, free, clock: Clock::start(), stepped: None, warned: false, cannot_grow: false }
    }

    /// Checks the disk and resizes the ballast. Returns the interval until the next check.
    fn check(&mut self) -> Duration {
        let Some(free) = self.ballast.free_bytes() else {
            return POLL_INTERVAL_MAX;
        };
        self.free.store(free, Ordering::Relaxed);
        let (before, held) = (read(&self.room), self.ballast.size());
        let verdict = judge(before, free, held);
        if verdict.room != before {
            self.room.store(verdict.room as u8, Ordering::SeqCst);
            log_change(verdict.room, free);
        }
        self.warn_early(free);
        self.resize(held, verdict.ballast);
        poll_interval(free)
    }

    fn warn_early(&mut self, free: u64) {
        let soon = free < WARN_BELOW;
        if soon && !self.warned {
            warn!(
                target: "cfgserver::store", free_mib = free / MIB, refused_below_mib = LOW / MIB,
                "data directory disk is nearly full: free up space before changes are refused"
            );
        }
        // Warn again only after free space has recovered to twice the threshold.
        self.warned = soon || (self.warned && free < 2 * WARN_BELOW);
    }

    fn resize(&mut self, held: u64, wanted: u64) {
        let now = self.clock.now();
        let is_due = wanted > held || self.stepped.is_none_or(|then| now.since(then) >= STEP_EVERY_MS);
        if wanted == held || !is_due || (wanted > held && self.cannot_grow) {
            return;
        }
        match self.ballast.resize(wanted) {
            Ok(()) if wanted < held => {
                self.stepped = Some(now);
                warn!(target: "cfgserver::store", ballast_mib = wanted / MIB, "disk full, ballast reduced");
            }
            Ok(()) => {}
            // Other programs have used the space meanwhile.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
            Err(error) => {
                self.cannot_grow = true;
                info!(target: "cfgserver::store", %error, "file system cannot reserve space, running without ballast");
            }
        }
    }
}

fn log_change(room: DiskSpace, free: u64) {
    let free_mib = free / MIB;
    match room {
        DiskSpace::Enough => info!(target: "cfgserver::store", free_mib, "disk has space again, accepting changes"),
        DiskSpace::Low => warn!(
            target: "cfgserver::store", free_mib, accepted_from_mib = ENOUGH / MIB,
            "disk almost full, refusing changes from clients"
        ),
        DiskSpace::Full => warn!(
            target: "cfgserver::store", free_mib, accepted_from_mib = ENOUGH / MIB,
            "disk full, not accepting log entries: this node still votes and answers lookups"
        ),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    /// Repeats the check until nothing changes. The disk has `free` bytes besides a ballast of `held` bytes.
    fn settle(room: DiskSpace, free: u64, held: u64) -> (DiskSpaceDecision, u64) {
        let mut verdict = DiskSpaceDecision { room, ballast: held };
        let total = free + held;
        for _ in 0..100 {
            let next = judge(verdict.room, total - verdict.ballast, verdict.ballast);
            if next == verdict {
                return (verdict, total - verdict.ballast);
            }
            verdict = next;
        }
        panic!("{room:?} with {free} beside {held} never settles");
    }

    #[test]
    fn a_disk_with_enough_space_gets_the_whole_ballast() {
        let (verdict, _) = settle(DiskSpace::Enough, 1024 * MIB, 0);
        assert_eq!((verdict.room, verdict.ballast), (DiskSpace::Enough, BALLAST));
    }

    #[test]
    fn on_a_full_disk_the_ballast_leaves_space_to_run_and_to_start() {
        let (verdict, free) = settle(DiskSpace::Enough, 0, BALLAST);
        assert_eq!(verdict.room, DiskSpace::Low, "the node still takes log entries");
        assert!(free >= FULL && verdict.ballast >= FOR_OPENING, "{verdict:?}, {free}");
    }

    #[test]
    fn the_part_for_the_next_start_is_never_released() {
        let (mut room, mut held) = (DiskSpace::Enough, BALLAST);
        for _ in 0..100 {
            DiskSpaceDecision { room, ballast: held } = judge(room, 0, held);
        }
        assert_eq!((room, held), (DiskSpace::Full, FOR_OPENING));
    }

    #[test]
    fn released_ballast_does_not_count_as_enough_space() {
        for used_up in 0..=64 {
            for held in [0, 10 * MIB, FOR_OPENING, BALLAST] {
                let free = (used_up * MIB / 4).min(LOW - 1);
                let (verdict, _) = settle(DiskSpace::Enough, free, held);
                assert_ne!(verdict.room, DiskSpace::Enough, "{free} beside {held}");
            }
        }
    }

    #[test]
    fn after_space_was_freed_writes_are_accepted_and_the_ballast_grows() {
        for room in [DiskSpace::Low, DiskSpace::Full] {
            let (verdict, free) = settle(room, 200 * MIB, FOR_OPENING);
            assert_eq!((verdict.room, verdict.ballast), (DiskSpace::Enough, BALLAST));
            assert!(free >= ENOUGH);
        }
        assert_eq!(settle(DiskSpace::Low, ENOUGH - 1, FOR_OPENING).0.room, DiskSpace::Low);
    }

    #[test]
    fn a_used_up_ballast_grows_before_space_counts_as_enough() {
        let (verdict, free) = settle(DiskSpace::Enough, 40 * MIB, 0);
        assert_eq!((verdict.room, verdict.ballast, free), (DiskSpace::Enough, 16 * MIB, 24 * MIB));
    }

    #[test]
    fn the_monitor_creates_the_ballast_and_ends_when_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::of(dir.path());
        let watch = DiskSpaceMonitor::start(ballast.clone()).unwrap();
        assert!(ballast.size() <= BALLAST);
        assert_eq!(watch.room() == DiskSpace::Enough, ballast.free_bytes().unwrap() >= LOW);
        drop(watch);
    }
}
