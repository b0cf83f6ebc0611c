//! What the parts of a Raft node share.
//!
//! What does not live here: openraft's own core, and what the parts do with this.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::BytesMut;
use cfgserver_io::clock::Clock;
use cfgserver_io::runtime::Runtime;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::{lock, watch};
use cfgserver_model::release::Release;
use cfgserver_model::{Age, By, Complaints, Instant, Node, NodeId, NodeRole, Term};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ServerState};

use super::acknowledged::{Acknowledged, Durable};
use super::elections::Elections;
use super::feed::Feed;
use super::identity::Identity;
use super::leader_api::{Failure, LeaderApi, Leadership};
use super::recent_names::Lately;
use super::sequences::Turns;
use super::types::{Metrics, RaftNode, SnapshotMeta};
use crate::peers::{Links, Local, RoundTrip};
use crate::storage::Store;

pub(crate) struct Core {
    pub(super) me: NodeId,
    pub(super) node: Node,
    pub(super) local: Arc<Local>,
    pub(super) links: Links,
    pub(super) raft: RaftNode,
    pub(super) store: Arc<dyn Store>,
    pub(super) feed: Arc<Feed>,
    pub(super) clock: Clock,
    pub(super) tasks: Tasks,
    pub(super) runtime: Runtime,
    pub(super) waiting: Waiting,
    /// `--round-trip-ms` of this node; see also [`Core::lease`].
    pub(super) round_trip: RoundTrip,
    /// How long a write of a client may take.
    pub(super) write_limit: Duration,
    pub(super) identity: tokio::sync::Mutex<Identity>,
    pub(super) leader_api: OnceLock<Arc<dyn LeaderApi>>,
    pub(super) leadership: watch::Sender<Leadership>,
    pub(super) failure: watch::Sender<Option<Failure>>,
    pub(super) contacts: Contacts,
    pub(super) elections: Arc<Elections>,
    pub(super) durable: Arc<Durable>,
    /// Snapshots that are arriving, per sender.
    pub(super) incoming: Mutex<BTreeMap<NodeId, (SnapshotMeta, BytesMut)>>,
    /// Held while the membership is being changed.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// What this node says of itself.
    pub(super) complaints: Mutex<Complaints>,
    /// By whom the membership was changed last while this node led.
    pub(super) members_by: Mutex<By>,
    /// The term in which this node hands over its leadership: it sends no more orders in that term.
    pub(super) handing_over: AtomicU64,
    /// Names that were removed or monitored within the last seconds.
    pub(super) lately: Arc<Mutex<Lately>>,
    pub(super) turns: Turns,
}

/// What an empty node waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Waiting {
    /// Nothing: it founds a cluster of its own.
    Alone,
    Founders(BTreeMap<NodeId, String>),
    Adoption,
}

/// When the last messages of peers arrived, and the facts that they reported.
#[derive(Default)]
pub(super) struct Contacts {
    peers: Mutex<BTreeMap<NodeId, Contact>>,
    leader: Mutex<Option<Instant>>,
    /// The last moment at which a majority answered a leader, as far as leaders have reported here.
    majority: Mutex<Option<Instant>>,
    /// The last term whose leader was answered before its first entry was on the disk, and how often.
    first_answers: Mutex<(Term, u32)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    pub(super) known: Instant,
    pub(super) heard: Option<Instant>,
    /// The furthest state that it reported.
    acknowledged: Option<Acknowledged>,
}

impl Contact {
    fn new(now: Instant) -> Self {
        Self {
            known: now,
            heard: None,
            acknowledged: None,
        }
    }
}

impl Contacts {
    pub(super) fn heard(&self, id: NodeId, now: Instant) {
        let mut peers = lock(&self.peers);
        peers.entry(id).or_insert_with(|| Contact::new(now)).heard = Some(now);
    }

    /// Whether the leader of `term` may be answered before its first entry is on the disk. It sends that entry again, so
    /// only a few times.
    pub(super) fn is_first_answer(&self, term: Term) -> bool {
        const ANSWERS_MAX: u32 = 3;
        let mut answers = lock(&self.first_answers);
        if answers.0 != term {
            *answers = (term, 0);
        }
        answers.1 += 1;
        answers.1 <= ANSWERS_MAX
    }

    pub(super) fn heard_leader(&self, now: Instant) {
        *lock(&self.leader) = Some(now);
    }

    pub(super) fn heard_majority(&self, at: Instant) {
        let mut majority = lock(&self.majority);
        *majority = (*majority).max(Some(at));
    }

    pub(super) fn majority(&self) -> Option<Instant> {
        *lock(&self.majority)
    }

    pub(super) fn peer(&self, id: NodeId) -> Option<Contact> {
        lock(&self.peers).get(&id).copied()
    }

    pub(super) fn leader(&self) -> Option<Instant> {
        *lock(&self.leader)
    }

    /// Remembers facts about a node whose message has just arrived, and returns the furthest state that is known of it.
    pub(super) fn remember(&self, id: NodeId, seen: Acknowledged) -> Acknowledged {
        let mut peers = lock(&self.peers);
        let Some(peer) = peers.get_mut(&id) else {
            return seen;
        };
        let known = peer.acknowledged.unwrap_or_default().max(seen);
        peer.acknowledged = Some(known);
        known
    }

