//! A pool gets more servers while proxies write: each key has one instance that accepts writes, each acknowledged write is there
//! afterwards, a key is deleted only where the pool and all proxies have it elsewhere, and the former primary comes back when no
//! proxy uses it.
//!
//! Writes that an ordinary failover loses are judged elsewhere: here counts what the committed primary had.

use std::collections::BTreeMap;

use cfgserver_maintenance::planned_work::SplitRow;
use cfgserver_model::pools::SplitStage;
use cfgserver_model::{Address, GroupId};
use cfgserver_state::{Command, CommandOutcome, PlannedWorkChange, SplitChange, State};

use super::exemptions::Exemption;
use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::pool::{self, KEYS, SPLIT_KEYS};
use crate::redis::Index;

/// A reason counts after so long without progress.
const PATIENCE_MS: u64 = 20_000;

#[derive(Default)]
pub(super) struct Split {
    /// The last write of each key that the primary of its group accepted, and the process that has it.
    written: BTreeMap<usize, Written>,
    /// The primaries of groups that part, with their processes. One that crashes then may come back as a primary, until it is
    /// ordered to wait: what it accepts is lost as in any failover.
    parting: BTreeMap<Index, u32>,
}

struct Written {
    value: u64,
    server: Index,
    starts: u32,
}

