//! The full simulator's world, as invariants look at it.

use std::sync::Arc;

use cfgserver_api::status::{Finding, FleetStatus, StatusInput};
use cfgserver_io::testing::network_faults;
use cfgserver_model::{Address, ClockReading, GroupId, Instant, LinkState, NodeId, Sighting, Term};
use cfgserver_state::{Entry, State};

use super::clients::Clients;
use super::ledger::Ledger;
use super::node::{self, Machine};
use crate::invariants::{Listener, NodeScene, ProxyScene, Received, Scene, leader};
use crate::redis::Fleet;

/// What a rule looks at, at one moment.
pub(super) struct Moment<'a> {
    pub(super) now: u64,
    pub(super) changed_at: u64,
    pub(super) fleet: &'a Fleet,
    pub(super) machines: &'a [Machine],
    pub(super) ledger: &'a Ledger,
    pub(super) clients: &'a Clients,
}

impl Moment<'_> {
    fn machine(&self, id: NodeId) -> &Machine {
        &self.machines[id as usize - 1]
    }

    fn goes(&self, from: NodeId, to: NodeId) -> bool {
        network_faults::is_open((node::address(from), node::address(to)))
    }
}

impl Scene for Moment<'_> {
    fn now(&self) -> u64 {
        self.now
    }

    fn fleet(&self) -> &Fleet {
        self.fleet
    }

    fn state(&self) -> Arc<State> {
        self.ledger.state()
    }

    fn entries(&self) -> Vec<Arc<Entry>> {
        self.ledger.entries()
    }

    fn led_term(&self) -> Option<Term> {
        let committed = self.ledger.last_term()?;
        let led = |id| self.node(id).leads == Some(committed);
        (1..=self.nodes()).any(led).then_some(committed)
    }

    fn nodes(&self) -> NodeId {
        self.machines.len() as NodeId
    }

    fn node(&self, id: NodeId) -> NodeScene {
        let machine = self.machine(id);
        let process = machine.running();
        let leadership = process.as_ref().map(|process| *process.handle.leadership().borrow());
        let state = process.as_ref().map(|process| process.board.state());
        let applied = process.as_ref().map(|process| process.applied());
        NodeScene {
            id,
            running: process.is_some(),
            member: self.ledger.state().nodes().contains_key(&id),
            is_lost: false,
            started_at: machine.started_at(),
            paused_ms: machine.paused_ms(self.now),
            just_paused_ms: machine.just_paused_ms(self.now),
            skewed: machine.is_skewed(),
            leads: leadership.filter(|now| now.is_leader && !machine.host.is_stopped()).map(|now| now.term),
            state: state.unwrap_or_default(),
            // Not known here: the rules that ask are as strict as they can be.
            applying: false,
            caught_up: applied.is_some() && applied >= self.ledger.last(),
        }
    }

    fn findings(&self) -> Vec<Finding> {
        let Some(process) = leader(self).and_then(|id| self.machine(id).running()) else {
            return Vec::new();
        };
        let state = process.board.state();
        let status = FleetStatus::new(&StatusInput {
            state: &state,
            sightings: &*process.board,
            node: &process.board.status(),
            now: Instant(self.now),
            times: ClockReading::both(state.header().now),
            shows_user_names: false,
        });
        [status.problems, status.notes].concat()
    }

    fn sighting(&self, node: NodeId, group: GroupId, address: Address) -> Option<Sighting> {
        let process = self.machine(node).running()?;
        process.board.sightings(group).get(&address).cloned()
    }

    /// The sockets of whole nodes do not show what was read, so the replies are taken from where the node keeps them.
    fn received(&self, node: NodeId, group: GroupId, address: Address) -> Received {
        let seen = self.sighting(node, group, address).unwrap_or_default();
        let pong_at = (seen.ok_reply_at > seen.watched_since).then_some(seen.ok_reply_at.0);
        Received {
            connected_at: None,
            pong_at,
            info: seen.last_info_at.map(|at| at.0).zip(seen.last_info),
            is_answering: pong_at.is_some() && seen.link == LinkState::Connected && seen.ping_sent_at.is_none(),
        }
    }

    /// That it thought so before, and does no more, is not recorded.
    fn judged_down_at(&self, node: NodeId, group: GroupId, address: Address) -> Option<u64> {
        let seen = self.sighting(node, group, address)?;
        seen.verdict.is_down().then_some(self.now)
    }

    fn in_contact(&self, one: NodeId, other: NodeId) -> bool {
        let runs = |id| self.machine(id).running().is_some() && !self.machine(id).host.is_stopped();
        one == other || (runs(one) && runs(other) && self.goes(one, other) && self.goes(other, one))
    }

    fn settled_ms(&self) -> u64 {
        self.now - self.changed_at
    }

    fn listeners(&self) -> Vec<Listener> {
        self.clients.listeners()
    }

    fn proxies(&self) -> Vec<ProxyScene> {
        self.clients.proxies()
    }
}
