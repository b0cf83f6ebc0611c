//! Group commit: one thread that makes writes durable.
//!
//! It takes all waiting callbacks, syncs the write-ahead log once with the function that the caller
//! supplies, and calls them in write order.

use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_model::DurationMs;
use tracing::error;

use crate::storage::OnDurable;

/// Length of the queue of callbacks. When it is full, the writer waits. Raft has far fewer appends in progress.
const WAITING_MAX: usize = 4096;

/// The first write error. It is permanent: nothing more is written, and every callback gets this
/// error.
#[derive(Clone, Debug, Default)]
pub(super) struct StickyWriteError(Arc<OnceLock<(io::ErrorKind, String)>>);

impl StickyWriteError {
    pub(super) fn check(&self) -> io::Result<()> {
        match self.0.get() {
            Some((kind, reason)) => Err(io::Error::new(*kind, reason.clone())),
            None => Ok(()),
        }
    }

    /// Returns `result`, and keeps and logs the first error.
    pub(super) fn record(&self, result: io::Result<()>) -> io::Result<()> {
        if let Err(error) = &result
            && self.0.set((error.kind(), error.to_string())).is_ok()
        {
            error!(target: "cfgserver::store", %error, "disk write failed");
        }
        result
    }
}

struct Waiter {
    done: OnDurable,
    /// The error of its write, if that has failed.
    refused: Option<io::Error>,
}

/// The sync thread and its queue. Dropping it syncs once more and calls all waiting callbacks.
#[derive(Debug)]
pub(super) struct WalSync {
    queue: Option<SyncSender<Waiter>>,
    thread: Option<JoinHandle<()>>,
}

impl WalSync {
    /// Starts the thread. `sync` must make all earlier writes durable.
    pub(super) fn start(
        failure: StickyWriteError,
        sync: impl Fn() -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let (queue, waiters) = sync_channel(WAITING_MAX);
        let thread =
            std::thread::Builder::new().name("wal-sync".to_owned()).spawn(move || run(&waiters, &failure, &sync))?;
        Ok(Self { queue: Some(queue), thread: Some(thread) })
    }

    /// Calls `done` when all earlier writes are durable, or with `refused`, the error of its write.
    ///
    /// The caller must hold one lock for the write and this call, so that callbacks have the order of the writes.
    pub(super) fn enqueue(&self, done: OnDurable, refused: Option<io::Error>) {
        let waiter = Waiter { done, refused };
        let Some(queue) = &self.queue else { return };
        if let Err(unsent) = queue.send(waiter) {
            (unsent.0.done)(Err(io::Error::other("the wal-sync thread has ended")));
        }
    }
}

impl Drop for WalSync {
    fn drop(&mut self) {
        self.queue = None;
        let Some(thread) = self.thread.take() else { return };
        // If a callback owns the last reference to the store, this runs on the sync thread, which cannot join itself.
        if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
            error!(target: "cfgserver::store", "the wal-sync thread has panicked");
        }
    }
}

/// Returns how long to wait for more writes before the next sync, given that the last took
/// `last_ms`. A write that just misses a sync waits for a whole further one, which matters only on
/// a slow disk.
fn gathering(last_ms: DurationMs) -> Duration {
    const SLOW_MS: DurationMs = 100;
    const GATHERING_MS_MAX: DurationMs = 200;
    let ms = if last_ms < SLOW_MS { 0 } else { last_ms / 10 };
    Duration::from_millis(ms.min(GATHERING_MS_MAX))
}

