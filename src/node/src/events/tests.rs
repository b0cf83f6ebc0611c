//! Tests of the hub.

use std::time::Duration;

use cfgserver_io::tasks::Tasks;
use cfgserver_model::{Address, EventKind, GroupName};
use cfgserver_protocol::NodeStatus;
use cfgserver_state::StateHeader;

use super::*;

fn state(revision: Revision) -> Arc<State> {
    let header = StateHeader { revision, ..StateHeader::default() };
    let value = rmp_serde::to_vec_named(&header).unwrap();
    Arc::new(State::from_records([(b"h".to_vec(), value)]).unwrap())
}

fn event(revision: Option<Revision>, epoch: u64) -> Event {
    Event { revision, group: None, kind: EventKind::NewEpoch(epoch) }
}

fn hub() -> (Arc<Board>, EventHub) {
    let board = Arc::new(Board::new(NodeStatus::default()));
    (board.clone(), EventHub::new(board))
}

fn payloads(subscription: &mut Subscription, up_to: Revision) -> Vec<String> {
    std::iter::from_fn(|| subscription.try_next(up_to))
        .map(|event| String::from_utf8_lossy(&event.payload).into_owned())
        .collect()
}

#[test]
fn every_subscription_gets_each_event_in_order() {
    let (board, hub) = hub();
    let mut first = hub.subscribe();
    hub.publish(state(1), vec![event(Some(1), 10), event(Some(1), 11)]);
    let mut second = hub.subscribe();
    hub.publish_local(event(None, 12));
    hub.publish(state(2), vec![event(Some(2), 13)]);
    assert_eq!(board.state().revision(), 2);
    assert_eq!(payloads(&mut first, 2), ["10", "11", "12", "13"]);
    assert_eq!(payloads(&mut second, 2), ["12", "13"]);
}

fn switch(revision: Revision) -> Event {
    let at = |port| Address::parse("10.0.0.1", port).unwrap();
    Event {
        revision: Some(revision),
        group: None,
        kind: EventKind::Switch { group: GroupName::new("g").unwrap(), from: at("1"), to: at("2") },
    }
}

#[test]
fn a_subscription_to_switches_queues_no_other_events() {
    let board = Arc::new(Board::new(NodeStatus::default()));
    let hub = EventHub::with_queue_limit(board, 1000);
    let mut subscription = hub.subscribe();
    subscription.set_filter(EventFilter::Switches);
    for number in 0..100 {
        hub.publish_local(event(None, number));
    }
    hub.publish(state(1), vec![event(Some(1), 100), switch(1)]);
    assert_eq!(payloads(&mut subscription, 1), ["g 10.0.0.1 1 10.0.0.1 2"]);
    assert!(!subscription.overflowed());
    subscription.set_filter(EventFilter::All);
    hub.publish_local(event(None, 101));
    assert_eq!(payloads(&mut subscription, 1), ["101"]);
}

/// Counts how often a waiter was woken.
#[derive(Default)]
struct Wakes(AtomicU64);

impl std::task::Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn a_subscription_to_switches_is_woken_only_by_a_switch() {
    let (_, hub) = hub();
    let mut subscription = hub.subscribe();
    subscription.set_filter(EventFilter::Switches);
    let wakes = Arc::new(Wakes::default());
    let waker = wakes.clone().into();
    let poll = || subscription.poll_ready(&Context::from_waker(&waker));
    assert!(poll().is_pending());
    hub.publish(state(1), vec![event(Some(1), 1)]);
    assert_eq!(wakes.0.load(Ordering::Relaxed), 0, "woken by an event that it does not want");
    hub.publish(state(2), vec![switch(2)]);
    assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    assert!(poll().is_ready());
}

#[tokio::test]
async fn subscribers_are_woken_by_the_task_of_their_runtime() {
    let (_, hub) = hub();
    Tasks::default().spawn("wake-subscribers", hub.run_thread_waker());
    let limit = Duration::from_secs(10);
    while lock(&hub.shared.wakers).is_empty() {
        tokio::task::yield_now().await;
    }
    let (mut one, mut other) = (hub.subscribe(), hub.subscribe());
    for revision in 1..=3 {
        let waits = async { tokio::join!(one.next(), other.next()) };
        let (received, ()) = tokio::join!(tokio::time::timeout(limit, waits), async {
            hub.publish(state(revision), vec![event(Some(revision), revision)]);
        });
        let (one, other) = received.unwrap();
        assert_eq!((one.unwrap().revision, other.unwrap().revision), (Some(revision), Some(revision)));
    }
}

