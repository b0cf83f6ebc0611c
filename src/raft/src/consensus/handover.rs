//! Leadership transfer, executed on the leader.
//!
//! A leader that hands over first stops sending orders and waits for those in flight, so that none can arrive after
//! its successor's. The caller may vanish at any await, so that pause belongs to a guard.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use cfgserver_model::{NodeId, Term};
use cfgserver_protocol::WriteError;
use openraft::ServerState;
use tracing::warn;

use super::membership::{answered, matched, refused};
use super::shared::ConsensusCore;
use super::types::Metrics;
use crate::peers::Call;

const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(2);
const REACH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const ORDERS_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a successor to answer over a new connection, which takes four round trips. With
/// less, a leader could neither hand over nor be removed on high-latency links.
const SUCCESSOR_PING_TIMEOUT: Duration = Duration::from_secs(2);
/// A voter that responded within this time is preferred as a successor.
const RECENT_ACK: Duration = Duration::from_secs(1);

/// The leadership transfers that keep this node from sending orders.
#[derive(Default)]
pub(super) struct Handovers {
    /// Number of transfers that are waiting for orders in flight.
    preparing: AtomicUsize,
    /// The last term in which Raft was told to transfer. That cannot be taken back: if no successor takes over, Raft
    /// starts an election.
    begun_in: AtomicU64,
}

/// Keeps the leader from sending orders until it is dropped.
struct OrderPause<'a>(&'a Handovers);

impl Handovers {
    /// Whether the leader of `term` must send no orders.
    pub(super) fn block_orders(&self, term: Term) -> bool {
        // Read `preparing` first: a transfer sets `begun_in` before it drops its pause, so one check always sees it.
        self.preparing.load(Ordering::SeqCst) > 0 || self.begun_in.load(Ordering::SeqCst) == term
    }

    fn pause_orders(&self) -> OrderPause<'_> {
        self.preparing.fetch_add(1, Ordering::SeqCst);
        OrderPause(self)
    }
}

impl OrderPause<'_> {
    fn extend_to_end_of(self, term: Term) {
        self.0.begun_in.fetch_max(term, Ordering::SeqCst);
    }
}

impl Drop for OrderPause<'_> {
    fn drop(&mut self) {
        self.0.preparing.fetch_sub(1, Ordering::SeqCst);
    }
}

impl ConsensusCore {
    /// Transfers leadership to `to`, or to the most up-to-date live voter.
    pub(super) async fn hand_over(&self, to: Option<NodeId>) -> Result<(), WriteError> {
        let metrics = self.metrics();
        if metrics.state != ServerState::Leader {
            return Err(WriteError::NoLeader);
        }
        if to == Some(self.me) {
            return Ok(());
        }
        let successors = match to {
            Some(to) if metrics.membership_config.voter_ids().any(|id| id == to) => vec![to],
            Some(to) => return Err(refused(format!("node {to} is not a voter"))),
            None => successors(self.me, &metrics),
        };
        let to = self.first_alive(&successors, &metrics).await?;
        self.await_caught_up(to, TAKE_OVER_TIMEOUT).await?;
        let pause = self.handovers.pause_orders();
        self.await_orders().await?;
        // If the term has changed, the pause would cover the old term, and orders could be sent during the transfer.
        if self.metrics().current_term != metrics.current_term {
            return Err(WriteError::NoLeader);
        }
        let triggered = self.raft.trigger().transfer_leader(to).await;
        triggered.map_err(|_| WriteError::Unknown)?;
        pause.extend_to_end_of(metrics.current_term);
        let gone = |metrics: &Metrics| metrics.current_leader.is_some_and(|leader| leader != self.me);
        if self.await_metrics(self.round_trip.scale(TAKE_OVER_TIMEOUT), gone).await {
            return Ok(());
        }
        warn!(target: "cfgserver::raft", to, "leadership transfer timed out");
        Err(refused(format!("node {to} did not take over in time")))
    }

    /// Transfers leadership whenever a majority cannot connect to this leader, for example because it was restarted at
    /// another address. Raft does not mind, because a leader opens its own connections. But neither votes nor
    /// forwarded writes would arrive, not even the one that records the new address.
    pub(super) async fn hand_over_when_unreachable(&self) {
        loop {
            self.clock.sleep_until_tick(REACH_CHECK_INTERVAL).await;
            if !self.leadership.borrow().is_leader {
                continue;
            }
            let (membership, now) = (self.metrics().membership_config, self.clock.now());
            let locked_out = membership.voter_ids().filter(|id| self.contacts.cannot_call(*id, now));
            if locked_out.count() * 2 <= membership.voter_ids().count() {
                continue;
            }
            warn!(target: "cfgserver::raft", "transferring leadership: most nodes cannot connect to this one");
            if let Err(error) = self.hand_over(None).await {
                warn!(target: "cfgserver::raft", %error, "leadership transfer failed");
            }
        }
    }

    /// Returns the first of these voters that answers a ping now. Transferring to a dead node
    /// leaves the cluster leaderless until the next election, and a recent acknowledgement does not
    /// prove that a node is alive.
    async fn first_alive(&self, voters: &[NodeId], metrics: &Metrics) -> Result<NodeId, WriteError> {
        let mut refusal = refused("no other voter can take over");
        for id in voters {
            let Some(node) = metrics.membership_config.get_node(id) else {
                continue;
            };
            // Use a new connection: an open one may belong to a process that has since exited.
            let contact = self.links.one_off(Some(*id), &node.address);
            match contact.call(Call::Ping, Vec::new(), SUCCESSOR_PING_TIMEOUT).await {
                Ok(_) => return Ok(*id),
                Err(error) => refusal = refused(format!("node {id} at {} cannot take over: {error}", node.address)),
            }
        }
        Err(refusal)
    }

    /// Waits until no order is in flight.
    async fn await_orders(&self) -> Result<(), WriteError> {
        let leader_api = self.leader_api.get();
        let are_done = |_: &Metrics| leader_api.is_none_or(|leader_api| leader_api.orders_under_way() == 0);
        if self.await_metrics(ORDERS_TIMEOUT, are_done).await {
            return Ok(());
        }
        Err(refused("commands to instances are still in flight"))
    }
}

/// Returns the other voters, best successor first: responsive ones, then those with the longest
/// log.
pub(super) fn successors(me: NodeId, metrics: &Metrics) -> Vec<NodeId> {
    let mut voters: Vec<_> = metrics.membership_config.voter_ids().filter(|id| *id != me).collect();
    let rank = |id| (answered(metrics, id, RECENT_ACK), matched(metrics, id), id);
    voters.sort_by_key(|id| std::cmp::Reverse(rank(*id)));
    voters
}
