//! Adapters that wire the services together by implementing one service's traits with another.

use std::sync::Arc;

use bytes::BytesMut;
use cfgserver_failover::detection::{VoteAck, VoteReport};
use cfgserver_io::net::Stream;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::watch;
use cfgserver_leader::messages::{Requester, Write, WriteError, WriteReply};
use cfgserver_model::resp::Request;
use cfgserver_model::{Event, NodeId, Term};
use cfgserver_raft::consensus::{Applied, ApplySink, Handle};
use cfgserver_raft::peers::Acceptor;
use cfgserver_state::{State, differences};
use futures_util::future::BoxFuture;

use crate::events::Hub;
use crate::probe::{Announce, Votes};
use crate::server::{Peers, Writes};

/// Publishes applied states and events through the event hub, and forwards them to an optional
/// observer.
pub(super) struct ToHub {
    hub: Arc<Hub>,
    witness: Option<Arc<dyn ApplySink>>,
}

impl ToHub {
    pub(super) fn new(hub: Arc<Hub>, witness: Option<Arc<dyn ApplySink>>) -> Self {
        Self { hub, witness }
    }
}

impl ApplySink for ToHub {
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
        let events = differences(&before, &after);
        self.hub.publish(after, events);
    }

    fn entry(&self, entry: Applied<'_>) {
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

impl Announce for ToHub {
    fn announce(&self, event: Event) {
        self.hub.publish_local(event);
    }
}

/// Sends the votes of the probe to the current leader.
pub(super) struct ToLeader {
    handle: Handle,
    leader: watch::Receiver<Option<(NodeId, Term)>>,
}

impl ToLeader {
    pub(super) fn start(handle: Handle, tasks: &Tasks) -> Self {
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

impl Votes for ToLeader {
    fn report(&self, report: VoteReport) -> BoxFuture<'_, Result<VoteAck, WriteError>> {
        Box::pin(self.handle.report_votes(report))
    }

    fn leadership(&self) -> watch::Receiver<Option<(NodeId, Term)>> {
        self.leader.clone()
    }
}

impl Writes for Handle {
    fn write(&self, write: Write, requester: Requester) -> BoxFuture<'static, Result<WriteReply, WriteError>> {
        let handle = self.clone();
        Box::pin(async move { handle.write_for(write, requester).await })
    }
}

impl Peers for Acceptor {
    fn is_peer_request(&self, name: &[u8]) -> bool {
        Self::is_peer_request(name)
    }

    fn serve(&self, stream: Stream, buffered: BytesMut, first: Request) -> BoxFuture<'static, ()> {
        let acceptor = self.clone();
        Box::pin(async move { Self::serve(&acceptor, stream, buffered, first).await })
    }
}