#[test]
fn an_event_is_delivered_no_earlier_than_its_state() {
    let (_, hub) = hub();
    let mut subscription = hub.subscribe();
    hub.publish(state(1), vec![event(Some(1), 10)]);
    hub.publish(state(2), vec![event(Some(2), 11)]);
    hub.publish_local(event(None, 12));
    assert_eq!(payloads(&mut subscription, 0), [""; 0]);
    assert_eq!(payloads(&mut subscription, 1), ["10"]);
    assert_eq!(payloads(&mut subscription, 2), ["11", "12"]);
}

#[test]
fn a_full_queue_is_closed_and_counted() {
    let board = Arc::new(Board::new(NodeStatus::default()));
    let hub = EventHub::with_queue_limit(board, 1000);
    let mut slow = hub.subscribe();
    let mut fast = hub.subscribe();
    for number in 0..100 {
        hub.publish_local(event(None, number));
        assert_eq!(payloads(&mut fast, 0), [number.to_string()]);
    }
    assert!(slow.overflowed());
    assert!(!fast.overflowed());
    assert_eq!(payloads(&mut slow, 0), [""; 0]);
    assert_eq!((hub.overflows(), hub.subscriptions()), (1, 1));
}

#[test]
fn the_longest_queues_are_closed_when_all_together_are_full() {
    let board = Arc::new(Board::new(NodeStatus::default()));
    let hub = EventHub::with_bounds(board, QUEUE_BYTES_MAX, 100);
    let mut stalled: Vec<_> = (0..5).map(|_| hub.subscribe()).collect();
    let mut fast = hub.subscribe();
    for number in 0..24 {
        hub.publish_local(event(None, number));
        assert_eq!(payloads(&mut fast, 0), [number.to_string()]);
    }
    assert_eq!(hub.overflows(), 1, "5 times 20 events and the newest of the fast one are too many");
    (0..100).for_each(|number| hub.publish_local(event(None, number)));
    assert_eq!(payloads(&mut fast, 0).len(), 100, "the stalled ones had more");
    let kept = stalled.iter_mut().filter(|one| !one.overflowed()).count();
    assert_eq!((kept, hub.overflows()), (0, 5));
}

#[test]
fn a_burst_counts_once_for_each_subscriber() {
    let board = Arc::new(Board::new(NodeStatus::default()));
    let hub = EventHub::with_bounds(board, QUEUE_BYTES_MAX, 100);
    let mut subscriptions: Vec<_> = (0..100).map(|_| hub.subscribe()).collect();
    hub.publish(state(1), (0..1000).map(|number| event(Some(1), number)).collect());
    assert!(subscriptions.iter_mut().all(|one| payloads(one, 1).len() == 1000));
}

#[test]
fn a_dropped_subscription_is_removed() {
    let (_, hub) = hub();
    let subscription = hub.subscribe();
    assert_eq!(hub.subscriptions(), 1);
    drop(subscription);
    assert_eq!(hub.subscriptions(), 0);
}

#[tokio::test]
async fn waiting_ends_with_an_event_or_with_the_subscription() {
    let board = Arc::new(Board::new(NodeStatus::default()));
    let hub = EventHub::with_queue_limit(board, 200);
    let mut subscription = hub.subscribe();
    let limit = Duration::from_secs(10);
    hub.publish(state(1), vec![event(Some(1), 10)]);
    let got = tokio::time::timeout(limit, subscription.next()).await.unwrap().unwrap();
    assert_eq!(got.payload, "10");
    assert_eq!(got.revision, Some(1));
    let none = tokio::time::timeout(Duration::from_millis(20), subscription.next()).await;
    assert!(none.is_err(), "no event was published");
    (0..5).for_each(|number| hub.publish_local(event(None, number)));
    assert!(tokio::time::timeout(limit, subscription.next()).await.unwrap().is_none());
}

/// Connections rely on this: when a revision is on the board, its events are in every queue.
#[test]
fn events_are_queued_before_their_state_is_published() {
    let (board, hub) = hub();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for revision in 1..=2000 {
                hub.publish(state(revision), vec![event(Some(revision), revision)]);
            }
        });
        while board.state().revision() < 2000 {
            let mut subscription = hub.subscribe();
            let start = board.state().revision();
            while board.state().revision() < (start + 20).min(2000) {
                std::thread::yield_now();
            }
            let seen = board.state().revision();
            let events = payloads(&mut subscription, seen);
            let numbers: Vec<u64> = events.iter().map(|text| text.parse().unwrap()).collect();
            let missing = (start + 1..=seen).find(|revision| !numbers.contains(revision));
            assert_eq!(missing, None, "between {start} and {seen}: {numbers:?}");
        }
    });
}
