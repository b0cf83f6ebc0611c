//! The nodes of the cluster, in the world of a transcript.

use std::collections::BTreeMap;

use cfgserver_leader::messages::PeerStatus;
use cfgserver_model::{Node, NodeId, NodeRole};
use cfgserver_state::Command;

use super::{TranscriptNode, my_id};

impl TranscriptNode {
    pub(super) fn nodes(&mut self, count: NodeId) {
        let node = |id: NodeId| Node {
            address: format!("10.0.9.{id}:26379"),
            incarnation: format!("incarnation{id}"),
            my_id: my_id(id),
            role: NodeRole::Voter,
            labels: BTreeMap::new(),
        };
        let peer = |id: NodeId| PeerStatus {
            id,
            matched: Some(12),
            contact_ms: Some(30),
            down: false,
            release: None,
            ..PeerStatus::default()
        };
        self.node.peers = (2..=count).map(peer).collect();
        self.done(Command::Nodes {
            nodes: (1..=count).map(|id| (id, node(id))).collect(),
        });
    }

    /// The node begins anew with this state, from a backup.
    pub(super) fn restore(&mut self, has_seen_primaries: bool) {
        self.state = std::mem::take(&mut self.state).restored(1, self.wall, self.wall, None);
        self.node.started = self.now;
        let groups = self.state.groups().filter(|_| has_seen_primaries);
        let groups: Vec<_> = groups.map(|group| (group.id, group.version)).collect();
        for (group, on) in groups {
            self.done(Command::Prove { group, on });
        }
    }
}
