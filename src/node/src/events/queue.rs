//! The bounded event queue of one subscriber.
//!
//! On overflow the queue drops everything and stays closed. It never skips an event and continues:
//! a subscriber that missed a switch would keep using the old primary, whereas a disconnected one
//! reconnects and looks the primary up again.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Waker;

use cfgserver_io::{Guard, lock};
use cfgserver_model::Revision;
use cfgserver_state::sentinel::RenderedEvent;
use futures_util::task::AtomicWaker;

use super::thread_waker::ThreadWaker;

/// Bytes charged per event on top of its channel and payload, for its RESP framing and queue entry.
const EVENT_BYTES: usize = 64;

/// An empty queue whose capacity exceeds this many batches is deallocated.
const KEEP_BATCHES: usize = 64;

/// Events that were published together. All queues share them, so that a large burst costs each queue one entry.
pub(super) struct Batch {
    events: Vec<Arc<RenderedEvent>>,
    bytes: usize,
}

/// Events published together, as one batch per subscription filter.
pub(super) struct Publication {
    everything: Arc<Batch>,
    switches: Arc<Batch>,
}

/// The undelivered events of one subscriber.
pub(super) struct Queue {
    /// Whether the subscriber is a client of the outside port.
    pub(super) is_outside: bool,
    bytes_max: usize,
    content: Mutex<EventQueueState>,
    /// Whether events were pushed since the last wake.
    has_new: AtomicBool,
    /// Whether the subscriber must wake up even without an event.
    is_interrupted: AtomicBool,
    /// Waker of the subscriber's task.
    waiter: AtomicWaker,
    /// Wakes the subscribers of its thread; `None` when the publisher wakes it directly.
    thread_waker: Option<Arc<ThreadWaker>>,
}

#[derive(Default)]
struct EventQueueState {
    /// Queued batches, each with at least one undelivered event.
    batches: VecDeque<Arc<Batch>>,
    /// How many events of the first batch were taken.
    taken: usize,
    /// Total size of the undelivered events.
    bytes: usize,
    overflowed: bool,
    wanted: EventFilter,
}

/// Selects the events that are queued for a subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EventFilter {
    #[default]
    All,
    /// Only changes of a primary's address, including those of a group that is monitored again.
    /// Most subscribers are proxies that need nothing else, while most events are of other kinds.
    Switches,
}

/// Result of pushing events into a subscriber's queue.
pub(super) enum EnqueueResult {
    /// The events fit. Holds the number of batches now in the queue.
    Queued(usize),
    Overflowed,
}

impl Batch {
    fn new(events: Vec<Arc<RenderedEvent>>) -> Arc<Self> {
        let bytes = events.iter().map(|event| weight(event)).sum();
        Arc::new(Self { events, bytes })
    }
}

impl Publication {
    pub(super) fn new(events: Vec<Arc<RenderedEvent>>) -> Self {
        let switches: Vec<_> = events.iter().filter(|event| event.announces_primary()).cloned().collect();
        let only_switches = switches.len() == events.len();
        let everything = Batch::new(events);
        let switches = if only_switches { everything.clone() } else { Batch::new(switches) };
        Self { everything, switches }
    }

    pub(super) fn events(&self) -> &[Arc<RenderedEvent>] {
        &self.everything.events
    }
}

impl EventQueueState {
    fn first(&self) -> Option<&Arc<RenderedEvent>> {
        self.batches.front()?.events.get(self.taken)
    }

    /// Drops everything. Later events are refused.
    fn close(&mut self) {
        *self = Self { overflowed: true, ..Self::default() };
    }
}

impl Queue {
    pub(super) fn new(bytes_max: usize, thread_waker: Option<Arc<ThreadWaker>>, is_outside: bool) -> Self {
        Self {
            is_outside,
            bytes_max,
            content: Mutex::default(),
            has_new: AtomicBool::new(false),
            is_interrupted: AtomicBool::new(false),
            waiter: AtomicWaker::new(),
            thread_waker,
        }
    }

    pub(super) fn interrupt(&self) {
        self.is_interrupted.store(true, Ordering::Release);
        self.waiter.wake();
    }

    pub(super) fn take_interrupt(&self) -> bool {
        self.is_interrupted.swap(false, Ordering::AcqRel)
    }

    /// Appends the events that pass the filter, or closes the queue if they do not fit. Does not
    /// wake the subscriber.
    pub(super) fn push(&self, publication: &Publication) -> EnqueueResult {
        let mut content = self.lock();
        let batch = match content.wanted {
            EventFilter::All => &publication.everything,
            EventFilter::Switches => &publication.switches,
        };
        if !batch.events.is_empty() {
            self.has_new.store(true, Ordering::Relaxed);
            content.bytes += batch.bytes;
            if content.bytes > self.bytes_max {
                content.close();
                return EnqueueResult::Overflowed;
            }
            content.batches.push_back(batch.clone());
        }
        EnqueueResult::Queued(content.batches.len())
    }

    /// Returns the number of batches with undelivered events.
    pub(super) fn batches(&self) -> usize {
        self.lock().batches.len()
    }

    /// Closes the queue as if it were full. Does not wake the subscriber.
    pub(super) fn close(&self) {
        self.lock().close();
        self.has_new.store(true, Ordering::Relaxed);
    }

    /// Takes the next event if its revision is at most `up_to`.
    pub(super) fn pop(&self, up_to: Revision) -> Option<Arc<RenderedEvent>> {
        let mut content = self.lock();
        let event = content.first().filter(|event| belongs(event, up_to))?.clone();
        content.bytes -= weight(&event);
        content.taken += 1;
        if content.first().is_none() {
            content.batches.pop_front();
            content.taken = 0;
            if content.batches.is_empty() && content.batches.capacity() > KEEP_BATCHES {
                content.batches = VecDeque::new();
            }
        }
        Some(event)
    }

    /// Whether [`Self::pop`] would return an event, or the queue is closed.
    pub(super) fn is_ready(&self, up_to: Revision) -> bool {
        let content = self.lock();
        content.overflowed || content.first().is_some_and(|event| belongs(event, up_to))
    }

    pub(super) fn overflowed(&self) -> bool {
        self.lock().overflowed
    }

    /// Sets which events are appended from now on.
    pub(super) fn set_filter(&self, wanted: EventFilter) {
        self.lock().wanted = wanted;
    }

    /// Wakes the subscriber if there are new events, directly or through its thread.
    pub(super) fn notify(&self) {
        match &self.thread_waker {
            None => self.wake(),
            Some(waker) if self.has_new.load(Ordering::Relaxed) => waker.notify(),
            Some(_) => {}
        }
    }

    /// Wakes the subscriber if there are new events.
    pub(super) fn wake(&self) {
        if self.has_new.swap(false, Ordering::Relaxed) {
            self.waiter.wake();
        }
    }

    /// Registers the task to wake. Check the queue after this call, because earlier events do not wake the task.
    pub(super) fn register_waiter(&self, waiter: &Waker) {
        self.waiter.register(waiter);
    }

    fn lock(&self) -> Guard<'_, EventQueueState> {
        lock(&self.content)
    }
}

fn belongs(event: &RenderedEvent, up_to: Revision) -> bool {
    event.revision.is_none_or(|revision| revision <= up_to)
}

fn weight(event: &RenderedEvent) -> usize {
    EVENT_BYTES + event.channel.len() + event.payload.len()
}
