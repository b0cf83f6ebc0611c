//! A primary that is back is replaced for its data only by an instance that has writes which it lacks, and that is not stale itself.

use std::collections::BTreeMap;

use cfgserver_core::core::model::FailoverKind;

use super::limits::{KNOWN_MS, Limit};
use super::old_data::stale_after_ms;
use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::{Index, Replica};

#[derive(Default)]
pub(super) struct Kept {
    /// When instances last loaded a copy. INFO from just before shows the data that they had.
    overwritten_at: BTreeMap<Index, u64>,
}

impl Invariant for Kept {
    fn name(&self) -> &'static str {
        "a primary that restarted with its data stays"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        if let Fact::Overwritten(overwritten) = fact {
            self.overwritten_at.insert(overwritten.who, scene.now());
        }
        let Fact::Opening {
            group,
            kind: FailoverKind::Emptied,
            candidate,
            run_id,
            applied,
            ..
        } = fact
        else {
            return Ok(());
        };
        let (fleet, Some(group)) = (scene.fleet(), applied.group(*group)) else {
            return Ok(());
        };
        let Some((chosen, primary)) = fleet.at(*candidate).zip(fleet.member(group, group.primary)) else {
            return Ok(());
        };
        let (server, deposed) = (&fleet.servers[chosen], &fleet.servers[primary]);
        let is_as_seen = deposed.serves(scene.now())
            && self
                .overwritten_at
                .get(&chosen)
                .is_none_or(|at| at + KNOWN_MS < scene.now() || *at < deposed.started_at)
            && server.running
            && server.run_id() == *run_id
            && matches!(server.replica, Replica::Down | Replica::Transfer { .. });
        if !is_as_seen || fleet.origin_of_data(chosen) != fleet.origin_of_data(primary) {
            return Ok(());
        }
        scene.judges(self.name());
        let (kept, offered) = (fleet.key_counts(primary), fleet.key_counts(chosen));
        let looks_lost = kept.lasting < offered.lasting || kept.count() < offered.count() && !deposed.appends;
        if Limit::NoHistory.applies(scene, !deposed.shows_origin() && looks_lost) {
            return Ok(());
        }
        if fleet.has_more_than(chosen, primary) == 0 {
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
