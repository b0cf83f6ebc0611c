//! Status that peers exchange once a second: how much a node has durably acknowledged, and which
//! feature level it supports.
//!
//! A node started on a stale copy of its data directory has forgotten entries and votes that its
//! peers rely on, and would vote for a leader that lacks acknowledged writes. Peers remember its
//! progress, and the node exits when one reports more than it has, before its first vote
//! (`elections`). The exchange is scheduled in `monitors`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cfgserver_io::{lock, watch};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::release::Release;
use cfgserver_model::{NodeId, NodeOptions, NodeWarnings, ProtectionWish, Term, is_default};
use cfgserver_state::LEVEL;
use cfgserver_state::logins::LoginRecord;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::leader_api::NodeFailure;
use super::membership::matched;
use super::shared::{ConsensusCore, borrow_metrics};
use super::tuning::lease;
use super::types::{Metrics, Vote};
use crate::peers::RoundTrip;
use crate::storage::DiskSpace;

/// The status that a node reports about itself in a ping.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PeerSelfReport {
    /// The highest feature level that the node supports ([`LEVEL`]).
    pub(super) level: u32,
    /// The latest term in which the node's vote is durable.
    pub(super) term: Term,
    /// Index of the last committed entry that is durable on the node.
    pub(super) index: u64,
    /// Whether the node is low on disk space and should not lead.
    pub(super) lacks_room: bool,
    /// The node's configured round-trip time in milliseconds.
    pub(super) round_trip_ms: u64,
    pub(super) release: Release,
    pub(super) complaints: NodeWarnings,
    /// Whether the node is in protected mode; `None` until it has caught up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) protected: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) protection_wish: ProtectionWish,
    /// The digest of the node's [`LoginRecord`], while it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) logins: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) options: Option<NodeOptions>,
}

/// Reply to a ping: the callee's own status, and the highest progress that it remembers of the
/// caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PeerPingReply {
    pub(super) own: PeerSelfReport,
    pub(super) yours: PeerSelfReport,
    /// The callee's record, if the caller has a different one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) logins: Option<LoginRecord>,
}

/// Tracks how much of this node's log and vote is durable on disk.
#[derive(Debug, Default)]
pub(super) struct DurableProgress {
    term: AtomicU64,
    /// Index of the last durable entry. Uncommitted entries may still be truncated.
    end: AtomicU64,
    /// Whether a vote is being persisted. openraft's core blocks on that and handles no leader
    /// messages meanwhile.
    writes_vote: watch::Sender<bool>,
}

/// Guard for a vote that is being persisted. This node does not campaign meanwhile.
pub(super) struct VoteWrite<'a>(&'a DurableProgress);

impl Drop for VoteWrite<'_> {
    fn drop(&mut self) {
        self.0.writes_vote.send_replace(false);
    }
}

impl DurableProgress {
    /// Subscribes to whether openraft's core is blocked persisting a vote.
    pub(super) fn watch_vote_write(&self) -> watch::Receiver<bool> {
        self.writes_vote.subscribe()
    }

    /// Marks openraft's core as blocked until the guard is dropped.
    pub(super) fn begin_vote_write(&self) -> VoteWrite<'_> {
        self.writes_vote.send_replace(true);
        VoteWrite(self)
    }

    /// Records that a vote is durable.
    pub(super) fn voted(&self, vote: &Vote) {
        self.term.fetch_max(vote.leader_id.term, Ordering::SeqCst);
    }

    /// Whether the entry at `index` is durable.
    pub(super) fn has(&self, index: u64) -> bool {
        index <= self.end.load(Ordering::SeqCst)
    }

    /// Records that the log is durable up to `index`.
    pub(super) fn reached(&self, index: u64) {
        self.end.fetch_max(index, Ordering::SeqCst);
    }

    /// Records that the entries from `index` on were removed.
    pub(super) fn truncated(&self, index: u64) {
        self.end.fetch_min(index.saturating_sub(1), Ordering::SeqCst);
    }
}

impl PeerSelfReport {
    pub(super) fn round_trip(&self) -> RoundTrip {
        RoundTrip::from_ms(self.round_trip_ms)
    }

    /// Merges in a newer report: keeps the higher term and index, and takes all other fields from
    /// `other`.
    pub(super) fn merge(self, other: Self) -> Self {
        Self { term: self.term.max(other.term), index: self.index.max(other.index), ..other }
    }
}

