//! Keepers between regions: what the nodes have them do, what they report, and what goes wrong with them.

use cfgserver_leader::conversations::LeaderContext;
use cfgserver_model::{Address, GroupName, Instant};
use cfgserver_state::keepers::{KeeperAssignment, KeeperReport};

use crate::core::START;
use crate::event::Event;
use crate::faults::Fault;
use crate::node::Node;
use crate::redis::Index;
use crate::world::{Simulation, group_name};

/// How often a keeper asks a node.
const ASK_EVERY_MS: u64 = 1_000;
/// A group that gets nothing for so long needs attention.
const FAULT_MS: u64 = 15_000;
/// Keepers of each group: two where its primary begins, and one elsewhere.
const KEEPERS: u8 = 3;

/// What should be reached.
pub(crate) const MOMENTS: &[&str] = &[
    "commit: keepers",
    "fault: keeper",
    "keeper: begins",
    "keeper: copy passed on",
    "keeper: cut",
    "keeper: renamed",
    "keeper: stream passed on",
];

fn address(group: usize, number: u8) -> Address {
    format!("10.1.{group}.{number}:6390").parse().unwrap()
}

/// The hosts of keepers in the region where primaries begin, or in the other one.
pub(crate) fn hosts(group: usize, is_home: bool) -> impl Iterator<Item = String> {
    let own = (1..=KEEPERS).filter(move |number| (*number < KEEPERS) == is_home);
    own.map(move |number| format!("{}/32", address(group, number).ip))
}

impl Simulation {
    pub(crate) fn start_keepers(&mut self) {
        if !self.core.settings.has_regions {
            return;
        }
        for group in 0..self.core.settings.groups.len() {
            for number in 1..=KEEPERS {
                let letter = char::from(b'A' + group as u8);
                let who = self.core.fleet.add_keeper(format!("K{letter}{number}"), address(group, number));
                self.core.after(u64::from(number), Event::KeeperTurn { who, group });
            }
        }
        let (from, until) = (self.core.settings.calm_ms, self.core.settings.calm_ms + self.core.settings.chaos_ms);
        for _ in 0..self.core.settings.groups.len() {
            let at = START + self.core.chance.within(from, until);
            self.core.push(at, Event::Fault(Fault::Keeper));
        }
    }

    /// A keeper asks the first node that answers what to do, and tells it how it is.
    pub(crate) fn keeper_turn(&mut self, who: Index, group: usize) {
        self.core.after(ASK_EVERY_MS, Event::KeeperTurn { who, group });
        let (now, core) = (self.core.now, &mut self.core);
        let server = &core.fleet.servers[who];
        if !server.alive() || server.hung(now) {
            return;
        }
        let answers = |node: &&Node| {
            let is_there = node.running && node.paused_until == 0 && node.status.ready;
            is_there && core.goes_to(node.id, who) && core.comes_from(node.id, who)
        };
        let Some(node) = self.nodes.iter().find(answers) else {
            return;
        };
        let (address, own) = (server.address, group_name(group));
        let mut kept = KeeperAssignment::of(&node.state, address);
        let others = node.state.groups().map(|group| group.name.clone());
        let others: Vec<GroupName> = others.filter(|name| *name != own).collect();
        let leader = node.view.leader.filter(|leader| core.net.goes(node.id, *leader));
        core.fleet.want(who, kept.groups.remove(&own), now);
        let server = &core.fleet.servers[who];
        let mut report = KeeperReport {
            groups: 1,
            // The other groups have their own.
            waiting: others.into_iter().collect(),
            ..KeeperReport::new(address)
        };
        let idle_since = server.keeps.as_ref().and_then(|keeps| keeps.idle_since);
        if idle_since.is_some_and(|since| now - since >= FAULT_MS) {
            report.faults.insert(own, "it receives nothing".to_owned());
        } else if !server.link_up() {
            report.waiting.insert(own);
        }
        let leader = leader.and_then(|leader| self.nodes[leader as usize - 1].leader.as_ref());
        if let Some(leader) = leader {
            leader.context.keepers().record(report, Instant(now));
        }
    }

    /// Something happens to a keeper.
    pub(crate) fn keeper_fault(&mut self) {
        let fleet = &self.core.fleet.servers;
        let keepers: Vec<Index> = (0..fleet.len()).filter(|who| fleet[*who].keeps.is_some()).collect();
        let who = *self.core.chance.pick(&keepers);
        self.core.coverage.mark("fault: keeper");
        match self.core.chance.within(0, 4) {
            0 => self.crash_server(who, true),
            1 => self.crash_server(who, false),
            2 => self.hang(who),
            3 => self.host_down(who),
            _ => self.cut_server_from_servers(who),
        }
    }
}
