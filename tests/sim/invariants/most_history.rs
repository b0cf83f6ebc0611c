//! Whoever has most of the group's history is its primary: a primary that is restarted with less than a replica has is not put on
//! record again while the leader sees that replica.
//!
//! Redis shows that from 7.0 on, and not of append-only files. Of a primary that was restarted twice, it shows the last stream only.

use cfgserver_model::{AutoFailover, Group, GroupMode, NodeId};
use cfgserver_state::Command;

use super::exemptions::Exemption;
use super::well::is_accepted;
use super::{Invariant, Scene, leader};
use crate::fact::Fact;
use crate::redis::Index;

/// What a leader read of a replica so recently is what it decided by.
const FRESH_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct MostHistory;

impl Invariant for MostHistory {
    fn name(&self) -> &'static str {
        "whoever has most of the history is the primary"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let Fact::Committed { command, before, after, took_ms, .. } = fact else {
            return Ok(());
        };
        let Command::Learn { group, .. } = &**command else {
            return Ok(());
        };
        let (Some(before), Some(after)) = (before.group(*group), after.group(*group)) else {
            return Ok(());
        };
        let process = |group: &Group| group.primary_member().and_then(|member| member.run_id.clone());
        let is_restarted = process(before).is_some() && process(before) != process(after);
        let is_automatic = after.config.mode == GroupMode::Manage && after.config.automatic == AutoFailover::On;
        let decides = is_automatic && before.failover.is_none() && after.abort.is_none();
        let primary = scene.fleet().at(after.primary).filter(|_| is_restarted && decides);
        match (primary, leader(scene)) {
            (Some(primary), Some(id)) => {
                let leader = Leader { id, decided_at: scene.now() - took_ms };
                settled_on(scene, &leader, after, primary)
            }
            _ => Ok(()),
        }
    }
}

struct Leader {
    id: NodeId,
    decided_at: u64,
}

fn settled_on(scene: &dyn Scene, leader: &Leader, group: &Group, primary: Index) -> Result<(), String> {
    let fleet = scene.fleet();
    let shows_it = |who: Index| fleet.servers[who].shows_origin();
    if !shows_it(primary) || !fleet.servers[primary].alive() || !fleet.servers[primary].is_primary() {
        return Ok(());
    }
    if Exemption::Lookalike.applies(scene, fleet.servers[primary].is_stranger) {
        return Ok(());
    }
    scene.judges("whoever has most of the history is the primary");
    for (address, _) in group.replicas() {
        let rival = fleet.at(*address).filter(|who| shows_it(*who));
        let rival = rival.filter(|who| is_comparable(scene, *who, primary));
        let Some(rival) = rival.filter(|who| is_seen(scene, leader, group, *who, primary)) else {
            continue;
        };
        let (more, less) = (fleet.has_more_than(rival, primary), fleet.has_more_than(primary, rival));
        if more > less {
            return Err(format!(
                "{} was restarted and stays the primary, and {} has {more} bytes that it lacks",
                fleet.servers[primary].name, fleet.servers[rival].name
            ));
        }
    }
    Ok(())
}

/// Whether a replica has the stream that the primary says it comes from, or the primary has started without a file and still has nothing.
fn is_comparable(scene: &dyn Scene, who: Index, primary: Index) -> bool {
    let (fleet, server) = (scene.fleet(), &scene.fleet().servers[primary]);
    server.second_lineage == Some(fleet.servers[who].lineage) || !server.found_file && fleet.has_nothing(primary)
}

/// Whether the leader sees that a replica still has its data, since the primary is back.
fn is_seen(scene: &dyn Scene, leader: &Leader, group: &Group, who: Index, primary: Index) -> bool {
    let fleet = scene.fleet();
    let (server, source) = (&fleet.servers[who], &fleet.servers[primary]);
    let is_good = server.alive() && !server.hung(scene.now()) && !server.loading(scene.now()) && server.priority != 0;
    let received = scene.received(leader.id, group.id, server.address);
    let is_known = received.info.is_some_and(|(at, info)| {
        let is_fresh = at > source.started_at && at + FRESH_MS > scene.now() && at < leader.decided_at;
        is_fresh && info.run_id == server.run_id() && info.keys > 0 && received.is_answering
    });
    let is_copy = server.was_in_sync && is_accepted(group, server);
    is_good && is_copy && is_known && server.home == source.home && !server.is_primary() && fleet.keys(who) > 0
}
