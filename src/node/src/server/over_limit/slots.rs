//! Bounds the over-limit connections, because each takes a file descriptor that the database or the
//! probe may need.
//!
//! Such a connection is first waiting for its request, and then closing: it is read a little longer
//! so that the client receives the refusal. Each state holds at most `max` connections; one more
//! evicts the oldest in that state. While connections arrive faster than these end, accepting
//! blocks.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use cfgserver_io::{Guard, lock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// Slots needed per connection that may wait: one waiting, one closing, and one whose task is
/// exiting.
pub const SLOTS_PER_WAITING: usize = 3;

/// A bounded pool of connection slots that evicts the oldest connection when full.
pub(crate) struct ConnectionSlots {
    max: usize,
    free: Arc<Semaphore>,
    queues: Mutex<Queues>,
}

#[derive(Default)]
struct Queues {
    last_id: u64,
    waiting: Queue,
    closing: Queue,
}

/// The connections in one state, the oldest first.
#[derive(Default)]
struct Queue(VecDeque<(u64, CancellationToken)>);

/// The slot of one connection; free again when it is dropped.
pub(crate) struct Slot {
    id: u64,
    revoked: CancellationToken,
    slots: Arc<ConnectionSlots>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionSlots {
    /// Creates slots for `max` waiting connections and as many closing ones.
    pub(crate) fn new(max: usize) -> Self {
        Self { max, free: Arc::new(Semaphore::new(SLOTS_PER_WAITING * max.max(1))), queues: Mutex::default() }
    }

    /// Waits for a free slot and takes it for a connection in the waiting state. Never returns
    /// `None` while the server exists.
    pub(crate) async fn acquire(self: &Arc<Self>) -> Option<Slot> {
        let permit = self.free.clone().acquire_owned().await.ok()?;
        let mut queues = self.lock();
        queues.last_id += 1;
        let id = queues.last_id;
        let revoked = queues.waiting.push(id, self.max);
        Some(Slot { id, revoked, slots: self.clone(), _permit: permit })
    }

    fn lock(&self) -> Guard<'_, Queues> {
        lock(&self.queues)
    }
}

impl Queue {
    /// Adds a connection, revoking the oldest one if there are then more than `max`.
    fn push(&mut self, id: u64, max: usize) -> CancellationToken {
        let revoked = CancellationToken::new();
        self.0.push_back((id, revoked.clone()));
        if self.0.len() > max
            && let Some((_, oldest)) = self.0.pop_front()
        {
            oldest.cancel();
        }
        revoked
    }

    fn remove(&mut self, id: u64) {
        self.0.retain(|(other, _)| *other != id);
    }
}

impl Slot {
    /// Cancelled when a newer connection needs the slot.
    pub(crate) fn revoked(&self) -> &CancellationToken {
        &self.revoked
    }

    /// Moves the connection from waiting to closing. [`Slot::revoked`] returns a new token
    /// afterwards.
    pub(super) fn begin_closing(&mut self) {
        let mut queues = self.slots.lock();
        queues.waiting.remove(self.id);
        self.revoked = queues.closing.push(self.id, self.slots.max);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut queues = self.slots.lock();
        queues.waiting.remove(self.id);
        queues.closing.remove(self.id);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn revoked(slots: &[Slot]) -> Vec<bool> {
        slots.iter().map(|slot| slot.revoked().is_cancelled()).collect()
    }

    #[tokio::test]
    async fn one_connection_too_many_revokes_the_oldest_slot_of_its_state() {
        let slots = Arc::new(ConnectionSlots::new(2));
        let mut taken = Vec::new();
        for _ in 0..3 {
            taken.push(slots.acquire().await.unwrap());
        }
        assert_eq!(revoked(&taken), [true, false, false]);
        taken.iter_mut().for_each(Slot::begin_closing);
        assert_eq!(revoked(&taken), [true, false, false]);
        drop(taken);
        assert!(slots.lock().waiting.0.is_empty() && slots.lock().closing.0.is_empty());
    }

    #[tokio::test]
    async fn no_slot_is_free_until_a_task_has_ended() {
        let slots = Arc::new(ConnectionSlots::new(1));
        let mut taken = Vec::new();
        for _ in 0..SLOTS_PER_WAITING {
            taken.push(slots.acquire().await.unwrap());
        }
        assert!(slots.acquire().now_or_never().is_none());
        taken.pop();
        assert!(slots.acquire().now_or_never().is_some());
    }
}