    fn acknowledged(&self, id: NodeId) -> Option<Acknowledged> {
        self.peer(id)?.acknowledged
    }

    /// The newest commands that a node understands.
    pub(super) fn level(&self, id: NodeId) -> Option<u32> {
        self.acknowledged(id).map(|node| node.level.max(1))
    }

    pub(super) fn release(&self, id: NodeId) -> Option<Release> {
        self.acknowledged(id).map(|node| node.release.max(Release::FIRST))
    }

    /// The round trip that a node is set to, if it was heard.
    pub(super) fn round_trip(&self, id: NodeId) -> Option<RoundTrip> {
        self.acknowledged(id).map(|node| node.round_trip())
    }

    /// Whether a node has reported that its disk is short of room.
    pub(super) fn lacks_room(&self, id: NodeId) -> bool {
        self.acknowledged(id).is_some_and(|node| node.lacks_room)
    }

    /// What a node has said of itself.
    pub(super) fn complaints(&self, id: NodeId) -> Complaints {
        self.acknowledged(id).map(|node| node.complaints).unwrap_or_default()
    }

    /// These are the other members from now on.
    pub(super) fn keep(&self, members: &BTreeSet<NodeId>, now: Instant) {
        let mut peers = lock(&self.peers);
        peers.retain(|id, _| members.contains(id));
        for id in members {
            peers.entry(*id).or_insert_with(|| Contact::new(now));
        }
    }

    /// Whether the peer was not heard yet, and this node has not known of it since before `then`.
    pub(super) fn is_new(&self, id: NodeId, then: Instant) -> bool {
        let is_new = |peer: Contact| peer.heard.is_none() && peer.known > then;
        self.peer(id).is_none_or(is_new)
    }
}

impl Core {
    /// openraft's figures of this moment.
    pub(super) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Whether this node leads and a majority answered within the lease.
    pub(super) fn holds_lease(&self) -> bool {
        let lease = self.lease();
        let receiver = self.raft.metrics();
        let metrics = receiver.borrow_watched();
        // After a stall this node may be elected again before it has caught up with the terms in between.
        let leadership = *self.leadership.borrow();
        let leads = metrics.state == ServerState::Leader && leadership.me && leadership.term == metrics.current_term;
        if !leads || metrics.running_state.is_err() || self.gives_away(metrics.current_term) {
            return false;
        }
        let mut voters = metrics.membership_config.voter_ids();
        let alone = voters.next() == Some(self.me) && voters.next().is_none();
        alone || metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() < lease)
    }

    /// Whether a majority answered a leader within the lease, as far as this node knows. On a follower that is known as
    /// late as the messages of the leader arrive.
    pub(super) fn in_contact(&self) -> bool {
        self.majority_ms()
            .is_some_and(|age_ms| Duration::from_millis(age_ms) < self.lease())
    }

    /// How long ago a majority answered a leader, as far as this node knows; `None`: never.
    pub(super) fn majority_ms(&self) -> Option<Age> {
        let own_ms = led_majority_ms(&self.raft.metrics().borrow_watched());
        let heard = self.contacts.majority();
        let heard_ms = heard.map(|heard| self.clock.now().since(heard));
        own_ms.into_iter().chain(heard_ms).min()
    }

    /// Notes that this node hands over the leadership of `term`.
    pub(super) fn gives_away(&self, term: Term) -> bool {
        self.handing_over.load(Ordering::SeqCst) == term
    }

    /// Ends the node: its process watches for this.
    pub(super) fn fail(&self, failure: Failure) {
        let first = |current: &mut Option<Failure>| {
            let first = current.is_none();
            if first {
                *current = Some(failure);
            }
            first
        };
        self.failure.send_if_modified(first);
    }

    pub(super) fn address_of(&self, id: NodeId) -> Option<String> {
        let receiver = self.raft.metrics();
        let metrics = receiver.borrow_watched();
        metrics.membership_config.get_node(&id).map(|node| node.address.clone())
    }
}

/// How long ago a majority answered this node as the leader; `None` when it does not lead or was not answered.
pub(super) fn led_majority_ms(metrics: &Metrics) -> Option<Age> {
    if metrics.state != ServerState::Leader {
        return None;
    }
    if metrics.membership_config.voter_ids().count() == 1 {
        return Some(0);
    }
    let acked = metrics.last_quorum_acked.as_ref()?;
    Some(acked.elapsed().as_millis() as Age)
}

pub(super) fn nodes_of(metrics: &Metrics) -> BTreeMap<NodeId, Node> {
    let membership = &metrics.membership_config;
    let voters: Vec<NodeId> = membership.voter_ids().collect();
    let role = |id| {
        if voters.contains(&id) {
            NodeRole::Voter
        } else {
            NodeRole::Learner
        }
    };
    membership
        .nodes()
        .map(|(id, node)| {
            let node = Node {
                role: role(*id),
                ..node.clone()
            };
            (*id, node)
        })
        .collect()
}