impl ConsensusCore {
    /// Returns the status that this node reports to its peers.
    pub(super) fn self_report(&self) -> PeerSelfReport {
        let committed = self.metrics().local_committed.map_or(0, |id| id.index);
        let complaints = *lock(&self.complaints);
        let logins = self.logins_digest();
        PeerSelfReport {
            logins,
            level: LEVEL,
            term: self.durable.term.load(Ordering::SeqCst),
            index: committed.min(self.durable.end.load(Ordering::SeqCst)),
            lacks_room: self.store.room() != DiskSpace::Enough,
            round_trip_ms: self.round_trip.ms(),
            release: Release::CURRENT,
            complaints,
            protected: self.feed.ready().then(|| self.is_protected()),
            protection_wish: self.protection.wish,
            options: self.options.get().copied(),
        }
    }

    /// Returns the options of this node, and those that the other members have last reported.
    pub(super) fn node_options(&self) -> BTreeMap<NodeId, NodeOptions> {
        let options_of = |id: NodeId| {
            if id == self.me { self.options.get().copied() } else { self.contacts.acknowledged(id)?.options }
        };
        let state = self.feed.state();
        state.nodes().keys().filter_map(|id| Some((*id, options_of(*id)?))).collect()
    }

    /// Records a peer's report and builds the reply, which includes the highest progress known of
    /// that peer.
    pub(super) fn handle_ping(&self, from: NodeId, acknowledged: PeerSelfReport) -> PeerPingReply {
        let metrics = self.metrics();
        let confirmed = PeerSelfReport { index: confirmed_to(&metrics, from), ..acknowledged };
        let own = self.self_report();
        let differs = own.logins.zip(acknowledged.logins).is_some_and(|(ours, theirs)| ours != theirs);
        let logins = if differs { lock(&self.logins).clone() } else { None };
        PeerPingReply { own, yours: self.record_peer_report(from, acknowledged.merge(confirmed)), logins }
    }

    pub(super) fn logins_digest(&self) -> Option<u64> {
        if self.feed.state().header().is_closed() {
            return None;
        }
        lock(&self.logins).as_ref().map(LoginRecord::digest)
    }

    /// Records a peer's report and returns the highest progress known of it. Warns if its
    /// round-trip setting differs.
    pub(super) fn record_peer_report(&self, id: NodeId, acknowledged: PeerSelfReport) -> PeerSelfReport {
        self.elections.note_level(id, acknowledged.level);
        let theirs = acknowledged.round_trip();
        if theirs != self.round_trip && self.contacts.round_trip(id) != Some(theirs) {
            warn!(target: "cfgserver::raft", node = id, theirs_ms = theirs.ms(), own_ms = self.round_trip.ms(),
                "nodes have different round-trip settings: start all of them with the same --round-trip-ms");
        }
        self.contacts.remember(id, acknowledged)
    }

    /// Returns the duration of the leader lease, counted from sending a request that a majority
    /// acknowledged. It follows the voter with the shortest `--round-trip-ms`, which would be the
    /// first to elect another leader.
    pub(super) fn lease(&self) -> Duration {
        let own = self.round_trip;
        if own == RoundTrip::default() {
            return lease(own);
        }
        let membership = borrow_metrics(&self.raft.metrics()).membership_config.clone();
        let others = membership.voter_ids().filter(|id| *id != self.me);
        let shortest = others.map(|id| self.contacts.round_trip(id).unwrap_or_default()).min();
        lease(shortest.map_or(own, |shortest| shortest.min(own)))
    }

    /// Fails this node if a peer remembers more of its log or votes than it has now.
    pub(super) fn check_stale_data_dir(&self, peer: NodeId, remembered: PeerSelfReport) {
        let (term, end) = (self.durable.term.load(Ordering::SeqCst), self.durable.end.load(Ordering::SeqCst));
        let forgot = remembered.term > term || remembered.index > end;
        if forgot && !defects::is_on(Mutation::OlderCopyServes) {
            self.fail(NodeFailure::Refused(format!(
                "this data directory is an older copy: node {peer} knows that this node had log entry {} and had voted in term {}, but \
                 the directory has entry {end} and term {term}. Start the node with its newest data, or replace it from another \
                 node: cfgserver node replace {me}",
                remembered.index,
                remembered.term,
                me = self.me
            )));
        }
    }

    /// Returns the highest feature level that all members support, or `None` until each has
    /// reported its level.
    pub(super) fn common_level(&self, metrics: &Metrics) -> Option<u32> {
        let members = metrics.membership_config.nodes().map(|(id, _)| *id);
        let levels = members.map(|id| if id == self.me { Some(LEVEL) } else { self.contacts.level(id) });
        levels.min().flatten()
    }
}

/// Returns the last committed entry that a follower has acknowledged to this leader.
fn confirmed_to(metrics: &Metrics, id: NodeId) -> u64 {
    let committed = metrics.cluster_committed.map_or(0, |id| id.index);
    matched(metrics, id).unwrap_or(0).min(committed)
}
