//! What goes wrong with whole regions: one is cut off, or lost, and comes back.

use std::collections::BTreeSet;

use cfgserver_model::NodeId;
use cfgserver_state::Regions;

use super::Fault;
use crate::core::START;
use crate::event::Event;
use crate::redis::Index;
use crate::world::Simulation;

/// What should be reached.
const CUT: &str = "fault: region cut off";
const LOST: &str = "fault: region lost";
const FIRST: &str = "fault: instances of a region back before the nodes";

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    [CUT, LOST, FIRST].into_iter()
}

/// Everything that stands in one region.
struct Side {
    name: String,
    nodes: BTreeSet<NodeId>,
    servers: BTreeSet<Index>,
}

impl Simulation {
    pub(super) fn plan_region_faults(&mut self) {
        let core = &mut self.core;
        if !core.settings.loses_regions() {
            return;
        }
        let (from, until) = (core.settings.calm_ms, core.settings.calm_ms + core.settings.chaos_ms);
        let at = START + core.chance.within(from, until);
        let kind = if core.chance.permille(600) { &(Fault::RegionCut, CUT) } else { &(Fault::RegionLost, LOST) };
        core.push(at, Event::Accident(kind));
    }

    /// One of the regions. The first one has the nodes with odd numbers: with three nodes, the loss of one region leaves a
    /// majority, and that of the other does not.
    fn draw_region(&mut self) -> Option<Side> {
        let state = self.core.log.state();
        let regions = Regions::of(&state)?;
        let names: BTreeSet<&str> = regions.names().collect();
        let place = self.core.chance.index(names.len());
        let name = *names.iter().nth(place)?;
        let servers = self.core.fleet.servers.iter().enumerate();
        let there = servers.filter(|(_, server)| regions.of_ip(server.address.ip) == name);
        Some(Side {
            name: name.to_owned(),
            nodes: (1..=self.core.net.nodes).filter(|id| id % 2 == u64::from(place == 0)).collect(),
            servers: there.map(|(index, _)| index).collect(),
        })
    }

    pub(super) fn cut_region(&mut self) {
        let Some(side) = self.draw_region() else { return };
        self.says(format!("region {} is cut off", side.name));
        let servers = self.core.fleet.servers.len();
        for node in 1..=self.core.net.nodes {
            let is_there = side.nodes.contains(&node);
            let others = (1..=self.core.net.nodes).filter(|other| side.nodes.contains(other) != is_there);
            self.core.net.cut.extend(others.map(|other| (node, other)));
            let others = (0..servers).filter(|server| side.servers.contains(server) != is_there);
            let others: Vec<_> = others.map(|server| (node, server)).collect();
            self.core.net.cut_to.extend(&others);
            self.core.net.cut_from.extend(&others);
        }
        for there in &side.servers {
            let others = (0..servers).filter(|other| !side.servers.contains(other));
            let pairs = others.map(|other| (*there.min(&other), *there.max(&other)));
            self.core.fleet.cut.extend(pairs);
        }
        self.core.topology_changed();
        self.streams();
        self.give_up_later(side.name);
        if self.core.chance.permille(400) {
            let ms = self.core.chance.within(1_000, 12_000);
            self.core.after(ms, Event::Fault(Fault::InstancesBack));
        } else {
            self.heal_later();
        }
    }

    /// All hosts there are down, and come back one by one.
    pub(super) fn lose_region(&mut self) {
        let Some(side) = self.draw_region() else { return };
        self.says(format!("region {} is lost", side.name));
        for who in side.servers {
            self.host_down(who);
        }
        for node in side.nodes {
            self.crash_node(node);
        }
        self.give_up_later(side.name);
    }

    /// The link between the regions is back for everything but what nodes send each other: the old leader may see the instances
    /// before it hears of its successor.
    pub(super) fn instances_back(&mut self) {
        self.says("the instances of all regions are back, the nodes are not".to_owned());
        self.core.coverage.mark(FIRST);
        self.core.net.cut_to.clear();
        self.core.net.cut_from.clear();
        self.core.fleet.cut.clear();
        self.streams();
        let ms = self.core.chance.within(50, 4_000);
        self.core.after(ms, Event::Fault(Fault::Heal));
    }

    fn give_up_later(&mut self, lost: String) {
        let down_after = self.core.settings.groups.iter().map(|group| group.down_after_ms);
        let ms = down_after.max().unwrap_or_default() + self.core.chance.within(500, 4_000);
        self.core.after(ms, Event::Fault(Fault::RegionGivenUp { lost }));
    }

    /// The operator lets another region take over, and brings everything back later.
    pub(super) fn give_region_up(&mut self, lost: String) {
        let state = self.core.log.state();
        let Some(regions) = Regions::of(&state) else { return };
        let Some(to) = regions.names().find(|name| *name != lost) else {
            return;
        };
        self.admin_wants(format!("CFG REGION TAKEOVER {to} LOST {lost}"));
        let ms = self.core.chance.within(2_000, 10_000);
        self.core.after(ms, Event::Fault(Fault::RegionReturns { name: lost }));
    }

    pub(super) fn return_to_region(&mut self, name: &str) {
        self.admin_wants("CFG CHANGES RESUME".to_owned());
        self.admin_wants(format!("CFG REGION SWITCH {name} PARTLY"));
    }
}
