//! Publishes applied entries to the services of the node, and decides when the node is ready.
//!
//! A starting node lags behind. Until it has applied the commit index that the first leader
//! reports, or has heard from no leader for the grace period, changes are accumulated and then
//! published as a single diff (`cfgserver_state::differences`). After that, entries are published
//! as they are applied.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use cfgserver_io::{Guard, lock, watch};
use cfgserver_model::{Event, Instant, Term};
use cfgserver_state::{Command, Entry, State};

/// How long a starting node waits for a leader before it serves its local state.
pub(crate) const GRACE_MS: u64 = 5_000;

/// Receives applied entries in log order. Called on the Raft thread, so it must not block.
pub trait ApplySink: Send + Sync {
    /// Called after entries were applied, with the resulting state and their events in order.
    fn applied(&self, state: Arc<State>, events: Vec<Event>);
    /// Called when the whole state is replaced: at startup (from empty to the stored state, then to
    /// the caught-up state) and when a snapshot is installed.
    fn replaced(&self, before: Arc<State>, after: Arc<State>);
    /// Called for each applied entry before it is published. For tests that compare nodes.
    fn entry(&self, _entry: AppliedEntry<'_>) {}
    /// Called when a snapshot replaces the state. For tests that compare nodes.
    fn snapshot(&self, _index: u64, _state: &State) {}
}

/// One applied log entry, with the resulting state.
#[derive(Clone, Copy, Debug)]
pub struct AppliedEntry<'a> {
    pub index: u64,
    /// The term of the leader that proposed it.
    pub term: Term,
    /// The command and its outcome; `None` for a blank or membership entry.
    pub command: Option<(&'a Entry, &'a cfgserver_state::ApplyOutput)>,
    pub state: &'a State,
}

/// Holds the applied state and publishes it to the `ApplySink`, deferring changes until the node
/// has caught up.
pub(crate) struct ApplyFeed {
    sink: Arc<dyn ApplySink>,
    gate: Mutex<ApplyFeedState>,
    ready: AtomicBool,
    applied: watch::Sender<u64>,
}

struct ApplyFeedState {
    state: Arc<State>,
    applied: u64,
    /// Set while the node is catching up after startup.
    collecting: Option<StartupCatchUp>,
}

/// Progress of catching up after startup.
struct StartupCatchUp {
    before: Arc<State>,
    /// Commit index to reach.
    target: Option<u64>,
    /// When the last message of a leader arrived, or when the wait began.
    heard: Instant,
}

impl ApplyFeed {
    /// Publishes the stored state, and defers further changes until the node has caught up.
    pub(super) fn start(sink: Arc<dyn ApplySink>, state: State, applied: u64, now: Instant) -> Self {
        let state = Arc::new(state);
        sink.replaced(Arc::default(), state.clone());
        let collecting = StartupCatchUp { before: state.clone(), target: None, heard: now };
        Self {
            sink,
            gate: Mutex::new(ApplyFeedState { state, applied, collecting: Some(collecting) }),
            ready: AtomicBool::new(false),
            applied: watch::Sender::new(applied),
        }
    }

    /// Whether the node has caught up, or its grace period has expired.
    pub(super) fn ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    pub(super) fn state(&self) -> Arc<State> {
        self.gate().state.clone()
    }

    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    pub(super) fn applied(&self, index: u64, state: State, events: Vec<Event>) {
        let mut gate = self.gate();
        gate.state = Arc::new(state);
        gate.applied = index;
        if gate.collecting.is_none() {
            self.sink.applied(gate.state.clone(), events);
        } else {
            self.open_if_reached(&mut gate);
        }
        drop(gate);
        self.applied.send_replace(index);
    }

    pub(super) fn entry(&self, entry: AppliedEntry<'_>) {
        self.sink.entry(entry);
    }

    /// Publishes a switch that is only proposed. An injected defect for tests.
    pub(crate) fn publish_uncommitted(&self, entry: &Entry) {
        if matches!(entry.command, Command::CompletePromotion { .. }) {
            let mut state = State::clone(&self.state());
            let applied = cfgserver_state::apply(&mut state, entry);
            self.sink.applied(Arc::new(state), applied.events);
        }
    }

    /// Replaces the state with a snapshot up to `index`.
    pub(super) fn replaced(&self, index: u64, state: State) {
        self.sink.snapshot(index, &state);
        let mut gate = self.gate();
        let before = std::mem::replace(&mut gate.state, Arc::new(state));
        gate.applied = index;
        if gate.collecting.is_none() {
            self.sink.replaced(before, gate.state.clone());
        } else {
            self.open_if_reached(&mut gate);
        }
        drop(gate);
        self.applied.send_replace(index);
    }

    /// Records a message from a leader. `committed` is its commit index, once it has committed in
    /// its own term.
    pub(crate) fn heard_from_leader(&self, committed: Option<u64>, now: Instant) {
        if self.ready() {
            return;
        }
        let mut gate = self.gate();
        if let Some(collecting) = &mut gate.collecting {
            collecting.heard = now;
            collecting.target = collecting.target.or(committed);
        }
        self.open_if_reached(&mut gate);
    }

