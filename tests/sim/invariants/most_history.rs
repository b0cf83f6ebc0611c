//! Whoever has most of the group's history is its primary: a primary that is restarted with less than a replica has is not put on
//! record again while the leader sees that replica.
//!
//! Redis shows that from 7.0 on, and not of append-only files. Of a primary that was restarted twice, it shows the last stream only.

use cfgserver_model::{AutoFailover, Group, GroupMode, LinkState, NodeId, Verdict};
use cfgserver_state::Command;

use super::limits::Limit;
use super::{Invariant, Scene, nodes};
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
        let Fact::Committed {
            command,
            before,
            after,
            took_ms,
            ..
        } = fact
        else {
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
        let leader = nodes(scene).find(|node| node.running && node.leads.is_some() && node.leads == scene.led_term());
        match (primary, leader) {
            (Some(primary), Some(leader)) => {
                let leader = Leader {
                    id: leader.id,
                    decided_at: scene.now() - took_ms,
                };
                settled_on(scene, &leader, (before, after), primary)
            }
            _ => Ok(()),
        }
    }
}

struct Leader {
    id: NodeId,
    decided_at: u64,
}

fn settled_on(
    scene: &dyn Scene,
    leader: &Leader,
    (before, group): (&Group, &Group),
    primary: Index,
) -> Result<(), String> {
    let fleet = scene.fleet();
    let shows_it = |who: Index| fleet.servers[who].shows_origin();
    if !shows_it(primary) || !fleet.servers[primary].alive() || !fleet.servers[primary].is_primary() {
        return Ok(());
    }
    if Limit::StrangerAsPrimary.applies(scene, fleet.servers[primary].is_stranger) {
        return Ok(());
    }
    scene.judges("whoever has most of the history is the primary");
    for (address, _) in group.replicas() {
        let rival = fleet.at(*address).filter(|who| shows_it(*who));
        let rival = rival.filter(|who| is_comparable(scene, before, *who, primary));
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

/// Whether the stream of a replica is that of the group on record, or the one that the primary says it comes from.
fn is_comparable(scene: &dyn Scene, before: &Group, who: Index, primary: Index) -> bool {
    let (servers, on_record) = (&scene.fleet().servers, before.primary_member());
    let lineage = servers[who].lineage;
    let replid = on_record.and_then(|member| member.lineage.as_ref().map(|known| known.replid.clone()));
    match servers[primary].second_lineage {
        Some(before) => before == lineage,
        None => replid.as_deref() == Some(format!("{lineage:040x}").as_str()),
    }
}

/// Whether the leader sees that a replica still has its data, since the primary is back.
fn is_seen(scene: &dyn Scene, leader: &Leader, group: &Group, who: Index, primary: Index) -> bool {
    let fleet = scene.fleet();
    let (server, source) = (&fleet.servers[who], &fleet.servers[primary]);
    let is_good = server.alive() && !server.hung(scene.now()) && !server.loading(scene.now()) && server.priority != 0;
    let member = group.members.get(&server.address);
    let is_copy = server.was_in_sync && member.is_some_and(|member| member.run_id == Some(server.run_id()));
    let seen = scene.sighting(leader.id, group.id, server.address);
    let is_known = seen.is_some_and(|seen| {
        let since = seen
            .last_info_at
            .is_some_and(|at| at.0 > source.started_at && at.0 + FRESH_MS > scene.now() && at.0 < leader.decided_at);
        let same = seen
            .last_info
            .is_some_and(|info| info.run_id == server.run_id() && info.keys > 0);
        since && same && seen.verdict == Verdict::Up && seen.link == LinkState::Connected
    });
    is_good && is_copy && is_known && server.home == source.home && !server.is_primary() && fleet.keys(who) > 0
}
