//! All nodes are lost, and new ones start from a backup that may be older than the last switches.

use cfgserver_model::{NodeId, NodeRole, OrderAuthority, Timestamp};
use cfgserver_state::Command;

use crate::log::Members;
use crate::node::{Node, WALL, peer};
use crate::world::Simulation;

impl Simulation {
    pub(super) fn restore_any_backup(&mut self) {
        let log = &self.core.log;
        let taken = self.core.chance.within(log.founded as u64, log.entries.len() as u64);
        self.restore(taken as usize);
    }

    /// Restores a backup that has the first `taken` entries of the log.
    pub(super) fn restore(&mut self, taken: usize) {
        let (former, log) = (self.core.net.nodes, &self.core.log);
        let backup = log.state_at(taken).as_ref().clone();
        self.says(format!("the nodes are restored from a backup of {taken} entries"));
        for id in 1..=former {
            self.end_node(id);
            self.nodes[id as usize - 1].gone = true;
        }
        let ids = former + 1..=former + self.core.settings.nodes;
        let nodes: Members = ids.clone().map(|id| (id, peer(id, NodeRole::Voter))).collect();
        let wall = WALL + self.core.now;
        let state = backup.restored(former + 1, Timestamp(wall), Timestamp(wall), None);
        let (on, next) = (state.header().standing.clone(), OrderAuthority::Acts);
        self.core.log.start_again(state, nodes.clone());
        self.core.found(Command::Nodes { nodes }, wall);
        self.core.found(Command::Stand { on, next }, wall);
        self.core.log.founded = self.core.log.entries.len();
        self.core.net.nodes = *ids.end();
        self.nodes.extend(ids.clone().map(Node::new));
        ids.for_each(|id| self.start_restored(id));
    }

    fn start_restored(&mut self, id: NodeId) {
        let node = &mut self.nodes[id as usize - 1];
        node.applied = self.core.log.founded;
        node.start(&mut self.core);
    }
}
