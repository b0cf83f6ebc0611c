//! State shared by the modules of a Raft node. This is not openraft's own core.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::BytesMut;
use cfgserver_io::clock::Clock;
use cfgserver_io::runtime::Runtime;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::{lock, watch};
use cfgserver_model::locks::Checked;
use cfgserver_model::release::Release;
use cfgserver_model::{
    DurationMs, InitialDefaults, Instant, MajorityContact, Node, NodeId, NodeOptions, NodeProtection, NodeRole,
    NodeWarnings, RequestedBy, Term,
};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ServerState};

use super::acknowledged::{DurableProgress, PeerSelfReport};
use super::elections::Elections;
use super::feed::ApplyFeed;
use super::handle::PEER_DOWN_MS;
use super::handover::Handovers;
use super::identity::NodeIdentity;
use super::leader_api::{LeaderApi, Leadership, NodeFailure};
use super::opinions::OpinionSource;
use super::recent_names::RecentGroupNames;
use super::sequences::GroupNameLocks;
use super::types::{Metrics, MetricsReceiver, RaftNode, SnapshotMeta};
use crate::peers::{Links, LocalPeerIdentity, RoundTrip};
use crate::storage::Store;

/// After this many pings, a direction between two nodes counts as blocked.
const PINGS_MAX: u32 = 3;

/// The shared state of a Raft node: the openraft instance, storage, peer links and bookkeeping.
pub(crate) struct ConsensusCore {
    pub(super) me: NodeId,
    pub(super) node: Node,
    pub(super) local: Arc<LocalPeerIdentity>,
    pub(super) links: Links,
    pub(super) raft: RaftNode,
    pub(super) store: Arc<dyn Store>,
    pub(super) feed: Arc<ApplyFeed>,
    pub(super) clock: Clock,
    pub(super) tasks: Tasks,
    pub(super) runtime: Runtime,
    pub(super) join_mode: ClusterJoinMode,
    /// `--round-trip-ms` of this node; see also [`ConsensusCore::lease`].
    pub(super) round_trip: RoundTrip,
    /// Timeout for a client's write.
    pub(super) write_timeout: Duration,
    pub(super) identity: tokio::sync::Mutex<NodeIdentity>,
    pub(super) leader_api: OnceLock<Arc<dyn LeaderApi>>,
    pub(super) opinion_source: OnceLock<OpinionSource>,
    pub(super) leadership: watch::Sender<Leadership>,
    pub(super) failure: watch::Sender<Option<NodeFailure>>,
    pub(super) contacts: Contacts,
    pub(super) elections: Arc<Elections>,
    pub(super) durable: Arc<DurableProgress>,
    /// Partially received snapshots, per sender.
    pub(super) incoming: Mutex<BTreeMap<NodeId, (SnapshotMeta, BytesMut)>>,
    /// Held while the membership is being changed.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// Problems that this node reports about itself.
    pub(super) complaints: Mutex<NodeWarnings>,
    /// The options that this node reports to its peers.
    pub(super) options: OnceLock<NodeOptions>,
    /// What this node and its peers know of clients without a login; `None` unless the cluster waits to be closed.
    pub(super) logins: Mutex<Option<cfgserver_state::logins::LoginRecord>>,
    /// Author of the last membership change during this node's leadership.
    pub(super) members_by: Mutex<RequestedBy>,
    pub(super) handovers: Handovers,
    pub(super) protection: NodeProtection,
    /// The defaults that this node's options give a new cluster.
    pub(super) initial_defaults: Option<InitialDefaults>,
    /// The defaults that the new cluster gets: this node's, until all initial peers have reported theirs.
    pub(super) agreed_defaults: Mutex<InitialDefaults>,
    /// Group names that were removed or monitored within the last few seconds.
    pub(super) recent_names: Arc<Mutex<RecentGroupNames>>,
    pub(super) name_locks: GroupNameLocks,
}

/// How an empty node gets into a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClusterJoinMode {
    /// Bootstraps a single-node cluster.
    Alone,
    /// Bootstraps a cluster with these peers.
    Bootstrap(BTreeMap<NodeId, String>),
    /// Waits to be added to an existing cluster.
    Join,
}

