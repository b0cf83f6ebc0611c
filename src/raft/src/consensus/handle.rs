//! The interface of Raft to the other services of the node.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::{lock, watch};
use cfgserver_model::partition::Presence;
use cfgserver_model::{DurationMs, Instant, NodeId, NodeOptions, NodeWarnings, RequestedBy};
use cfgserver_model::{Isolation, MajorityContact};
use cfgserver_protocol::{
    NodeStatus, PeerStatus, RaftRole, Requester, VoteAck, VoteReport, Write, WriteError, WriteReply,
};
use cfgserver_state::logins::LoginRecord;
use cfgserver_state::{Command, State};
use openraft::ServerState;

use super::identity::NodeIdentity;
use super::leader_api::{LeaderApi, Leadership, NodeFailure};
use super::membership::{matched, since_answer};
use super::shared::{ConsensusCore, led_majority_ms};
use super::types::Metrics;
use crate::storage::DiskSpace;

/// A peer that has not been heard from for this long, three missed pings, is shown as down.
pub(super) const PEER_DOWN_MS: DurationMs = MajorityContact::PEER_DOWN_MS;
/// Timeout for tasks to finish at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Handle to the local Raft node, for writes, leadership and status. Cheap to clone.
#[derive(Clone)]
pub struct RaftHandle {
    pub(super) core: Arc<ConsensusCore>,
}

impl RaftHandle {
    /// Proposes a command on the leader. Resolves when it is applied on this node.
    pub async fn propose(&self, command: Command) -> Result<WriteReply, WriteError> {
        self.propose_by(command, None).await
    }

    /// Proposes a command on the leader, and records `by` as its author.
    pub async fn propose_by(&self, command: Command, by: RequestedBy) -> Result<WriteReply, WriteError> {
        self.core.propose(command, by).await.map(|done| done.reply)
    }

    /// Executes a write, locally on the leader or forwarded to it in one hop. Resolves when the
    /// write is applied on this node. Only a write that was never sent is retried, until the write
    /// timeout.
    pub async fn write(&self, write: Write) -> Result<WriteReply, WriteError> {
        self.core.write_in_sequence(write, Requester::default()).await
    }

    /// Executes a write like `write`, on behalf of a client.
    pub async fn write_for(&self, write: Write, requester: Requester) -> Result<WriteReply, WriteError> {
        self.core.write_in_sequence(write, requester).await
    }

