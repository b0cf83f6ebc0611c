//! A primary that is back is replaced for its data only by an instance that has writes which it lacks, and that is not stale itself.
//! Before Redis 7.0 a snapshot shows no position, so a replica that was connected to the end may always replace it.

use cfgserver_model::FailoverKind;

use super::exemptions::{Exemption, KNOWN_MS, READ_MS};
use super::old_data::stale_after_ms;
use super::replaced::Replaced;
use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::{Index, Replica, Server};

#[derive(Default)]
pub(super) struct Kept {
    replaced: Replaced,
}

impl Invariant for Kept {
    fn name(&self) -> &'static str {
        "a primary that restarted with its data stays"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        self.replaced.note(scene, fact);
        let Fact::Opening { node, group, kind: FailoverKind::Emptied, candidate, run_id, applied, .. } = fact else {
            return Ok(());
        };
        let (fleet, Some(group)) = (scene.fleet(), applied.group(*group)) else {
            return Ok(());
        };
        let Some((chosen, primary)) = fleet.at(*candidate).zip(fleet.member(group, group.primary)) else {
            return Ok(());
        };
        let (server, deposed) = (&fleet.servers[chosen], &fleet.servers[primary]);
        // INFO from just before a copy shows the data that the replica had.
        let is_known = |at: u64| at + KNOWN_MS < scene.now() || at < deposed.started_at;
        let read = scene.received(*node, group.id, group.primary).info;
        let is_as_seen = deposed.alive()
            && deposed.serves(scene.now())
            && !deposed.hung(scene.now())
            && read.is_some_and(|(_, info)| info.run_id == deposed.run_id())
            && self.replaced.overwritten_at(chosen).is_none_or(is_known)
            && server.running
            && server.run_id() == *run_id
            && matches!(server.replica, Replica::Down | Replica::Transfer { .. });
        // All keys were deleted after the last INFO of the former process, and no instance that kept running shows it.
        let has_deletion = |(who, other): (Index, &Server)| {
            other.running
                && other.started_at < deposed.started_at
                && fleet.has_more_than(who, chosen) > 0
                && fleet.keys(who) == 0
                && other.lineage == server.lineage
        };
        let is_deleted_unseen = deposed.loaded_keys == 0
            && fleet.loaded_changed_at(primary) + READ_MS > deposed.stopped_at
            && !fleet.servers.iter().enumerate().any(has_deletion);
        let has_kept_data = fleet.origin_of_data(chosen) == fleet.origin_of_data(primary);
        if !has_kept_data || Exemption::Race.applies(scene, !is_as_seen) {
            return Ok(());
        }
        scene.judges(self.name());
        let (kept, offered) = (fleet.key_counts(primary), fleet.key_counts(chosen));
        let hides_position = !deposed.appends && !deposed.shows_origin();
        let was_connected = server.was_in_sync && fleet.in_sync_at(chosen) + KNOWN_MS >= deposed.stopped_at;
        let may_have_more = fleet.has_more_than(chosen, primary) > 0 || hides_position && was_connected;
        if !may_have_more && !Exemption::Race.applies(scene, is_deleted_unseen) {
            return Err(format!(
                "{} with {offered:?} replaces {} with {kept:?}, which has all its writes",
                server.name, deposed.name
            ));
        }
        match fleet.missed_writes(chosen, primary) {
            Some(missed) if missed.last - missed.first > stale_after_ms(group) => Err(format!(
                "{} replaces {}, and lacks its writes of {} ms",
                server.name,
                deposed.name,
                missed.last - missed.first
            )),
            _ => Ok(()),
        }
    }
}
