//! Adapters that wire the services together by implementing one service's traits with another.

use std::sync::Arc;

use bytes::BytesMut;
use cfgserver_io::net::Stream;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::watch;
use cfgserver_model::resp::Request;
use cfgserver_model::{Event, Isolation, NodeId, Term};
use cfgserver_protocol::{Requester, VoteAck, VoteReport, Write, WriteError, WriteReply};
use cfgserver_raft::consensus::{AppliedEntry, ApplySink, RaftHandle};
use cfgserver_raft::peers::Acceptor;
use cfgserver_state::{State, catch_up_events};
use futures_util::future::BoxFuture;

use crate::events::EventHub;
use crate::probe::{LocalEventSink, VoteTransport};
use crate::server::{PeerConnectionHandler, WriteExecutor};

/// Publishes applied states and events through the event hub, and forwards them to an optional
/// observer.
pub(super) struct HubPublisher {
    hub: Arc<EventHub>,
    witness: Option<Arc<dyn ApplySink>>,
}

impl HubPublisher {
    pub(super) fn new(hub: Arc<EventHub>, witness: Option<Arc<dyn ApplySink>>) -> Self {
        Self { hub, witness }
    }
}

impl ApplySink for HubPublisher {
    fn applied(&self, state: Arc<State>, events: Vec<Event>) {
        if let Some(witness) = &self.witness {
            witness.applied(state.clone(), events.clone());
        }
        self.hub.publish(state, events);
    }

    fn replaced(&self, before: Arc<State>, after: Arc<State>) {
        if let Some(witness) = &self.witness {
            witness.replaced(before.clone(), after.clone());
        }
        let events = catch_up_events(&before, &after);
        self.hub.publish(after, events);
    }

    fn entry(&self, entry: AppliedEntry<'_>) {
        if let Some(witness) = &self.witness {
            witness.entry(entry);
        }
    }

    fn snapshot(&self, index: u64, state: &State) {
        if let Some(witness) = &self.witness {
            witness.snapshot(index, state);
        }
    }
}

impl LocalEventSink for HubPublisher {
    fn announce(&self, event: Event) {
        self.hub.publish_local(event);
    }
}

/// Sends the votes of the probe to the current leader.
pub(super) struct RaftVoteTransport {
    handle: RaftHandle,
    leader: watch::Receiver<Option<(NodeId, Term)>>,
}

impl RaftVoteTransport {
    pub(super) fn start(handle: RaftHandle, tasks: &Tasks) -> Self {
        let mut leadership = handle.leadership();
        let (changes, leader) = watch::channel(None);
        let stopping = tasks.stopping();
        tasks.spawn("leader-watch", async move {
            loop {
                let current = *leadership.borrow_and_update();
                let leader = current.leader.map(|leader| (leader, current.term));
                changes.send_if_modified(|known| std::mem::replace(known, leader) != leader);
                tokio::select! {
                    biased;
                    () = stopping.cancelled() => return,
                    changed = leadership.changed() => if changed.is_err() { return },
                }
            }
        });
        Self { handle, leader }
    }
}

impl VoteTransport for RaftVoteTransport {
    fn report(&self, report: VoteReport) -> BoxFuture<'_, Result<VoteAck, WriteError>> {
        Box::pin(self.handle.report_votes(report))
    }

    fn leadership(&self) -> watch::Receiver<Option<(NodeId, Term)>> {
        self.leader.clone()
    }

    fn last_isolation(&self) -> Option<Isolation> {
        self.handle.last_isolation()
    }
}

impl WriteExecutor for RaftHandle {
    fn write(&self, write: Write, requester: Requester) -> BoxFuture<'static, Result<WriteReply, WriteError>> {
        let handle = self.clone();
        Box::pin(async move { handle.write_for(write, requester).await })
    }
}

impl PeerConnectionHandler for Acceptor {
    fn is_peer_request(&self, name: &[u8]) -> bool {
        Self::is_peer_request(name)
    }

    fn serve(&self, stream: Stream, buffered: BytesMut, first: Request) -> BoxFuture<'static, ()> {
        let acceptor = self.clone();
        Box::pin(async move { Self::serve(&acceptor, stream, buffered, first).await })
    }
}