/// When each peer was last heard from, and the status that it reported.
#[derive(Default)]
pub(super) struct Contacts {
    peers: Mutex<BTreeMap<NodeId, Contact>>,
    pub(super) voters: Mutex<MajorityContact>,
    leader: Mutex<Option<Instant>>,
    /// When a majority last acknowledged a leader, as reported to this node by leaders.
    majority: Mutex<Option<Instant>>,
    /// The last term whose first entry was answered before being flushed, and how many times.
    first_answers: Mutex<(Term, u32)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    pub(super) known_since: Instant,
    pub(super) last_heard: Option<Instant>,
    /// Whether the peer's last request came from another host.
    pub(super) is_remote: bool,
    /// How many pings in a row the peer has answered since it last called this node, and when it answered the first.
    one_way: Option<(u32, Instant)>,
    /// How many pings in a row the peer has not answered.
    missed: u32,
    /// The peer's last report, with the highest term and index it ever reported.
    acknowledged: Option<PeerSelfReport>,
}

impl Contact {
    fn new(now: Instant) -> Self {
        Self { known_since: now, last_heard: None, is_remote: false, one_way: None, missed: 0, acknowledged: None }
    }
}

impl Contacts {
    fn update(&self, id: NodeId, now: Instant, change: impl FnOnce(&mut Contact)) {
        let last_heard = {
            let mut peers = lock(&self.peers);
            let peer = peers.entry(id).or_insert_with(|| Contact::new(now));
            change(peer);
            peer.last_heard
        };
        if last_heard == Some(now) {
            lock(&self.voters).on_heard(id, now);
        }
    }

    /// Records a request from a peer. That is no sign of life while the peer cannot be reached, for example at a new
    /// address: it gets no log, and its vote cannot be asked for.
    pub(super) fn called_by(&self, id: NodeId, is_remote: bool, now: Instant) {
        self.update(id, now, |peer| {
            peer.is_remote = is_remote;
            peer.one_way = None;
            if peer.missed < PINGS_MAX {
                peer.last_heard = Some(now);
            }
        });
    }

    /// Records a peer's reply to a ping.
    pub(super) fn answered_by(&self, id: NodeId, now: Instant) {
        self.update(id, now, |peer| {
            let (pings, since) = peer.one_way.unwrap_or((0, now));
            peer.missed = 0;
            (peer.last_heard, peer.one_way) = (Some(now), Some((pings.saturating_add(1), since)));
        });
    }

    /// Records that a peer has not answered a ping.
    pub(super) fn missed(&self, id: NodeId) {
        if let Some(peer) = lock(&self.peers).get_mut(&id) {
            (peer.one_way, peer.missed) = (None, peer.missed.saturating_add(1));
        }
    }

    /// Returns how long a member has given no sign of life.
    pub(super) fn silent_ms(&self, id: NodeId, now: Instant) -> Option<DurationMs> {
        let peer = self.peer(id)?;
        Some(now.since(peer.last_heard.unwrap_or(peer.known_since)))
    }

    /// Whether a peer answers this node, but cannot connect to it. Its own pings would arrive once a second. Both the
    /// pings and the time count, because this node pings more often at its start, and not at all while it is paused.
    pub(super) fn cannot_call(&self, id: NodeId, now: Instant) -> bool {
        let one_way = self.peer(id).and_then(|peer| peer.one_way);
        one_way.is_some_and(|(pings, since)| pings > PINGS_MAX && now.since(since) > PEER_DOWN_MS)
    }

    /// Counts an attempt, and returns whether the first entry of `term` may be answered before it
    /// is flushed. Limited to a few times, because the leader resends the entry.
    pub(super) fn may_answer_early(&self, term: Term) -> bool {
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

    /// Records a peer's report, and returns the highest progress known of it.
    pub(super) fn remember(&self, id: NodeId, seen: PeerSelfReport) -> PeerSelfReport {
        let mut peers = lock(&self.peers);
        let Some(peer) = peers.get_mut(&id) else {
            return seen;
        };
        let known = peer.acknowledged.unwrap_or_default().merge(seen);
        peer.acknowledged = Some(known);
        known
    }

    /// Returns a peer's last report about itself.
    pub(super) fn acknowledged(&self, id: NodeId) -> Option<PeerSelfReport> {
        self.peer(id)?.acknowledged
    }

    /// Returns the highest feature level that a peer supports.
    pub(super) fn level(&self, id: NodeId) -> Option<u32> {
        self.acknowledged(id).map(|node| node.level)
    }

    pub(super) fn release(&self, id: NodeId) -> Option<Release> {
        self.acknowledged(id).map(|node| node.release)
    }

    /// Returns a peer's round-trip setting, if it has reported one.
    pub(super) fn round_trip(&self, id: NodeId) -> Option<RoundTrip> {
        self.acknowledged(id).map(|node| node.round_trip())
    }

    /// Whether a peer has reported low disk space.
    pub(super) fn is_low_on_disk(&self, id: NodeId) -> bool {
        self.acknowledged(id).is_some_and(|node| node.lacks_room)
    }

    /// Returns the problems that a peer has reported about itself.
    pub(super) fn complaints(&self, id: NodeId) -> NodeWarnings {
        self.acknowledged(id).map(|node| node.complaints).unwrap_or_default()
    }

    /// Sets the tracked peers, dropping former members and adding new ones.
    pub(super) fn set_members(&self, members: &BTreeSet<NodeId>, now: Instant) {
        let mut peers = lock(&self.peers);
        peers.retain(|id, _| members.contains(id));
        for id in members {
            peers.entry(*id).or_insert_with(|| Contact::new(now));
        }
    }

    /// Whether the peer has never been heard from and became known only after `then`.
    pub(super) fn is_new(&self, id: NodeId, then: Instant) -> bool {
        let is_new = |peer: Contact| peer.last_heard.is_none() && peer.known_since > then;
        self.peer(id).is_none_or(is_new)
    }
}

impl ConsensusCore {
    /// Returns a copy of openraft's current metrics.
    pub(super) fn metrics(&self) -> Metrics {
        borrow_metrics(&self.raft.metrics()).clone()
    }

