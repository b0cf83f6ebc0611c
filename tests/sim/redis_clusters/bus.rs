//! The cluster bus: heartbeats with gossip, which may be late, and what a node concludes from them.

use std::sync::Arc;

use cfgserver_model::Address;

use super::server::{Id, Index, Peer};
use super::world::{Event, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Ping,
    /// The reply to a node that is unknown, or looks for another one here.
    Pong,
    Meet,
    /// The reply to [`Kind::Meet`].
    Welcome,
    Fail(Id),
    /// The receiver claims a shard that has a newer owner.
    Update {
        owner: Id,
        epoch: u64,
        shard: usize,
    },
    /// A replica asks its primary to hold writes.
    Pause,
    /// The primary holds writes, and has so many.
    Paused(usize),
    VoteRequest {
        is_manual: bool,
    },
    Vote,
}

/// What each message says of its sender.
#[derive(Debug)]
pub(super) struct Header {
    pub(super) id: Id,
    pub(super) address: Address,
    pub(super) primary: Option<Id>,
    pub(super) current_epoch: u64,
    /// The epoch and the slots of its shard's primary.
    pub(super) epoch: u64,
    pub(super) shard: Option<usize>,
    /// Those of the slots that move which a primary claims.
    pub(super) slots: Vec<u16>,
    /// The nodes that it knows, and whether it takes them for failing.
    gossip: Vec<(Id, Address, bool)>,
}

#[derive(Debug)]
pub(super) struct Message {
    kind: Kind,
    from: Arc<Header>,
    to: Index,
    /// The node that the sender expects there.
    meant: Option<Id>,
    /// The process that the connection leads to.
    run_id: u64,
}

impl World {
    fn header(&self, at: Index) -> Arc<Header> {
        let server = &self.servers[at];
        let peers = server.peers.iter();
        let gossip = peers.filter_map(|(id, peer)| Some((*id, peer.address?, peer.is_failing())));
        Arc::new(Header {
            id: server.id,
            address: server.address,
            primary: server.primary,
            current_epoch: server.current_epoch,
            epoch: server.shard_epoch(),
            shard: server.shard_of(server.primary.unwrap_or(server.id)),
            slots: server.slots.shard_of.keys().copied().filter(|slot| server.claims_slot(*slot)).collect(),
            gossip: gossip.collect(),
        })
    }

    /// Messages between two nodes keep their order.
    fn post(&mut self, at: Index, from: Arc<Header>, (address, meant): (Address, Option<Id>), kind: Kind) {
        let Some(to) = self.server_at(address).filter(|to| self.servers[*to].runs()) else {
            return;
        };
        let is_late = self.chance.permille(self.setup.late_permille);
        let ms = self.chance.within(1, if is_late { 250 } else { 4 });
        let last = self.arrivals.entry((at, to)).or_default();
        *last = (self.now + ms).max(*last);
        let (arrival, run_id) = (*last, self.servers[to].run_id);
        let message = Message { kind, from, to, meant, run_id };
        self.push(arrival, Event::Message(message));
    }

    pub(super) fn send(&mut self, at: Index, address: Address, kind: Kind) {
        self.post(at, self.header(at), (address, None), kind);
    }

    pub(super) fn broadcast(&mut self, at: Index, kind: Kind) {
        let header = self.header(at);
        for (id, address, _) in &header.gossip {
            self.post(at, header.clone(), (*address, Some(*id)), kind);
        }
    }

    /// Sends heartbeats, and suspects the nodes that have sent none.
    pub(super) fn gossip(&mut self, at: Index) {
        let (now, timeout_ms) = (self.now, self.setup.node_timeout_ms);
        if now < self.servers[at].ping_at {
            return;
        }
        self.servers[at].ping_at = now + self.chance.within(timeout_ms / 3, timeout_ms / 2);
        let server = &mut self.servers[at];
        for peer in server.peers.values_mut().filter(|peer| peer.address.is_some()) {
            peer.is_suspected |= now > peer.heard_at + timeout_ms;
        }
        // A replica of a replica turns to the primary of that.
        let above = server.primary.and_then(|primary| server.peers.get(&primary)?.primary);
        if let Some(above) = above.filter(|above| server.peers.contains_key(above)) {
            server.follow(above);
        }
        self.broadcast(at, Kind::Ping);
    }

