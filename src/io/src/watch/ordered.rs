//! tokio's watch channel, but the oldest receiver is woken first. tokio wakes receivers in random order, and then two
//! runs of a simulation with the same seed would differ.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use tokio::sync::watch;
use tokio::sync::watch::error::{RecvError, SendError};

use crate::lock;

/// Wakers of the receivers that are waiting for a change, keyed by receiver number.
#[derive(Debug, Default)]
struct ReceiverWakers {
    next: u64,
    wakers: BTreeMap<u64, Waker>,
}

type WaitQueue = Arc<Mutex<ReceiverWakers>>;

fn wake(waiting: &WaitQueue) {
    let wakers = std::mem::take(&mut lock(waiting).wakers);
    wakers.into_values().for_each(Waker::wake);
}

#[derive(Debug)]
pub(super) struct Sender<T> {
    /// Dropped before the receivers are woken, so that they find the channel closed.
    inner: Option<watch::Sender<T>>,
    waiting: WaitQueue,
}

impl<T> Sender<T> {
    pub(super) fn new(value: T) -> Self {
        Self { inner: Some(watch::Sender::new(value)), waiting: Arc::default() }
    }

    fn inner(&self) -> &watch::Sender<T> {
        // `inner` is `None` only while `drop` runs.
        self.inner.as_ref().unwrap_or_else(|| unreachable!())
    }

    pub(super) fn subscribe(&self) -> Receiver<T> {
        Receiver::new(self.inner().subscribe(), self.waiting.clone())
    }

    pub(super) fn borrow(&self) -> watch::Ref<'_, T> {
        self.inner().borrow()
    }

    pub(super) fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.inner().send(value)?;
        wake(&self.waiting);
        Ok(())
    }

    pub(super) fn send_replace(&self, value: T) -> T {
        let before = self.inner().send_replace(value);
        wake(&self.waiting);
        before
    }

    pub(super) fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.inner().send_modify(modify);
        wake(&self.waiting);
    }

    pub(super) fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let modified = self.inner().send_if_modified(modify);
        if modified {
            wake(&self.waiting);
        }
        modified
    }
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), waiting: self.waiting.clone() }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.inner = None;
        wake(&self.waiting);
    }
}

#[derive(Debug)]
pub(super) struct Receiver<T> {
    inner: watch::Receiver<T>,
    waiting: WaitQueue,
    number: u64,
}

impl<T> Receiver<T> {
    fn new(inner: watch::Receiver<T>, waiting: WaitQueue) -> Self {
        let number = {
            let mut waiting = lock(&waiting);
            waiting.next += 1;
            waiting.next
        };
        Self { inner, waiting, number }
    }

    pub(super) fn borrow(&self) -> watch::Ref<'_, T> {
        self.inner.borrow()
    }

    pub(super) fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.inner.borrow_and_update()
    }

    pub(super) fn has_changed(&self) -> Result<bool, RecvError> {
        self.inner.has_changed()
    }

    pub(super) fn mark_changed(&mut self) {
        self.inner.mark_changed();
    }

    pub(super) fn mark_unchanged(&mut self) {
        self.inner.mark_unchanged();
    }

    pub(super) async fn changed(&mut self) -> Result<(), RecvError> {
        poll_fn(|context| {
            if self.inner.borrow().has_changed() {
                self.inner.mark_unchanged();
                return Poll::Ready(Ok(()));
            }
            self.poll_open(context)
        })
        .await
    }

    pub(super) async fn wait_for(
        &mut self,
        mut condition: impl FnMut(&T) -> bool,
    ) -> Result<watch::Ref<'_, T>, RecvError> {
        poll_fn(|context| {
            if condition(&self.inner.borrow_and_update()) {
                return Poll::Ready(Ok(()));
            }
            self.poll_open(context)
        })
        .await?;
        Ok(self.inner.borrow())
    }

    /// Registers the task for the next change. Fails when there is no sender any more.
    fn poll_open(&self, context: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        if let Err(closed) = self.inner.has_changed() {
            return Poll::Ready(Err(closed));
        }
        let mut waiting = lock(&self.waiting);
        waiting.wakers.insert(self.number, context.waker().clone());
        Poll::Pending
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(self.inner.clone(), self.waiting.clone())
    }
}
