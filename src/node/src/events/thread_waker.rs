//! Wakes the subscribers of one thread together.
//!
//! Waking a task on the runtime of another thread costs a system call, and there may be thousands of subscribers. So a
//! publisher wakes one task there, and that task wakes the subscribers.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::runtime::{Handle, Id};
use tokio::sync::Notify;

/// Notifies the task that wakes the subscribers of one runtime.
pub(super) struct ThreadWaker {
    runtime: Id,
    /// Whether the task was notified and has not run since.
    pending: AtomicBool,
    notify: Notify,
}

impl ThreadWaker {
    pub(super) fn here() -> Self {
        Self { runtime: Handle::current().id(), pending: AtomicBool::new(false), notify: Notify::new() }
    }

    pub(super) fn is_here(&self) -> bool {
        Handle::try_current().is_ok_and(|runtime| runtime.id() == self.runtime)
    }

    /// Notifies the waker task. Enqueue the events first.
    pub(super) fn notify(&self) {
        if !self.pending.swap(true, Ordering::AcqRel) {
            self.notify.notify_one();
        }
    }

    /// Resolves when there was a [`Self::notify`] since the last call. Only one task may wait.
    pub(super) async fn notified(&self) {
        self.notify.notified().await;
        self.pending.store(false, Ordering::Release);
    }
}
