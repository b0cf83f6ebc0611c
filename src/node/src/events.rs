//! The event hub: fans out events from the Raft log and from this node's own observations to all
//! subscribers.
//!
//! ```text
//! EventHub::publish: 1. enqueue the events  2. publish the state on the board  3. wake subscribers
//! ```
//!
//! This order guarantees that a connection that has loaded the board's state finds every event up
//! to that revision in its queue. It delivers them before replying from that state, so a client
//! never sees an older address after a newer one. Each event is encoded once for each port. Filtering
//! by channel or pattern and socket I/O are left to the session.

mod failover_log;
mod queue;
mod thread_waker;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use cfgserver_api::view::ListenerMode;
use cfgserver_io::{Guard, lock};
use cfgserver_model::{Event, Revision};
use cfgserver_state::State;
use cfgserver_state::sentinel::{self, RenderedEvent, StateTransition};
pub use queue::EventFilter;
use queue::{EnqueueResult, Publication, Queue};
use thread_waker::ThreadWaker;
use tracing::info;

use crate::board::Board;

/// Default limit on the bytes of events queued for one subscriber, as in Redis: several times the
/// events of ten thousand new groups. Queues share their events, so many slow subscribers need
/// little more memory than one.
pub const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Maximum number of queued event batches across all subscribers. Each costs a queue 8 to 16 bytes.
const BATCHES_MAX: usize = 8 << 20;

/// Publishes applied states to the board and events to subscribers. A subscription whose queue
/// overflows is closed and counted, so a subscriber may lose its connection but never silently
/// misses an event. When the total limit is exceeded, the longest queues are closed.
pub struct EventHub {
    shared: Arc<HubState>,
}

struct HubState {
    board: Arc<Board>,
    queue_bytes_max: usize,
    /// See [`BATCHES_MAX`].
    batches_max: usize,
    /// Locked while events are enqueued and their state is published, so that a new subscriber gets both or neither.
    queues: Mutex<Queues>,
    /// One waker for each runtime whose subscribers are woken together.
    wakers: Mutex<Vec<Arc<ThreadWaker>>>,
    next_id: AtomicU64,
    overflows: AtomicU64,
    /// Whether the outside port has had a subscriber. Until then no event is rendered for it.
    has_outside: AtomicBool,
}

/// The queues of all subscriptions, sorted by thread.
type Queues = BTreeMap<SubscriptionId, Arc<Queue>>;

/// Index of the thread's waker, if it has one, and a unique number.
type SubscriptionId = (Option<usize>, u64);

impl EventHub {
    /// Creates a hub that publishes states on `board`.
    pub fn new(board: Arc<Board>) -> Self {
        Self::with_queue_limit(board, QUEUE_BYTES_MAX)
    }

    /// Creates a hub whose subscriptions each queue at most `queue_bytes_max` bytes.
    pub fn with_queue_limit(board: Arc<Board>, queue_bytes_max: usize) -> Self {
        Self::with_bounds(board, queue_bytes_max, BATCHES_MAX)
    }

    fn with_bounds(board: Arc<Board>, queue_bytes_max: usize, batches_max: usize) -> Self {
        Self {
            shared: Arc::new(HubState {
                board,
                queue_bytes_max,
                batches_max,
                queues: Mutex::default(),
                wakers: Mutex::default(),
                next_id: AtomicU64::new(0),
                overflows: AtomicU64::new(0),
                has_outside: AtomicBool::new(false),
            }),
        }
    }

    /// Subscribes to every event from now on. Call it before loading the state from which the subscriber is answered:
    /// otherwise an event between the two would be missed.
    pub fn subscribe(&self) -> Subscription {
        self.subscribe_on(ListenerMode::Default)
    }

