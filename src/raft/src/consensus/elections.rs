//! When this node takes part in elections.
//!
//! A leader relies on its lease: for that long after a majority answered, no other node can be elected, because voters
//! that have just received a message of a leader elect none. openraft does not hold these rules, so they are held here:
//!
//! - A restarted node has forgotten which leader it followed. It neither votes nor stands before one lease has passed.
//! - A voter may need seconds to write its vote to a slow disk. As long as such a vote is on its way no new term begins,
//!   which would make it worthless.
//! - While a node writes its own vote, openraft handles no messages of a leader. If that took long, the node waits for
//!   one lease before it stands.
//! - Terms that end without a leader follow each other ever more slowly.
//! - Two nodes that stand at the same moment would each vote for itself, and the term would end without a leader. Only the
//!   one with the lower id continues.
//! - A new leader takes no writes before a majority has answered. It sends a heartbeat at once.
//!
//! What does not live here: the election itself, which is openraft's.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::{lock, random, watch};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Instant, NodeId, Term};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tracing::warn;

use super::shared::Core;
use super::tuning::lease;
use super::types::Metrics;
use crate::peers::RoundTrip;

/// While a vote was written for longer than this, messages of a leader may have gone unhandled.
const SLOW_MS: u64 = 100;
/// Within this, leaders learn that a node was restarted with a shorter round trip. For the usual round trip.
const TOLD_WITHIN: Duration = Duration::from_secs(2);
/// Spreads the nodes that may stand again at the same moment. For the usual round trip.
const SPREAD_MS: u64 = 250;
/// Pause after the second term in a row that ended without a leader; it doubles with each that follows.
const PAUSE_MS: u64 = 500;
const PAUSE_MAX_MS: u64 = 4_000;

/// Whether this node may vote, and stand as a candidate.
pub(super) struct Elections {
    me: NodeId,
    /// Until then the node may have promised a leader, before it was started, not to elect another one.
    promised_until: Instant,
    /// Nodes that are being asked whether they would vote for this one.
    asked: Mutex<BTreeSet<NodeId>>,
    /// Votes that live nodes are writing to their disks.
    awaited: watch::Sender<usize>,
    retired: watch::Sender<bool>,
}

/// A vote for this node that another node is writing. Dropped when the vote has arrived, or will not arrive.
pub(super) struct AwaitedVote<'a>(&'a Elections);

/// A pre-vote request to a node. Dropped when it is answered, or will not be.
pub(super) struct Question<'a> {
    elections: &'a Elections,
    to: NodeId,
}

/// For how long a restarted node must keep the promise that it gave leaders with the round trip `before`. Leaders rely on
/// a longer one until they learn of the change.
pub(super) fn promise(before: RoundTrip, now: RoundTrip) -> Duration {
    if before > now {
        before.stretch(TOLD_WITHIN) + lease(before)
    } else {
        lease(now)
    }
}

impl Elections {
    /// Node `me`, which may be bound by a promise until then.
    pub(super) fn new(me: NodeId, promised_until: Instant) -> Self {
        let forgets = defects::is_on(Mutation::VotesAtOnce);
        let promised_until = if forgets { Instant::default() } else { promised_until };
        Self {
            me,
            promised_until,
            asked: Mutex::default(),
            awaited: watch::Sender::new(0),
            retired: watch::Sender::new(false),
        }
    }

    /// Waits until no leader relies any more on what this node promised before it was started.
    pub(super) async fn await_end_of_promise(&self, clock: Clock) {
        if clock.now() < self.promised_until {
            clock.sleep_until(self.promised_until).await;
        }
    }

    pub(super) fn awaits_vote(&self) -> AwaitedVote<'_> {
        self.awaited.send_modify(|count| *count += 1);
        AwaitedVote(self)
    }

    /// Notes that a pre-vote request is on its way to a node.
    pub(super) fn ask(&self, to: NodeId) -> Question<'_> {
        lock(&self.asked).insert(to);
        Question { elections: self, to }
    }

    /// Whether this node has precedence over another one that stands for the same term.
    pub(super) fn goes_before(&self, other: NodeId) -> bool {
        let asked = lock(&self.asked);
        self.me < other && asked.contains(&other)
    }

    /// Keeps this node, which was removed, from standing.
    pub(super) fn retire(&self) {
        self.retired.send_replace(true);
    }
}

impl Drop for AwaitedVote<'_> {
    fn drop(&mut self) {
        self.0.awaited.send_modify(|count| *count -= 1);
    }
}

impl Drop for Question<'_> {
    fn drop(&mut self) {
        let mut asked = lock(&self.elections.asked);
        asked.remove(&self.to);
    }
}

/// Terms in a row in which this node stood and nobody was elected.
#[derive(Debug, Default)]
struct Failures {
    term: Term,
    count: u32,
}