    /// Makes the node ready when no leader has sent anything for the grace period.
    pub(super) fn tick(&self, now: Instant) {
        if self.ready() {
            return;
        }
        let mut gate = self.gate();
        // A node that has applied nothing is in no cluster yet: keep it unready, or it would answer "no such group".
        let silent = |collecting: &StartupCatchUp| now.since(collecting.heard) >= GRACE_MS;
        if gate.applied > 0 && gate.collecting.as_ref().is_some_and(silent) {
            self.open(&mut gate);
        }
    }

    fn open_if_reached(&self, gate: &mut ApplyFeedState) {
        let target = gate.collecting.as_ref().and_then(|collecting| collecting.target);
        if target.is_some_and(|target| gate.applied >= target) {
            self.open(gate);
        }
    }

    fn open(&self, gate: &mut ApplyFeedState) {
        if let Some(collecting) = gate.collecting.take() {
            self.sink.replaced(collecting.before, gate.state.clone());
            self.ready.store(true, Ordering::Release);
        }
    }

    fn gate(&self) -> Guard<'_, ApplyFeedState> {
        lock(&self.gate)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use cfgserver_model::{ClusterId, Timestamp};
    use cfgserver_state::apply;

    use super::*;

    /// Counts: applied, replaced.
    #[derive(Default)]
    struct Counter(Mutex<(usize, usize)>);

    impl ApplySink for Counter {
        fn applied(&self, _: Arc<State>, _: Vec<Event>) {
            lock(&self.0).0 += 1;
        }

        fn replaced(&self, _: Arc<State>, _: Arc<State>) {
            lock(&self.0).1 += 1;
        }
    }

    fn feed() -> (Arc<Counter>, ApplyFeed) {
        let sink = Arc::new(Counter::default());
        let feed = ApplyFeed::start(sink.clone(), State::default(), 0, Instant(0));
        (sink, feed)
    }

    fn state() -> State {
        let mut state = State::default();
        let command =
            Command::Found { protected: false, defaults: Default::default(), level: 0, cluster: ClusterId("c".into()) };
        let at = Timestamp(1);
        apply(&mut state, &Entry::new(command, at));
        state
    }

    #[test]
    fn a_starting_node_tells_nothing_until_it_reached_what_it_heard_first() {
        let (sink, feed) = feed();
        assert_eq!(*lock(&sink.0), (0, 1), "the state from disk");
        feed.applied(1, state(), Vec::new());
        feed.heard_from_leader(None, Instant(10));
        assert!(!feed.ready(), "a leader without a commit of its own term does not count");
        feed.heard_from_leader(Some(3), Instant(20));
        feed.heard_from_leader(Some(9), Instant(30));
        feed.applied(2, state(), Vec::new());
        assert!(!feed.ready());
        assert_eq!(*lock(&sink.0), (0, 1));
        feed.applied(3, state(), Vec::new());
        assert!(feed.ready());
        assert_eq!(*lock(&sink.0), (0, 2), "one difference");
        feed.applied(4, state(), Vec::new());
        assert_eq!(*lock(&sink.0), (1, 2));
    }

    #[test]
    fn a_node_that_hears_no_leader_answers_after_the_grace_period() {
        let (sink, feed) = feed();
        feed.applied(1, state(), Vec::new());
        feed.tick(Instant(GRACE_MS - 1));
        assert!(!feed.ready());
        feed.tick(Instant(GRACE_MS));
        assert!(feed.ready());
        assert_eq!(*lock(&sink.0), (0, 2));
    }

    #[test]
    fn a_node_that_is_in_no_cluster_yet_answers_nothing() {
        let (_, feed) = feed();
        feed.tick(Instant(100 * GRACE_MS));
        assert!(!feed.ready(), "it waits to be added, or for its founders");
        feed.heard_from_leader(Some(1), Instant(101 * GRACE_MS));
        feed.applied(1, state(), Vec::new());
        assert!(feed.ready());
    }

    #[test]
    fn the_grace_period_begins_anew_with_every_word_of_a_leader() {
        let (_, feed) = feed();
        feed.applied(1, state(), Vec::new());
        feed.heard_from_leader(Some(5), Instant(4_000));
        feed.tick(Instant(GRACE_MS));
        assert!(!feed.ready(), "a leader was heard: it is behind, not alone");
        feed.tick(Instant(4_000 + GRACE_MS));
        assert!(feed.ready());
    }

    #[test]
    fn a_snapshot_later_is_one_difference() {
        let (sink, feed) = feed();
        feed.heard_from_leader(Some(0), Instant(0));
        assert!(feed.ready());
        feed.replaced(7, state());
        assert_eq!(*lock(&sink.0), (0, 3));
        assert_eq!(*feed.watch_applied().borrow(), 7);
    }
}
