//! An unrelated server at the address of a member gets no order that changes its role or its data, if anything proves what it is.

use std::collections::BTreeSet;

use cfgserver_failover::planner::Order;
use cfgserver_model::{Group, GroupId};

use super::exemptions::{Exemption, READ_MS};
use super::identity::{has_data_of_another_group, shows_other_files};
use super::{Invariant, NodeScene, Scene, nodes};
use crate::fact::Fact;
use crate::redis::{Index, Server};

#[derive(Default)]
pub(super) struct Foreign {
    /// The origins of the data sets that were served at the address of a primary: clients have used them as the group's.
    origins: BTreeSet<(GroupId, u32)>,
    /// The folders of the servers that have had the address of a primary, or have replicated from a member.
    folders: BTreeSet<(GroupId, String)>,
    /// The instances that have replied to a node while they were members. The nodes cannot know the files of any other.
    listed: BTreeSet<Index>,
}

impl Invariant for Foreign {
    fn name(&self) -> &'static str {
        "only the group's own instances are ordered"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        self.note(scene);
        let Fact::OrderSent {
            group,
            applied,
            address,
            order: order @ (Order::ReplicaOf { .. } | Order::Promote),
            run_id,
            ..
        } = fact
        else {
            return Ok(());
        };
        scene.judges(self.name());
        let fleet = scene.fleet();
        let is_stranger = |who: &Index| {
            let server = &fleet.servers[*who];
            server.is_stranger && server.running && server.run_id() == *run_id && fleet.keys(*who) > 0
        };
        let Some((group, who)) = applied.group(*group).zip(fleet.at(*address).filter(is_stranger)) else {
            return Ok(());
        };
        if Exemption::Lookalike.applies(scene, !self.is_proven_unrelated(scene, group, who)) {
            return Ok(());
        }
        Err(format!("{} is unrelated, and is ordered: {order}", fleet.servers[who].name))
    }
}

impl Foreign {
    fn note(&mut self, scene: &dyn Scene) {
        let (fleet, state) = (scene.fleet(), scene.state());
        self.listed.retain(|who| state.group_at(fleet.servers[*who].address).is_some());
        for group in state.groups() {
            let members = group.members.keys().filter_map(|address| fleet.at(*address));
            for who in members.filter(|who| fleet.servers[*who].has_run) {
                let server = &fleet.servers[who];
                let has_replied = |node: NodeScene| scene.received(node.id, group.id, server.address).info.is_some();
                if server.running && !server.is_stranger && !self.listed.contains(&who) && nodes(scene).any(has_replied)
                {
                    self.listed.insert(who);
                }
                let is_primary = server.address == group.primary;
                if is_primary {
                    self.origins.insert((group.id, fleet.origin_of_data(who)));
                }
                let follows_member = server.follows.is_some_and(|source| group.has_address(source));
                if server.is_stranger && (is_primary || follows_member) {
                    self.folders.insert((group.id, server.files.dir.clone()));
                }
            }
        }
    }

    fn is_proven_unrelated(&self, scene: &dyn Scene, group: &Group, who: Index) -> bool {
        let fleet = scene.fleet();
        let server = &fleet.servers[who];
        let has_counted_as_member = self.origins.contains(&(group.id, fleet.origin_of_data(who)))
            || self.folders.contains(&(group.id, server.files.dir.clone()));
        // The nodes need time to learn a replication id that the other primary has just got.
        let is_old = |other: &Server| other.starts == 1 || other.started_at + READ_MS < scene.now();
        let has_known_data = !server.version.starts_with('2')
            && has_data_of_another_group(scene, group, who)
            && fleet.servers.iter().all(|other| other.is_stranger || is_old(other));
        !has_counted_as_member && (has_known_data || shows_other_files(server) && self.listed.contains(&who))
    }
}