    /// The same for a client of this port.
    pub fn subscribe_on(&self, port: ListenerMode) -> Subscription {
        let is_outside = port == ListenerMode::Outside;
        self.shared.has_outside.fetch_or(is_outside, Ordering::Relaxed);
        let number = self.shared.next_id.fetch_add(1, Ordering::Relaxed);
        let (thread, waker) = self.shared.waker_here().unzip();
        let queue = Arc::new(Queue::new(self.shared.queue_bytes_max, waker, is_outside));
        self.shared.lock().insert((thread, number), queue.clone());
        Subscription { id: (thread, number), queue, wanted: EventFilter::default(), shared: self.shared.clone() }
    }

    /// Publishes a newly applied state, with the events that occurred since the previous one.
    pub fn publish(&self, state: Arc<State>, events: Vec<Event>) {
        let since = self.shared.board.state().revision();
        self.send(&events, Some(state.clone()));
        // A node that is catching up applies failovers that are long over.
        if self.shared.board.status().ready {
            failover_log::log_since(&state, since);
        }
    }

    /// Publishes an event that only this node has observed. It is not in the log.
    pub fn publish_local(&self, event: Event) {
        self.send(&[event], None);
    }

    /// Wakes every subscriber without an event, so that it looks at the node's status.
    pub fn wake_all(&self) {
        self.shared.lock().values().for_each(|queue| queue.interrupt());
    }

    /// Publishes events, and the resulting state if it changed.
    fn send(&self, events: &[Event], state: Option<Arc<State>>) {
        let before = self.shared.board.state();
        let around = StateTransition { before: &before, after: state.as_ref().unwrap_or(&before) };
        let publication = render(events, around);
        let render_if_needed =
            || self.shared.has_outside.load(Ordering::Relaxed).then(|| render_outside(events, around));
        let outside = render_if_needed();
        let mut queues = self.shared.lock();
        // The first subscriber of the outside port may have come meanwhile.
        let outside = outside.or_else(render_if_needed);
        let outside = outside.as_ref().unwrap_or(&publication);
        let has_events = !publication.events().is_empty() || !outside.events().is_empty();
        if has_events {
            self.shared.enqueue(&mut queues, &publication, outside);
        }
        if let Some(state) = state {
            self.shared.board.publish_state(state);
        }
        if has_events {
            queues.values().for_each(|queue| queue.notify());
        }
        drop(queues);
        log(&publication);
    }

    /// Returns a task that wakes the subscribers of the runtime it runs on, so that a publisher has
    /// to wake only this task. It covers subscriptions made on that runtime after its first poll.
    pub fn run_thread_waker(&self) -> impl Future<Output = ()> + Send + use<> {
        let shared = self.shared.clone();
        async move {
            let (thread, waker) = shared.add_waker();
            loop {
                waker.notified().await;
                let queues = shared.lock();
                let own = queues.range((Some(thread), 0)..=(Some(thread), u64::MAX));
                own.for_each(|(_, queue)| queue.wake());
            }
        }
    }

    pub fn subscriptions(&self) -> usize {
        self.shared.lock().len()
    }

    /// Number of subscriptions that were closed because their queue was full.
    pub fn overflows(&self) -> u64 {
        self.shared.overflows.load(Ordering::Relaxed)
    }
}