impl Invariant for Split {
    fn name(&self) -> &'static str {
        "a split loses no write"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        match fact {
            Fact::KeyWritten { server, key, value } => self.key_written(scene, *server, *key, *value),
            // By hand, or because it had come back with less: that is judged elsewhere.
            Fact::Overwritten(overwritten) => {
                self.written.retain(|_, written| written.server != overwritten.who);
                Ok(())
            }
            Fact::KeyDeleted { group, server, key } => self.key_deleted(scene, *group, *server, *key),
            Fact::Committed { command, outcome: CommandOutcome::Done { .. }, before, after, .. } => {
                if let Command::OpenSplit { group, .. } = &**command
                    && let Some(primary) = after.group(*group).and_then(|group| scene.fleet().at(group.primary))
                {
                    self.parting.insert(primary, scene.fleet().servers[primary].starts);
                }
                if let Command::Planned {
                    change: PlannedWorkChange::Split { change: SplitChange::Followed { .. }, .. },
                } = &**command
                {
                    followed(scene, before)?;
                }
                if matches!(**command, Command::CompleteSplit { .. }) {
                    scene.judges(self.name());
                    return self.parted(scene, after);
                }
                self.moved(scene, before, after);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn well(&self, scene: &dyn Scene) -> Result<(), String> {
        if scene.state().splits().next().is_none() {
            return Ok(());
        }
        let status = scene.planned_work().ok_or("nobody shows planned work")?;
        let goes_on = |row: &&SplitRow| row.waits.is_empty() || row.waits_ms < PATIENCE_MS;
        match status.splits.iter().find(goes_on) {
            Some(row) => Err(format!("the split of {} is not done: {row:?}", row.from)),
            None => Ok(()),
        }
    }

    fn at_the_end(&mut self, scene: &dyn Scene) -> Result<(), String> {
        let state = scene.state();
        (0..SPLIT_KEYS).try_for_each(|key| self.is_there(scene, &state, key))
    }
}

impl Split {
    fn key_written(&mut self, scene: &dyn Scene, server: Index, key: usize, value: u64) -> Result<(), String> {
        let state = scene.state();
        let instance = &scene.fleet().servers[server];
        let Some((owner, primary)) = owner(&state, key) else {
            return Ok(());
        };
        if primary == instance.address {
            let starts = instance.starts;
            let parts = state.group_named(owner).is_some_and(|group| group.failover.is_some());
            if parts && self.parting.get(&server).is_some_and(|before| *before != starts) {
                // Its successors are promoted already.
                self.written.remove(&key);
            } else {
                self.written.insert(key, Written { value, server, starts });
            }
            return Ok(());
        }
        let waits = state.splits().any(
            |(_, _, split)| matches!(&split.stage, SplitStage::Following { former } if *former == instance.address),
        );
        let mut others = state.groups().filter(|group| group.name.as_str() != owner);
        // Who makes it a primary by hand loses what it accepts.
        let waits = waits && self.parting.get(&server) == Some(&instance.starts) && !instance.promoted_by_hand;
        if waits || others.any(|group| group.primary == instance.address) {
            return Err(format!("{} accepts a write of {}, which {owner} has", instance.name, KEYS[key]));
        }
        Ok(())
    }

    fn key_deleted(&self, scene: &dyn Scene, group: GroupId, server: Index, key: usize) -> Result<(), String> {
        let state = scene.state();
        let name = state.group(group).map(|group| group.name.to_string()).unwrap_or_default();
        let address = scene.fleet().servers[server].address;
        if owner(&state, key).is_none_or(|(owner, _)| owner == name) {
            return Err(format!("{name} deletes {}, which is its own", KEYS[key]));
        }
        if scene.places_of(key).contains(&address) {
            return Err(format!("{name} deletes {}, which a proxy sends to it", KEYS[key]));
        }
        Ok(())
    }

    /// Each half has what the old primary had.
    fn parted(&mut self, scene: &dyn Scene, after: &State) -> Result<(), String> {
        // Who turns a primary into a replica by hand loses what it had not passed on.
        self.written.retain(|_, written| {
            let followed = scene.fleet().servers[written.server].follows;
            let followed = followed.and_then(|address| scene.server_at(address));
            !followed.is_some_and(|server| server.promoted_by_hand)
        });
        for key in 0..SPLIT_KEYS {
            self.is_there(scene, after, key)?;
            let Some((_, primary)) = owner(after, key) else {
                continue;
            };
            if let Some((written, server)) = self.written.get_mut(&key).zip(scene.fleet().at(primary)) {
                (written.server, written.starts) = (server, scene.fleet().servers[server].starts);
            }
        }
        Ok(())
    }

    /// The primary of a key has another address, by a failover: what it has of the key counts from now on.
    fn moved(&mut self, scene: &dyn Scene, before: &State, after: &State) {
        for key in 0..SPLIT_KEYS {
            let (old, new) = (owner(before, key), owner(after, key));
            let Some((_, primary)) = new.filter(|_| old.map(|(_, at)| at) != new.map(|(_, at)| at)) else {
                continue;
            };
            self.written.remove(&key);
            let Some(server) = scene.fleet().at(primary) else {
                continue;
            };
            if let Some(value) = scene.fleet().value(server, key) {
                let starts = scene.fleet().servers[server].starts;
                self.written.insert(key, Written { value, server, starts });
            }
        }
    }

    /// The last write of a key is at its primary, unless that process has ended since: the next one may come back without.
    fn is_there(&self, scene: &dyn Scene, state: &State, key: usize) -> Result<(), String> {
        let Some((written, (owner, primary))) = self.written.get(&key).zip(owner(state, key)) else {
            return Ok(());
        };
        let fleet = scene.fleet();
        let has_it = &fleet.servers[written.server];
        if has_it.starts != written.starts || !has_it.running {
            return Ok(());
        }
        let server = fleet.at(primary);
        let found = server.and_then(|server| fleet.value(server, key));
        // Another process may have taken its place at that moment.
        let is_other = server.is_some_and(|who| {
            who != written.server && !(fleet.servers[who].running && fleet.servers[who].was_in_sync)
        });
        // An operator may have made it a replica, and clients write to its source.
        let is_demoted = server
            .map(|server| &fleet.servers[server])
            .is_some_and(|server| server.follows.is_some() && server.ordered_to_follow_at.is_none());
        if found == Some(written.value)
            || Exemption::Race.applies(scene, is_other)
            || Exemption::ByHand.applies(scene, is_demoted)
        {
            return Ok(());
        }
        Err(format!("{primary} of {owner} has {found:?} of {}, and {} was acknowledged", KEYS[key], written.value))
    }
}

/// A former primary serves again, as a copy, once no proxy sends a key to it.
fn followed(scene: &dyn Scene, before: &State) -> Result<(), String> {
    let mut formers = before.splits().filter_map(|(_, _, split)| match &split.stage {
        SplitStage::Following { former } => Some(*former),
        _ => None,
    });
    let places: Vec<Address> = (0..SPLIT_KEYS).flat_map(|key| scene.places_of(key)).collect();
    match formers.find(|former| places.contains(former)) {
        Some(former) => Err(format!("{former} joins again, and a proxy still sends keys to it")),
        None => Ok(()),
    }
}

/// The group that has a key, and its primary.
fn owner(state: &State, key: usize) -> Option<(&str, Address)> {
    pool::owner(state, key).map(|group| (group.name.as_str(), group.primary))
}
