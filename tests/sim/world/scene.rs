//! The fast simulator's world, as invariants look at it.

use std::sync::Arc;

use cfgserver_api::status::{Finding, FleetStatus, GroupStatus, StatusInput};
use cfgserver_maintenance::planned_work::PlannedStatus;
use cfgserver_model::{Address, Group, GroupId, Instant, NodeId, Sighting, Term};
use cfgserver_state::{Entry, State};

use super::{Simulation, group_name};
use crate::clients::{Clients, Layout};
use crate::core::Core;
use crate::faults::Mode;
use crate::invariants::{InfoReply, Listener, NodeScene, ProxyScene, Received, Scene};
use crate::node::Node;
use crate::redis::{Fleet, Index};

/// The messages between the end of a process and an order to its replica, with new connections to both.
const REACTION_MESSAGES: u64 = 30;
/// The timers on that way.
const REACTION_MS: u64 = 300;

/// The parts of the world that a rule looks at.
pub(crate) struct Stage<'a> {
    pub(super) core: &'a Core,
    pub(super) nodes: &'a [Node],
    pub(super) clients: &'a Clients,
}

impl Simulation {
    pub(crate) const fn stage(&self) -> Stage<'_> {
        Stage { core: &self.core, nodes: self.nodes.as_slice(), clients: &self.clients }
    }
}

impl Stage<'_> {
    fn at(&self, id: NodeId) -> &Node {
        &self.nodes[id as usize - 1]
    }

    /// Builds a status document on the leader, as `cfgserver status` would.
    fn read_status<T>(&self, build: impl FnOnce(&StatusInput<'_>) -> T) -> Option<T> {
        let leader = self.nodes.iter().find(|node| node.running && node.view.is_leader)?;
        Some(build(&StatusInput {
            state: &leader.state,
            sightings: &leader.seen,
            node: &leader.status,
            now: Instant(self.core.now),
            times: leader.times(self.core),
            shows_user_names: false,
        }))
    }
}

impl Scene for Stage<'_> {
    fn now(&self) -> u64 {
        self.core.now
    }

    fn fleet(&self) -> &Fleet {
        &self.core.fleet
    }

    fn state(&self) -> Arc<State> {
        self.core.log.state()
    }

    fn entries(&self) -> Vec<Arc<Entry>> {
        let entries = self.core.log.entries.iter();
        entries.filter_map(|committed| committed.entry.clone()).collect()
    }

    fn led_term(&self) -> Option<Term> {
        self.core.log.led.then_some(self.core.log.term)
    }

    fn nodes(&self) -> NodeId {
        self.nodes.len() as NodeId
    }

    fn node(&self, id: NodeId) -> NodeScene {
        let node = self.at(id);
        NodeScene {
            id,
            running: node.running,
            member: self.core.log.is_member(id),
            is_lost: node.gone && self.core.settings.mode == Mode::ForGood,
            started_at: node.started_at,
            paused_ms: node.paused_ms(self.core.now),
            just_paused_ms: node.just_paused_ms(self.core.now),
            skewed: node.skew_ms != 0,
            leads: (node.running && node.view.is_leader).then_some(node.view.term),
            state: node.state.clone(),
            applying: self.core.log.applying.get(&id) == Some(&true),
            caught_up: node.applied >= self.core.log.entries.len(),
        }
    }

    fn sighting(&self, node: NodeId, group: GroupId, address: Address) -> Option<Sighting> {
        self.at(node).seen.0.get(&group)?.get(&address).cloned()
    }

    fn received(&self, node: NodeId, group: GroupId, address: Address) -> Received {
        self.at(node).received(group, address).unwrap_or_default()
    }

    fn replies(&self, server: Index) -> &[InfoReply] {
        self.core.replies.get(&server).map_or(&[], Vec::as_slice)
    }

    fn reaction_ms(&self, for_ms: u64) -> Option<u64> {
        let core = self.core;
        let net = &self.core.net;
        let has_no_cut = net.cut.is_empty() && net.cut_to.is_empty() && net.cut_from.is_empty();
        if !core.log.led {
            return None;
        }
        let leader = self.at(core.log.leader?);
        let mut replies = core.replies.values().flatten();
        let has_led = replies.any(|reply| reply.term == Some(core.log.term) && reply.at + for_ms < core.now);
        let was_awake = leader.running && leader.paused_ms(core.now) == 0;
        let is_unhindered = core.settings.is_calm() && has_no_cut && core.settled_ms() > for_ms && has_led && was_awake;
        is_unhindered.then_some(REACTION_MS + REACTION_MESSAGES * core.settings.delay_ms.1)
    }

    fn judged_down_at(&self, node: NodeId, group: GroupId, address: Address) -> Option<u64> {
        self.at(node).judged_down.get(&(group, address)).copied()
    }

    fn mute_ms(&self, from: NodeId, to: NodeId) -> u64 {
        let since = self.core.net.mute_since(from, to);
        since.map_or(0, |since| self.core.now - since)
    }

    fn in_contact(&self, one: NodeId, other: NodeId) -> bool {
        self.core.net.in_contact(one, other)
    }

    fn settled_ms(&self) -> u64 {
        self.core.settled_ms()
    }

    fn keeps_model(&self) -> bool {
        self.core.settings.mode != Mode::Beyond
    }

    fn judges(&self, rule: &'static str) {
        *self.core.judged.borrow_mut().entry(rule).or_default() += 1;
    }

    fn proxies(&self) -> Vec<ProxyScene> {
        let groups = 0..self.core.settings.groups.len();
        let groups: Vec<String> = groups.map(|group| group_name(group).to_string()).collect();
        let proxies = self.clients.proxies.iter();
        proxies
            .map(|proxy| ProxyScene {
                name: proxy.name,
                ready: proxy.ready(),
                groups: groups.clone(),
                addresses: proxy.addresses(),
            })
            .collect()
    }

    fn places_of(&self, key: usize) -> Vec<Address> {
        let proxies = self.clients.ring_proxies.iter();
        proxies.filter_map(|proxy| proxy.sends(key)).collect()
    }

    fn wanted_layout(&self) -> Option<Layout> {
        self.core.settings.merges_groups().then_some(self.clients.reshaping.wanted)
    }

    fn complaint(&self, group: &Group) -> Option<String> {
        let status = self.read_status(|input| GroupStatus::new(input, group))?;
        let degraded = status.confirmed_writes.map(|confirmed| confirmed.degraded);
        Some(format!("{} {}", status.condition.reason, degraded.unwrap_or_default()).trim().to_owned())
    }

    fn findings(&self) -> Vec<Finding> {
        let status = self.read_status(FleetStatus::new).unwrap_or_default();
        [status.problems, status.notes].concat()
    }

    fn planned_work(&self) -> Option<PlannedStatus> {
        let leader = self.nodes.iter().find(|node| node.running && node.view.is_leader)?;
        Some(leader.leader.as_ref()?.engine.planned_status(&leader.state))
    }

    fn listeners(&self) -> Vec<Listener> {
        let clients = self.clients.subscribers.iter().enumerate();
        clients
            .map(|(client, subscriber)| Listener {
                client,
                connection: subscriber.connection,
                listens: subscriber.subscribed && subscriber.node.is_some(),
            })
            .collect()
    }
}
