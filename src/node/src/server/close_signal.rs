//! Signals a connection to close immediately, or to drain because the server is stopping.
//!
//! A connection polls the signal along with its socket thousands of times a second. It is therefore
//! a set of atomic flags and one waker; a `CancellationToken` would take a lock on every poll.

use std::future::{Future, poll_fn};
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;

const KILLED: u8 = 1;
const DRAINING: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// CLIENT KILL: close at once.
    Killed,
    /// The server stops: answer the requests that were read, then close.
    Draining,
}

/// Signals one connection to close. Only that connection's task may wait on it.
#[derive(Debug, Default)]
pub(super) struct CloseSignal {
    flags: AtomicU8,
    waiter: AtomicWaker,
}

impl CloseSignal {
    /// Requests that the connection is closed at once.
    pub(super) fn kill(&self) {
        self.raise(KILLED);
    }

    /// Requests that the connection finishes, because the server stops.
    pub(super) fn drain(&self) {
        self.raise(DRAINING);
    }

    pub(super) fn killed(&self) -> impl Future<Output = ()> {
        self.raised(KILLED)
    }

    pub(super) fn draining(&self) -> impl Future<Output = ()> {
        self.raised(DRAINING)
    }

    /// Polls for a kill or drain request, for a task that also polls other sources.
    pub(super) fn poll_reason(&self, context: &Context<'_>) -> Poll<CloseReason> {
        self.poll_raised(KILLED | DRAINING, context)
            .map(|()| if self.has(KILLED) { CloseReason::Killed } else { CloseReason::Draining })
    }

    fn raise(&self, flag: u8) {
        self.flags.fetch_or(flag, Ordering::AcqRel);
        self.waiter.wake();
    }

    fn raised(&self, flags: u8) -> impl Future<Output = ()> {
        poll_fn(move |context| self.poll_raised(flags, context))
    }

    fn poll_raised(&self, flags: u8, context: &Context<'_>) -> Poll<()> {
        if !self.has(flags) {
            self.waiter.register(context.waker());
            // Check again: a flag raised between the first check and the registration woke no task.
            if !self.has(flags) {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    fn has(&self, flags: u8) -> bool {
        self.flags.load(Ordering::Acquire) & flags != 0
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_signal_resolves_for_a_task_that_waits_before_it_and_after_it() {
        let close_signal = CloseSignal::default();
        assert!(close_signal.killed().now_or_never().is_none() && close_signal.draining().now_or_never().is_none());
        let waiting = async {
            tokio::select! {
                () = close_signal.killed() => "killed",
                () = close_signal.draining() => "draining",
            }
        };
        let draining = async {
            tokio::task::yield_now().await;
            close_signal.drain();
        };
        assert_eq!(tokio::join!(waiting, draining).0, "draining");
        let reason = || poll_fn(|context| close_signal.poll_reason(context));
        assert_eq!(reason().await, CloseReason::Draining);
        assert!(close_signal.draining().now_or_never().is_some() && close_signal.killed().now_or_never().is_none());
        close_signal.kill();
        assert!(close_signal.killed().now_or_never().is_some());
        assert_eq!(reason().await, CloseReason::Killed);
    }
}