    /// Subscribes to the current leadership and its changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.core.leadership.subscribe()
    }

    /// Returns the duration of the leader lease: how long a majority's acknowledgement stays valid.
    pub fn lease(&self) -> Duration {
        self.core.lease()
    }

    /// Whether this node is the leader and a majority acknowledged it so recently that no other
    /// node can be.
    pub fn holds_lease(&self) -> bool {
        self.core.holds_lease()
    }

    /// How much longer this node counts as in contact with a majority if it hears nothing more.
    /// While it does, its applied state is barely staler than the lease.
    pub fn contact_left_ms(&self) -> DurationMs {
        self.core.contact_left_ms()
    }

    /// Returns the present or last period in which this node reached no majority.
    pub fn last_isolation(&self) -> Option<Isolation> {
        lock(&self.core.contacts.voters).last_isolation(self.core.clock.now())
    }

    /// Returns what was last heard from these nodes, apart from this one.
    pub fn presences(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<Presence> {
        nodes.filter(|id| *id != self.core.me).map(|id| self.core.links.presence(id)).collect()
    }

    /// Sends this node's verdicts to the leader, which may be this node.
    pub async fn report_votes(&self, report: VoteReport) -> Result<VoteAck, WriteError> {
        self.core.report_votes(report).await
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter. Only on the leader.
    pub async fn hand_over(&self, to: Option<NodeId>) -> Result<(), WriteError> {
        self.core.hand_over(to).await
    }

    /// Registers the handler for leader-only requests. Only the first call has an effect.
    pub fn set_leader_api(&self, leader_api: Arc<dyn LeaderApi>) {
        _ = self.core.leader_api.set(leader_api);
    }

    /// Returns the latest applied state.
    pub fn state(&self) -> Arc<State> {
        self.core.feed.state()
    }

    /// Returns the identity of this node, its cluster and its data directory.
    pub async fn identity(&self) -> NodeIdentity {
        self.core.identity.lock().await.clone()
    }

    /// Resolves with the reason when the process must exit.
    pub async fn failed(&self) -> NodeFailure {
        let mut failure = self.core.failure.subscribe();
        match failure.wait_for(Option::is_some).await.map(|failure| failure.clone()) {
            Ok(Some(failure)) => failure,
            // The channel cannot close: the sender is in the core, which this handle keeps alive.
            _ => std::future::pending().await,
        }
    }

    /// Sets the problems that this node reports about itself, in its status and to its peers.
    pub fn set_problems(&self, complaints: NodeWarnings) {
        *lock(&self.core.complaints) = complaints;
    }

    /// Sets the options that this node reports to its peers. They cannot change while it runs.
    pub fn set_options(&self, options: NodeOptions) {
        _ = self.core.options.set(options);
    }

    /// Adds to the record that this node exchanges with its peers, and returns all of it.
    pub fn share_logins(&self, own: &LoginRecord) -> LoginRecord {
        let mut shared = lock(&self.core.logins);
        let shared = shared.get_or_insert_default();
        shared.merge(own);
        shared.clone()
    }

    /// Whether every node is reachable and has the same record as this one, so that none knows of a further client.
    pub fn all_know_logins(&self) -> bool {
        let metrics = self.core.metrics();
        let own = self.core.logins_digest();
        let agrees = |id: NodeId| self.core.contacts.acknowledged(id).is_some_and(|report| report.logins == own);
        let all_agree = metrics.membership_config.nodes().all(|(id, _)| *id == self.core.me || agrees(*id));
        all_agree && self.core.hears_all(&metrics, self.core.clock.now())
    }

    /// Returns `base` with the Raft, peer and disk fields filled in.
    pub fn status(&self, base: &NodeStatus) -> NodeStatus {
        let metrics = self.core.metrics();
        // Read `ready` before `protected`, so that a ready node always reports its cluster's protection.
        let ready = self.core.feed.ready();
        let complaints = *lock(&self.core.complaints);
        NodeStatus {
            role: role(&metrics),
            leader: self.heard_leader(&metrics),
            term: metrics.current_term,
            last_applied: metrics.last_applied.map_or(0, |id| id.index),
            last_log: metrics.last_log_index.unwrap_or(0),
            contact_ms: self.contact_ms(&metrics),
            peers: self.peers(&metrics),
            ready,
            protected: self.core.is_protected(),
            lacks_lease: metrics.state == ServerState::Leader && !self.core.holds_lease(),
            disk_free: self.core.store.free_bytes(),
            lacks_room: self.core.store.room() != DiskSpace::Enough,
            complaints,
            node_options: self.core.node_options(),
            ..base.clone()
        }
    }

    /// Returns the leader, provided its messages still arrive and a majority answers it. Raft
    /// itself remembers a dead leader until the next is elected, and a leader that lost its
    /// majority still considers itself the leader.
    fn heard_leader(&self, metrics: &Metrics) -> Option<NodeId> {
        let leader = metrics.current_leader?;
        // A restarted node remembers its last leader, whose silence counts from the start.
        let since_start = || Some(self.core.clock.now().since(self.core.contacts.peer(leader)?.known_since));
        let leader_ms = self.contact_ms(metrics).or_else(since_start).unwrap_or(0);
        let majority_ms = self.core.majority_ms().unwrap_or(0);
        let is_heard = leader_ms.max(majority_ms) <= PEER_DOWN_MS;
        is_heard.then_some(leader)
    }

    fn contact_ms(&self, metrics: &Metrics) -> Option<DurationMs> {
        if metrics.state == ServerState::Leader {
            return led_majority_ms(metrics);
        }
        let heard = self.core.contacts.leader()?;
        Some(self.core.clock.now().since(heard))
    }

    fn peers(&self, metrics: &Metrics) -> Vec<PeerStatus> {
        let others = metrics.membership_config.nodes().map(|(id, _)| *id);
        others.filter(|id| *id != self.core.me).map(|id| self.peer(id, metrics)).collect()
    }

    fn peer(&self, id: NodeId, metrics: &Metrics) -> PeerStatus {
        let acked_ms = since_answer(metrics, id).map(|since| since.as_millis() as DurationMs);
        let contact = self.core.contacts.peer(id);
        let ms_since = |then: Instant| self.core.clock.now().since(then);
        let heard_ms = contact.and_then(|contact| contact.last_heard).map(ms_since);
        let contact_ms = [acked_ms, heard_ms].into_iter().flatten().min();
        // Without any contact yet, count from when the peer became known, so that a starting node reports none down.
        let silent_ms = contact_ms.or(contact.map(|contact| ms_since(contact.known_since)));
        PeerStatus {
            id,
            matched: matched(metrics, id),
            contact_ms,
            is_remote: contact.is_some_and(|contact| contact.is_remote),
            down: silent_ms.is_some_and(|ms| ms > PEER_DOWN_MS),
            cannot_call: self.core.contacts.cannot_call(id, self.core.clock.now()),
            release: self.core.contacts.release(id),
            lacks_room: self.core.contacts.is_low_on_disk(id),
            complaints: self.core.contacts.complaints(id),
            protected: self.core.contacts.acknowledged(id).and_then(|report| report.protected),
        }
    }

    /// Stops Raft on this node immediately. A leader should transfer leadership first.
    pub async fn shut_down(&self) {
        // Cancel first, so that the monitors do not treat Raft's shutdown as a failure.
        self.core.tasks.stopping().cancel();
        _ = self.core.raft.shutdown().await;
        self.core.tasks.shut_down(SHUTDOWN_TIMEOUT).await;
    }
}

fn role(metrics: &Metrics) -> RaftRole {
    match metrics.state {
        ServerState::Leader => RaftRole::Leader,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Learner => RaftRole::Learner,
        ServerState::Follower | ServerState::Shutdown => RaftRole::Follower,
    }
}
