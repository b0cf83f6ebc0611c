//! `cfgserver run` starts no primary with less data than a replica that kept running has, and every instance starts in the end.

use std::sync::Arc;

use cfgserver_model::InstanceInfo;

use super::exemptions::Exemption;
use super::{Invariant, Scene, leader};
use crate::fact::Fact;
use crate::redis::{Index, Server};

#[derive(Default)]
pub(super) struct Started;

impl Invariant for Started {
    fn name(&self) -> &'static str {
        "a primary with less data is not started"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let Fact::StartedAsPrimary { server, asked_at } = fact else {
            return Ok(());
        };
        let (fleet, state) = (scene.fleet(), scene.state());
        let own = &fleet.servers[*server];
        let group = state.groups().find(|group| fleet.member(group, group.primary) == Some(*server));
        let Some(group) = group else {
            return Err(format!("{} is started as a second primary", own.name));
        };
        scene.judges(self.name());
        let has_more = |who: &Index| {
            let replica = &fleet.servers[*who];
            let was_connected = replica.follows.is_some()
                && !replica.link_up()
                && fleet.in_sync_at(*who) >= own.stopped_at
                && replica.priority > 0;
            let is_copy = replica.running && replica.was_in_sync && !replica.is_stranger && replica.home == own.home;
            // A file may be empty. Only a replica's link proves that it has more than the file.
            let is_empty = own.offset == 0 && (!own.found_file || replica.follows.is_some());
            let is_better = is_empty || was_connected && fleet.missed_writes(*server, *who).is_some();
            is_copy && fleet.keys(*who) > 0 && is_better
        };
        // The leader must have heard from the replica while the instance asked.
        let is_heard = |replica: &Server| {
            let received = leader(scene).map(|node| scene.received(node, group.id, replica.address));
            received.is_some_and(|received| {
                let is_fresh = |(at, info): &(u64, Arc<InstanceInfo>)| at >= asked_at && info.keys > 0;
                received.is_answering && received.info.as_ref().is_some_and(is_fresh)
            })
        };
        let replicas = group.replicas().filter_map(|(address, _)| fleet.member(group, *address));
        let mut better = replicas.filter(has_more).map(|who| &fleet.servers[who]);
        match better.find(|replica| !Exemption::Race.applies(scene, !is_heard(replica))) {
            Some(replica) => Err(format!("{} is started, and {} has more", own.name, replica.name)),
            None => Ok(()),
        }
    }

    fn well(&self, scene: &dyn Scene) -> Result<(), String> {
        let fleet = scene.fleet();
        for (who, server) in fleet.servers.iter().enumerate().filter(|(_, server)| server.asks_since.is_some()) {
            let is_other_holder = |(other, its): (Index, &Server)| other != who && its.running && fleet.keys(other) > 0;
            let has_only_keys = server.offset == 0 && fleet.servers.iter().enumerate().any(is_other_holder);
            let is_primary = scene.state().groups().any(|group| fleet.member(group, group.primary) == Some(who));
            if !Exemption::OperatorsCase.applies(scene, is_primary && has_only_keys) {
                return Err(format!("{} is not started", server.name));
            }
        }
        Ok(())
    }
}
