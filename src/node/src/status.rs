//! Publishes this node's status on the board, and events when peers go down or come back.

mod missed_switches;
pub(crate) mod opinions;
mod partition_pauses;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cfgserver_io::clock::Clock;
use cfgserver_io::lock;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::tls::Tls;
use cfgserver_model::{DurationMs, Event, EventKind, Group, InstanceRef, NodeId};
use cfgserver_protocol::{NodeStatus, PeerStatus};
use cfgserver_raft::consensus::RaftHandle;
use cfgserver_state::State;
use missed_switches::MissedSwitches;
pub(crate) use partition_pauses::PartitionPauses;
use tracing::{info, warn};

use super::config::ReadPolicy;
use crate::board::Board;
use crate::events::EventHub;
use crate::probe::Probe;

/// Interval between updates while the state changes, or the node is starting or cut off.
const BUSY_INTERVAL_MS: DurationMs = 50;
/// Interval between updates otherwise. A new leader or state, and the loss of contact, update the
/// status at once.
const IDLE_INTERVAL_MS: DurationMs = 500;

/// The task that refreshes the node status on the board.
pub(super) struct StatusUpdater {
    pub(super) board: Arc<Board>,
    pub(super) handle: RaftHandle,
    pub(super) hub: Arc<EventHub>,
    pub(super) probe: Probe,
    pub(super) pauses: PartitionPauses,
    /// The fields that do not change while the node runs.
    pub(super) base: NodeStatus,
    pub(super) policy: ReadPolicy,
    /// Whether the node is not ready until the cluster has had a user.
    pub(super) needs_password: bool,
    /// Whether the node is not ready until a new cluster has maintenance enabled.
    pub(super) needs_maintenance: bool,
    pub(super) tls: Tls,
    pub(super) clock: Clock,
    pub(super) tasks: Tasks,
}

impl StatusUpdater {
    pub(super) async fn run(mut self) {
        let stopping = self.tasks.stopping();
        let mut leadership = self.handle.leadership();
        let mut revisions = self.board.watch_revision();
        let (mut revision, mut due) = (None, self.clock.now());
        let mut missed = MissedSwitches::default();
        loop {
            let has_new_state = revision.replace(*revisions.borrow_and_update()) != revision;
            let before = self.board.status();
            let contact_left_ms = self.handle.contact_left_ms();
            let cut_off = contact_left_ms == 0;
            let refuses = cut_off && self.policy == ReadPolicy::Contact;
            // A starting node has had no contact yet, so count the time without contact only once it is ready.
            let since = before.out_of_contact.filter(|_| before.ready);
            if cut_off {
                missed.look(&self.board.state(), self.board.as_ref(), self.clock.now());
            } else {
                missed.note_contact(&self.board.state(), self.board.as_ref(), self.clock.now());
            }
            let paused_primaries = self.pauses.look(!cut_off);
            let has_other_addresses =
                missed.found != before.missed_switches || paused_primaries != before.paused_primaries;
            let complaints = *lock(&self.board.complaints);
            self.handle.set_problems(complaints);
            let raft = self.handle.status(&self.base);
            let state = self.board.state();
            let lacks_password = self.needs_password && !crate::first_setup::has_had_users(&state);
            self.needs_maintenance &= !raft.ready || crate::first_setup::awaits_maintenance(&state);
            drop(state);
            let awaited_logins = lock(&self.board.awaited_logins).clone();
            let status = NodeStatus {
                awaited_logins,
                has_sentinel_port: self.board.has_sentinel_port.load(Ordering::Relaxed),
                ready: raft.ready && !lacks_password && !self.needs_maintenance,
                stalled_since: self.probe.stalled_since(),
                probe_latency: self.probe.latency(),
                certificates: self.tls.expiry(),
                cut_off,
                missed_switches: missed.found.clone(),
                paused_primaries,
                has_released: self.pauses.is_released,
                out_of_contact: refuses.then(|| since.unwrap_or_else(|| self.clock.now())),
                ..raft
            };
            let now = self.clock.now();
            // A late wake-up means that the process stalled: update again soon, as the probe may not have noticed yet.
            let is_late = now.since(due) > BUSY_INTERVAL_MS;
            let is_busy = has_new_state
                || is_late
                || cut_off
                || !status.ready
                || !status.knows_peers()
                || !status.paused_primaries.is_empty();
            due = match is_busy {
                true => now.plus(BUSY_INTERVAL_MS),
                false => now.next_multiple_of(IDLE_INTERVAL_MS).min(now.plus(contact_left_ms)),
            };
            self.board.set_status(status);
            // Publish after updating the board, so that subscribers see the new status.
            self.publish_peer_changes(&before.peers);
            if has_other_addresses {
                self.board.lists.invalidate();
                self.hub.wake_all();
            }
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                () = self.clock.sleep_until(due) => {}
                _ = revisions.changed(), if !is_busy => {}
                changed = leadership.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Logs and publishes which other nodes went down or came back since `before`. There is one `+sdown` or `-sdown`
    /// per group, because Sentinel lists the other Sentinels in each group.
    fn publish_peer_changes(&self, before: &[PeerStatus]) {
        for peer in &self.board.status().peers {
            let known = before.iter().find(|known| known.id == peer.id);
            let was_down = known.is_some_and(|known| known.down);
            // Do not report a peer that was never reached as down: it may not have been started yet.
            let had_contact = peer.contact_ms.is_some();
            let had_contact_before = known.is_some_and(|known| known.contact_ms.is_some());
            match (was_down, peer.down) {
                (false, true) if had_contact => {
                    warn!(target: "cfgserver::app", node = peer.id, silent_ms = peer.contact_ms, "node is down");
                    self.publish(peer.id, EventKind::Down);
                }
                (true, false) => {
                    info!(target: "cfgserver::app", node = peer.id, "node is up");
                    if had_contact_before {
                        self.publish(peer.id, EventKind::NotDown);
                    }
                }
                _ => {}
            }
        }
    }

    fn publish(&self, id: NodeId, kind: fn(InstanceRef) -> EventKind) {
        let state = self.board.state();
        for event in node_events(&state, id, kind) {
            self.hub.publish_local(event);
        }
    }
}

/// The events about another node, one for each group.
fn node_events(state: &State, id: NodeId, kind: fn(InstanceRef) -> EventKind) -> Vec<Event> {
    let Some(node) = state.nodes().get(&id) else {
        return Vec::new();
    };
    let (host, port) = state.header().shared.announced_address(id, node);
    let event = |group: &Arc<Group>| Event {
        revision: None,
        group: Some(group.id),
        kind: kind(InstanceRef::Node {
            group: group.name.clone(),
            my_id: node.my_id.clone(),
            host: host.as_str().into(),
            port: port.as_str().into(),
            primary: group.primary,
        }),
    };
    state.groups_by_name().map(event).collect()
}