fn run(waiters: &Receiver<Waiter>, failure: &StickyWriteError, sync: &impl Fn() -> io::Result<()>) {
    let clock = Clock::start();
    let mut last_ms = 0;
    while let Ok(first) = waiters.recv() {
        std::thread::sleep(gathering(last_ms));
        let batch: Vec<Waiter> = std::iter::once(first).chain(waiters.try_iter().take(WAITING_MAX)).collect();
        if failure.check().is_ok() {
            let begun = clock.now();
            // `failure` stores an error, and every waiter of the batch receives it below.
            let _kept = failure.record(sync());
            last_ms = clock.now().since(begun);
        }
        for waiter in batch {
            let outcome = waiter.refused.map_or_else(|| failure.check(), Err);
            (waiter.done)(outcome);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    fn callback(number: u32, called: &Sender<(u32, io::Result<()>)>) -> OnDurable {
        let called = called.clone();
        Box::new(move |outcome| called.send((number, outcome)).unwrap())
    }

    /// A sync that returns the results sent to it, and counts its calls.
    fn held_sync() -> (Sender<io::Result<()>>, Arc<AtomicU32>, impl Fn() -> io::Result<()> + Send) {
        let (release, released) = channel();
        let (count, released) = (Arc::new(AtomicU32::new(0)), Mutex::new(released));
        let counted = Arc::clone(&count);
        let sync = move || {
            counted.fetch_add(1, Ordering::SeqCst);
            cfgserver_io::lock(&released).recv_timeout(LIMIT).unwrap()
        };
        (release, count, sync)
    }

    #[test]
    fn waiting_callbacks_share_one_sync() {
        let (release, count, sync) = held_sync();
        let wal_sync = WalSync::start(StickyWriteError::default(), sync).unwrap();
        let (called, calls) = channel();
        wal_sync.enqueue(callback(0, &called), None);
        while count.load(Ordering::SeqCst) == 0 {
            std::thread::yield_now();
        }
        for number in 1..100 {
            wal_sync.enqueue(callback(number, &called), None);
        }
        assert!(calls.try_recv().is_err(), "nothing is durable before the sync ends");
        release.send(Ok(())).unwrap();
        release.send(Ok(())).unwrap();
        for number in 0..100 {
            let (which, outcome) = calls.recv_timeout(LIMIT).unwrap();
            assert_eq!((which, outcome.is_ok()), (number, true));
        }
        assert_eq!(count.load(Ordering::SeqCst), 2);
    }

    #[test]
    fn only_a_slow_disk_waits_for_more_writes() {
        let gathered = [0, 99, 100, 400, 60_000].map(|last_ms| gathering(last_ms).as_millis());
        assert_eq!(gathered, [0, 0, 10, 40, 200]);
    }

    #[test]
    fn waiting_and_later_callbacks_get_the_error_of_a_failed_sync() {
        let (release, count, sync) = held_sync();
        let failure = StickyWriteError::default();
        let wal_sync = WalSync::start(failure.clone(), sync).unwrap();
        let (called, calls) = channel();
        for number in 0..3 {
            wal_sync.enqueue(callback(number, &called), None);
        }
        release.send(Err(io::Error::new(io::ErrorKind::StorageFull, "no room"))).unwrap();
        for number in 3..6 {
            wal_sync.enqueue(callback(number, &called), None);
        }
        for number in 0..6 {
            let (which, outcome) = calls.recv_timeout(LIMIT).unwrap();
            let error = outcome.unwrap_err();
            assert_eq!(
                (which, error.kind(), error.to_string().as_str()),
                (number, io::ErrorKind::StorageFull, "no room")
            );
        }
        assert_eq!(count.load(Ordering::SeqCst), 1, "nothing is synced after a failure");
        assert!(failure.check().is_err());
    }

    #[test]
    fn a_refused_write_gets_its_error_in_order_and_others_succeed() {
        let wal_sync = WalSync::start(StickyWriteError::default(), || Ok(())).unwrap();
        let (called, calls) = channel();
        wal_sync.enqueue(callback(0, &called), None);
        wal_sync.enqueue(callback(1, &called), Some(io::Error::other("a gap")));
        wal_sync.enqueue(callback(2, &called), None);
        drop(wal_sync);
        let outcomes: Vec<_> = calls.try_iter().map(|(number, outcome)| (number, outcome.is_ok())).collect();
        assert_eq!(outcomes, [(0, true), (1, false), (2, true)], "dropping calls the waiting callbacks");
    }

    #[test]
    fn a_callback_may_drop_the_last_reference() {
        let wal_sync = Arc::new(WalSync::start(StickyWriteError::default(), || Ok(())).unwrap());
        let (called, calls) = channel();
        let (go, gone) = channel::<()>();
        let owner = Arc::clone(&wal_sync);
        let done: OnDurable = Box::new(move |outcome| {
            gone.recv_timeout(LIMIT).unwrap();
            drop(owner);
            called.send(outcome).unwrap();
        });
        wal_sync.enqueue(done, None);
        drop(wal_sync);
        go.send(()).unwrap();
        calls.recv_timeout(LIMIT).unwrap().unwrap();
    }
}