impl HubState {
    fn lock(&self) -> Guard<'_, Queues> {
        lock(&self.queues)
    }

    /// Adds a waker for the current runtime. Returns it with its index.
    fn add_waker(&self) -> (usize, Arc<ThreadWaker>) {
        let mut wakers = lock(&self.wakers);
        let waker = Arc::new(ThreadWaker::here());
        wakers.push(waker.clone());
        (wakers.len() - 1, waker)
    }

    /// Returns the waker of the current runtime, with its index.
    fn waker_here(&self) -> Option<(usize, Arc<ThreadWaker>)> {
        let wakers = lock(&self.wakers);
        let index = wakers.iter().position(|waker| waker.is_here())?;
        Some((index, wakers[index].clone()))
    }

    fn enqueue(&self, queues: &mut Queues, ordinary: &Publication, outside: &Publication) {
        let mut waiting = 0;
        queues.retain(|_, queue| match queue.push(if queue.is_outside { outside } else { ordinary }) {
            EnqueueResult::Queued(batches) => {
                waiting += batches;
                true
            }
            EnqueueResult::Overflowed => {
                self.count_closed(queue);
                false
            }
        });
        while waiting > self.batches_max {
            let lengths = queues.iter().map(|(id, queue)| (queue.batches(), *id));
            let Some((batches, longest)) = lengths.max() else {
                return;
            };
            if let Some(queue) = queues.remove(&longest) {
                queue.close();
                self.count_closed(&queue);
            }
            waiting = waiting.saturating_sub(batches.max(1));
        }
    }

    /// Counts an overflow and wakes the subscriber directly: the closed queue is removed from the
    /// map, so its thread's waker task would not find it.
    fn count_closed(&self, queue: &Queue) {
        self.overflows.fetch_add(1, Ordering::Relaxed);
        queue.wake();
    }
}

fn render(events: &[Event], around: StateTransition<'_>) -> Publication {
    let published = events.iter().map(|event| sentinel::render_event_with_hosts(event, around));
    Publication::new(published.map(Arc::new).collect())
}

/// Writes published events to the log of this node. Called after the subscribers were woken, which it must not delay.
fn log(publication: &Publication) {
    for event in publication.events() {
        let payload = String::from_utf8_lossy(&event.payload);
        info!(target: "cfgserver::event", "{} {payload}", event.channel);
    }
}

fn render_outside(events: &[Event], around: StateTransition<'_>) -> Publication {
    Publication::new(sentinel::render_outside_events(events, around).into_iter().map(Arc::new).collect())
}

/// The ordered event stream of one subscriber. Dropping it unsubscribes.
pub struct Subscription {
    id: SubscriptionId,
    queue: Arc<Queue>,
    wanted: EventFilter,
    shared: Arc<HubState>,
}

impl Subscription {
    /// Sets which events are queued from now on. Like [`EventHub::subscribe`], call it before loading
    /// the state.
    pub fn set_filter(&mut self, wanted: EventFilter) {
        if self.wanted != wanted {
            // Take the hub's lock, so that the filter cannot change between queueing events and publishing their state.
            let _queues = self.shared.lock();
            self.queue.set_filter(wanted);
            self.wanted = wanted;
        }
    }

    /// Takes the next event if its revision is at most `up_to`. An event without a revision only
    /// waits for the events ahead of it.
    pub fn try_next(&mut self, up_to: Revision) -> Option<Arc<RenderedEvent>> {
        self.queue.pop(up_to)
    }

    /// Waits for the next event whose state is on the board. `None` when the subscription is closed.
    pub async fn next(&mut self) -> Option<Arc<RenderedEvent>> {
        loop {
            self.ready().await;
            if self.overflowed() {
                return None;
            }
            if let Some(event) = self.try_next(self.shared.board.state().revision()) {
                return Some(event);
            }
        }
    }

    /// Waits until there is an event whose state is on the board, the subscription is closed, or [`EventHub::wake_all`] is called.
    pub async fn ready(&mut self) {
        poll_fn(|context| self.poll_ready(context)).await;
    }

    /// [`Self::ready`] for a task that polls other sources as well.
    pub fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        self.queue.register_waiter(context.waker());
        if self.queue.take_interrupt() || self.queue.is_ready(self.shared.board.state().revision()) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Waits until the subscription is closed because its queue overflowed.
    pub async fn closed(&mut self) {
        let closed = |context: &mut Context<'_>| {
            self.queue.register_waiter(context.waker());
            if self.overflowed() { Poll::Ready(()) } else { Poll::Pending }
        };
        poll_fn(closed).await;
    }

    /// Whether the subscription is closed because its queue was full. The queued events are dropped.
    pub fn overflowed(&self) -> bool {
        self.queue.overflowed()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.shared.lock().remove(&self.id);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests;