impl Failures {
    /// The pause in milliseconds that begins with these figures, if one does; for the usual round trip.
    fn note(&mut self, metrics: &Metrics) -> Option<u64> {
        if metrics.current_leader.is_some() {
            self.count = 0;
            return None;
        }
        if metrics.state != ServerState::Candidate || metrics.current_term == self.term {
            return None;
        }
        self.term = metrics.current_term;
        self.count += 1;
        let doublings = self.count.checked_sub(2)?;
        Some((PAUSE_MS << doublings.min(10)).min(PAUSE_MAX_MS))
    }
}

/// A random part of [`SPREAD_MS`].
fn spread_ms() -> u64 {
    // Without random numbers the nodes still differ by when they heard the last leader.
    let [byte] = random::bytes().unwrap_or([0]);
    u64::from(byte) * SPREAD_MS / 256
}

impl Core {
    /// Takes back, on the disk too, what this node promised leaders when it was set to a longer round trip.
    async fn end_promise(&self) {
        let mut identity = self.identity.lock().await;
        if identity.round_trip() <= self.round_trip {
            return;
        }
        let shorter = identity.clone().with_round_trip(self.round_trip);
        match shorter.save(self.store.as_ref()).await {
            Ok(()) => *identity = shorter,
            Err(error) => warn!(target: "cfgserver::raft", %error, "shorter round trip not saved"),
        }
    }

    /// Lets this node stand as a candidate when it may, and only then.
    pub(super) async fn govern_elections(&self) {
        let elections = &self.elections;
        let spread_ms = || self.round_trip.stretch_ms(spread_ms());
        if elections.promised_until > self.clock.now() {
            self.raft.runtime_config().elect(false);
            self.clock.sleep_until(elections.promised_until.plus(spread_ms())).await;
        }
        self.end_promise().await;
        let mut receiver = self.raft.metrics();
        let mut awaited = elections.awaited.subscribe();
        let mut retired = elections.retired.subscribe();
        let mut writes = self.durable.watch_votes();
        let mut writes_since = None;
        let mut failures = Failures::default();
        let mut pause_until: Option<Instant> = None;
        let mut led = None;
        loop {
            let metrics = receiver.borrow_watched().clone();
            let now = self.clock.now();
            let leads = metrics.state == ServerState::Leader;
            if leads && led != Some(metrics.current_term) {
                led = Some(metrics.current_term);
                // An error means that openraft has ended, which `monitors` handles.
                _ = self.raft.trigger().heartbeat().await;
            }
            match (*writes.borrow_and_update(), writes_since) {
                (true, None) => writes_since = Some(now),
                (false, Some(since)) => {
                    writes_since = None;
                    if now.since(since) > SLOW_MS {
                        pause_until =
                            pause_until.max(Some(now.plus(lease(self.round_trip).as_millis() as u64 + spread_ms())));
                    }
                }
                _ => {}
            }
            if let Some(pause_ms) = failures.note(&metrics) {
                pause_until = pause_until.max(Some(now.plus(self.round_trip.stretch_ms(pause_ms) + spread_ms())));
            }
            let awaits = *awaited.borrow_and_update() > 0 && !defects::is_on(Mutation::LateVoteDropped);
            let may_stand = !awaits && writes_since.is_none() && pause_until.is_none() && !*retired.borrow_and_update();
            self.raft.runtime_config().elect(may_stand);
            tokio::select! {
                biased;
                changed = receiver.changed() => if changed.is_err() { return },
                _ = awaited.changed() => {}
                _ = writes.changed() => {}
                _ = retired.changed() => {}
                () = self.clock.sleep_until(pause_until.unwrap_or_default()), if pause_until.is_some() => pause_until = None,
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_votes_when_its_promise_has_ended() {
        let clock = Clock::start();
        let begun = clock.now();
        Elections::new(1, begun).await_end_of_promise(clock).await;
        assert!(clock.now().since(begun) < 60, "a new cluster is formed at once");
        Elections::new(1, begun.plus(60)).await_end_of_promise(clock).await;
        assert!(clock.now().since(begun) >= 60);
    }

    #[test]
    fn a_promise_outlasts_the_lease_of_a_leader_that_knows_the_old_round_trip() {
        let [usual, long] = [200, 400].map(RoundTrip::from_ms);
        assert_eq!(promise(usual, usual), lease(usual));
        assert_eq!(promise(usual, long), lease(long));
        assert!(promise(long, usual) > lease(long));
    }

    #[test]
    fn of_two_nodes_that_ask_each_other_the_lower_one_goes_on() {
        let nodes = [1, 2].map(|me| Elections::new(me, Instant(0)));
        assert!(!nodes[0].goes_before(2), "node 1 has not asked");
        let questions = (nodes[0].ask(2), nodes[1].ask(1));
        assert!(nodes[0].goes_before(2) && !nodes[1].goes_before(1));
        drop(questions);
        assert!(!nodes[0].goes_before(2), "the question is answered");
    }

    #[test]
    fn a_vote_that_is_awaited_counts_until_it_is_dropped() {
        let elections = Elections::new(1, Instant(0));
        let awaited = elections.awaits_vote();
        assert_eq!(*elections.awaited.borrow(), 1);
        drop(awaited);
        assert_eq!(*elections.awaited.borrow(), 0);
    }
}
