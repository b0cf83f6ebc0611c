//! What a node has acknowledged, and which commands it understands. Nodes exchange these facts once a second.
//!
//! A node that was started on an older copy of its data directory has forgotten entries and votes that the other nodes
//! rely on, and would vote for a leader that lacks acknowledged writes. Its peers remember how far it was. The node ends
//! itself when a peer reports that, before its first vote (`elections`).
//! What does not live here: the disk, and how often the facts are exchanged (`monitors`).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cfgserver_io::{lock, watch};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::release::Release;
use cfgserver_model::{Complaints, NodeId, Term};
use cfgserver_state::LEVEL;
use openraft::async_runtime::watch::WatchReceiver;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::leader_api::Failure;
use super::membership::matched;
use super::shared::Core;
use super::tuning::lease;
use super::types::{Metrics, Vote};
use crate::peers::RoundTrip;
use crate::storage::Room;

/// Facts that a node reports about itself. Nodes of the first release report none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Acknowledged {
    /// The newest commands that it understands ([`LEVEL`]).
    pub(super) level: u32,
    /// The latest term in which its vote is on its disk.
    pub(super) term: Term,
    /// The last committed entry that is on its disk.
    pub(super) index: u64,
    /// Its disk has little room: it should not lead.
    pub(super) lacks_room: bool,
    /// The round trip that it is set to, in milliseconds; 0 from nodes that know only the usual one.
    pub(super) round_trip_ms: u64,
    pub(super) release: Release,
    pub(super) complaints: Complaints,
}

/// The reply: facts about the called node, and the furthest state that it remembers of the caller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Acknowledgements {
    pub(super) own: Acknowledged,
    pub(super) yours: Acknowledged,
}

/// How far the log and the votes of this node are on its disk.
#[derive(Debug, Default)]
pub(super) struct Durable {
    term: AtomicU64,
    /// The last entry on the disk. Entries that are not committed may still be removed.
    end: AtomicU64,
    /// A vote is being written: openraft's core waits for that, and handles no messages of a leader meanwhile.
    writes_vote: watch::Sender<bool>,
}

impl Durable {
    /// Whether openraft's core waits for the disk.
    pub(super) fn watch_votes(&self) -> watch::Receiver<bool> {
        self.writes_vote.subscribe()
    }

    pub(super) fn writes_vote(&self, now: bool) {
        self.writes_vote.send_replace(now);
    }

    pub(super) fn voted(&self, vote: &Vote) {
        self.term.fetch_max(vote.leader_id.term, Ordering::SeqCst);
    }

    /// Whether the entry at `index` is on the disk.
    pub(super) fn has(&self, index: u64) -> bool {
        index <= self.end.load(Ordering::SeqCst)
    }

    pub(super) fn reached(&self, index: u64) {
        self.end.fetch_max(index, Ordering::SeqCst);
    }

    /// Entries from `index` on were removed.
    pub(super) fn truncated(&self, index: u64) {
        self.end.fetch_min(index.saturating_sub(1), Ordering::SeqCst);
    }
}

impl Acknowledged {
    pub(super) fn round_trip(&self) -> RoundTrip {
        RoundTrip::from_ms(self.round_trip_ms)
    }

    /// The further one of both, fact by fact.
    pub(super) fn max(self, other: Self) -> Self {
        Self {
            level: other.level,
            lacks_room: other.lacks_room,
            round_trip_ms: other.round_trip_ms,
            release: other.release,
            complaints: other.complaints,
            term: self.term.max(other.term),
            index: self.index.max(other.index),
        }
    }
}

impl Core {
    pub(super) fn acknowledged(&self) -> Acknowledged {
        let committed = self.metrics().local_committed.map_or(0, |id| id.index);
        Acknowledged {
            level: LEVEL,
            term: self.durable.term.load(Ordering::SeqCst),
            index: committed.min(self.durable.end.load(Ordering::SeqCst)),
            lacks_room: self.store.room() != Room::Enough,
            round_trip_ms: self.round_trip.ms(),
            release: Release::THIS,
            complaints: *lock(&self.complaints),
        }
    }

    /// Takes the facts that another node reports, and returns the furthest state that is known of that node.
    pub(super) fn remember(&self, from: NodeId, acknowledged: Acknowledged) -> Acknowledgements {
        let metrics = self.metrics();
        let confirmed = Acknowledged {
            index: confirmed_to(&metrics, from),
            ..acknowledged
        };
        Acknowledgements {
            own: self.acknowledged(),
            yours: self.learn(from, acknowledged.max(confirmed)),
        }
    }

    /// Remembers facts about a node, and returns the furthest state that is known of it.
    pub(super) fn learn(&self, id: NodeId, acknowledged: Acknowledged) -> Acknowledged {
        let theirs = acknowledged.round_trip();
        if theirs != self.round_trip && self.contacts.round_trip(id) != Some(theirs) {
            warn!(target: "cfgserver::raft", node = id, theirs_ms = theirs.ms(), own_ms = self.round_trip.ms(),
                "nodes are set to different round trips: start all with the same --round-trip-ms");
        }
        self.contacts.remember(id, acknowledged)
    }

    /// How long the leader's lease lasts after a request that a majority answered was sent. The voter with the shortest
    /// `--round-trip-ms` is the first that would elect another leader.
    pub(super) fn lease(&self) -> Duration {
        let own = self.round_trip;
        if own == RoundTrip::default() {
            return lease(own);
        }
        let receiver = self.raft.metrics();
        let metrics = receiver.borrow_watched();
        let others = metrics.membership_config.voter_ids().filter(|id| *id != self.me);
        let shortest = others.map(|id| self.contacts.round_trip(id).unwrap_or_default()).min();
        lease(shortest.map_or(own, |shortest| shortest.min(own)))
    }

    /// Ends this node if a peer remembers more of its log or votes than it has now.
    pub(super) fn compare_with(&self, peer: NodeId, remembered: Acknowledged) {
        let (term, end) = (
            self.durable.term.load(Ordering::SeqCst),
            self.durable.end.load(Ordering::SeqCst),
        );
        let forgot = remembered.term > term || remembered.index > end;
        if forgot && !defects::is_on(Mutation::OlderCopyServes) {
            self.fail(Failure::Refused(format!(
                "this data directory is an older copy: node {peer} knows that this node had log entry {} and had voted in \
                 term {}, and here are entry {end} and term {term}. Start it on its newest data, or replace it: \
                 CFG NODE REMOVE {me} on another node, then an empty data directory, a new node id, and --join",
                remembered.index,
                remembered.term,
                me = self.me
            )));
        }
    }

    /// The highest level that every member understands; `None` until each has reported its level.
    pub(super) fn common_level(&self, metrics: &Metrics) -> Option<u32> {
        let members = metrics.membership_config.nodes().map(|(id, _)| *id);
        let levels = members.map(|id| {
            if id == self.me {
                Some(LEVEL)
            } else {
                self.contacts.level(id)
            }
        });
        levels.min().flatten()
    }
}

/// The last committed entry that a follower has acknowledged to this leader.
fn confirmed_to(metrics: &Metrics, id: NodeId) -> u64 {
    let committed = metrics.cluster_committed.map_or(0, |id| id.index);
    matched(metrics, id).unwrap_or(0).min(committed)
}