    pub(super) fn receive(&mut self, message: &Message) {
        let (at, kind, from, now) = (message.to, message.kind, &*message.from, self.now);
        let server = &mut self.servers[at];
        if !server.runs() || server.run_id != message.run_id || server.id == from.id {
            return;
        }
        if matches!(kind, Kind::Pong | Kind::Welcome) {
            let replaced = server.peers.iter_mut().filter(|(id, _)| **id != from.id);
            for (_, peer) in replaced.filter(|(_, peer)| peer.address == Some(from.address)) {
                peer.address = None;
            }
        }
        let is_known = server.peers.contains_key(&from.id);
        let is_stray = !is_known || message.meant.is_some_and(|id| id != server.id);
        if kind == Kind::Welcome {
            server.handshake_until = 0;
        }
        if !is_known && matches!(kind, Kind::Meet | Kind::Welcome) {
            // Its role and its slots come with its next heartbeat.
            server.peers.insert(from.id, Peer::new(from.address, now));
        }
        match kind {
            Kind::Meet => self.send(at, from.address, Kind::Welcome),
            Kind::Ping if is_stray => self.send(at, from.address, Kind::Pong),
            _ => {}
        }
        if !is_known {
            return;
        }
        let server = &mut self.servers[at];
        server.current_epoch = server.current_epoch.max(from.current_epoch);
        match kind {
            Kind::Ping | Kind::Pong | Kind::Meet | Kind::Welcome => self.take_heartbeat(at, from),
            Kind::Fail(id) => {
                if let Some(peer) = server.peers.get_mut(&id) {
                    peer.failed_at.get_or_insert(now);
                }
            }
            Kind::Update { owner, epoch, shard } => {
                if let Some(peer) = server.peers.get_mut(&owner).filter(|peer| peer.epoch < epoch) {
                    (peer.epoch, peer.primary) = (epoch, None);
                    self.take_claim(at, owner, shard);
                }
            }
            Kind::Pause => self.pause(at, from),
            Kind::Paused(writes) => {
                self.take_heartbeat(at, from);
                self.take_offset(at, from, writes);
            }
            Kind::VoteRequest { is_manual } => self.vote(at, from, is_manual),
            Kind::Vote => self.count_vote(at, from),
        }
    }

    fn take_heartbeat(&mut self, at: Index, from: &Header) {
        let (now, timeout_ms) = (self.now, self.setup.node_timeout_ms);
        let server = &mut self.servers[at];
        let has_slots = server.shard_of(from.id).is_some();
        let peer = server.peers.get_mut(&from.id).unwrap();
        let has_moved = peer.address.replace(from.address) != Some(from.address);
        (peer.heard_at, peer.is_suspected, peer.primary) = (now, false, from.primary);
        peer.epoch = peer.epoch.max(from.epoch);
        peer.failed_at = peer.failed_at.filter(|at| has_slots && now <= at + 2 * timeout_ms);
        if has_moved && server.primary == Some(from.id) {
            server.follow(from.id);
        }
        if from.primary.is_some() {
            server.release_slots(from.id);
        } else if server.primary.is_none() && server.epoch == from.epoch && server.id < from.id {
            server.current_epoch += 1;
            server.epoch = server.current_epoch;
        }
        if let Some(shard) = from.shard {
            if from.primary.is_none() {
                self.take_claim(at, from.id, shard);
                self.take_slot_claims(at, from, shard);
            }
            let server = &self.servers[at];
            let owner = server.owners[shard].map(|owner| (owner, server.epoch_of(owner)));
            if let Some((owner, epoch)) = owner.filter(|(owner, epoch)| *owner != from.id && *epoch > from.epoch) {
                self.send(at, from.address, Kind::Update { owner, epoch, shard });
            }
        }
        self.take_gossip(at, from);
    }

    /// The higher epoch wins. The loser and its replicas follow the winner.
    fn take_claim(&mut self, at: Index, claimant: Id, shard: usize) {
        let server = &mut self.servers[at];
        let before = server.owners[shard];
        if before.is_some_and(|owner| server.epoch_of(owner) >= server.epoch_of(claimant)) {
            return;
        }
        server.owners[shard] = Some(claimant);
        if before == Some(server.primary.unwrap_or(server.id)) {
            server.follow(claimant);
            self.end_manual_failover(at);
            self.tell_of(at, || format!("follows {claimant:x}"));
        }
    }

    fn take_gossip(&mut self, at: Index, from: &Header) {
        let (now, timeout_ms) = (self.now, self.setup.node_timeout_ms);
        let server = &mut self.servers[at];
        let (quorum, own_report) = (server.quorum(), usize::from(server.claim().is_some()));
        let (is_voter, mut failed) = (from.primary.is_none() && from.shard.is_some(), Vec::new());
        for (id, address, is_failing) in from.gossip.iter().filter(|(id, ..)| *id != server.id) {
            let Some(peer) = server.peers.get_mut(id) else {
                if server.banned.get(id).is_none_or(|until| *until < now) {
                    server.peers.insert(*id, Peer::new(*address, now));
                }
                continue;
            };
            if !is_failing {
                peer.reports.remove(&from.id);
                if peer.is_failing() {
                    // A replica that learns the new address of its primary in this way goes on asking the old one.
                    peer.address = Some(*address);
                }
                continue;
            }
            if is_voter {
                peer.reports.insert(from.id, now);
            }
            let reports = peer.reports.values().filter(|at| now <= **at + 2 * timeout_ms);
            if peer.is_suspected && peer.failed_at.is_none() && reports.count() + own_report >= quorum {
                peer.failed_at = Some(now);
                failed.push(*id);
            }
        }
        for id in failed {
            self.broadcast(at, Kind::Fail(id));
        }
    }
}