    /// Whether this node leads and a majority answered within the lease.
    pub(super) fn holds_lease(&self) -> bool {
        let lease = self.lease();
        // Compare terms too: after a stall, this node may be re-elected before it has applied the terms in between.
        let leadership = *self.leadership.borrow();
        let receiver = self.raft.metrics();
        let metrics = borrow_metrics(&receiver);
        let leads =
            metrics.state == ServerState::Leader && leadership.is_leader && leadership.term == metrics.current_term;
        if !leads || metrics.running_state.is_err() || self.handovers.block_orders(metrics.current_term) {
            return false;
        }
        let mut voters = metrics.membership_config.voter_ids();
        let alone = voters.next() == Some(self.me) && voters.next().is_none();
        alone || metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() < lease)
    }

    /// How much longer the last acknowledgement of a leader by a majority is within the lease, as
    /// far as this node knows. A follower learns of it only from the leader's messages.
    pub(super) fn contact_left_ms(&self) -> DurationMs {
        let lease_ms = self.lease().as_millis() as DurationMs;
        self.majority_ms().map_or(0, |age_ms| lease_ms.saturating_sub(age_ms))
    }

    /// How long ago a majority answered a leader, as far as this node knows; `None`: never.
    pub(super) fn majority_ms(&self) -> Option<DurationMs> {
        let own_ms = led_majority_ms(&borrow_metrics(&self.raft.metrics()));
        let heard = self.contacts.majority();
        let heard_ms = heard.map(|heard| self.clock.now().since(heard));
        own_ms.into_iter().chain(heard_ms).min()
    }

    /// Whether this node is in protected mode.
    pub(super) fn is_protected(&self) -> bool {
        let state = self.feed.state();
        let header = state.header();
        header.shared.protect_local || self.protection.is_on(header.protected || header.is_closed())
    }

    /// Signals that the process must exit. Only the first failure is kept.
    pub(super) fn fail(&self, failure: NodeFailure) {
        let first = |current: &mut Option<NodeFailure>| {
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
        let metrics = borrow_metrics(&receiver);
        metrics.membership_config.get_node(&id).map(|node| node.address.clone())
    }
}

/// Borrows openraft's metrics. Its core blocks until they are released, so this counts as a lock.
#[track_caller]
pub(super) fn borrow_metrics(receiver: &MetricsReceiver) -> Checked<impl Deref<Target = Metrics>> {
    Checked::acquire::<Metrics>(|| receiver.borrow_watched())
}

/// Returns how long ago a majority acknowledged this node as leader, or `None` if it does not lead
/// or was never acknowledged.
pub(super) fn led_majority_ms(metrics: &Metrics) -> Option<DurationMs> {
    if metrics.state != ServerState::Leader {
        return None;
    }
    if metrics.membership_config.voter_ids().count() == 1 {
        return Some(0);
    }
    let acked = metrics.last_quorum_acked.as_ref()?;
    Some(acked.elapsed().as_millis() as DurationMs)
}

/// Returns the members in Raft's metrics, with their current roles.
pub(super) fn nodes_of(metrics: &Metrics) -> BTreeMap<NodeId, Node> {
    let membership = &metrics.membership_config;
    let voters: Vec<NodeId> = membership.voter_ids().collect();
    let role = |id| {
        if voters.contains(&id) { NodeRole::Voter } else { NodeRole::Learner }
    };
    membership
        .nodes()
        .map(|(id, node)| {
            let node = Node { role: role(*id), ..node.clone() };
            (*id, node)
        })
        .collect()
}
