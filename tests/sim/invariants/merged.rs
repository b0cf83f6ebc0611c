//! A pool is merged and split while clients write. The group that the ring names has each key exactly as the clients have left it, so no
//! write is lost or doubled, and no deleted key comes back. An emptied instance takes no write. After the faults the pool gets the
//! layout that the operator wants, and serves.
//!
//! Writes that an ordinary failover or restart loses are judged elsewhere: from then on counts what the new primary has. As in a split,
//! a primary that crashes during the cutover comes back as a primary until it is detached, and loses what it accepts.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::Group;
use cfgserver_state::{Command, CommandOutcome, MergeStep, PlannedWorkChange, State};

use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::pool::{KEYS, owner};
use crate::redis::Index;

const MERGED: &str = "merge: completed";
const MERGED_AFTER_SPLIT: &str = "merge: completed after a split";
const SPLIT_AFTER_MERGE: &str = "merge: followed by a split";
const STARTED_OVER: &str = "merge: starts over";
const PURGED: &str = "merge: the copies of a cancelled one are deleted";
const ABANDONED: &str = "merge: a source is found closed";
const SPLIT_NEEDS_OPERATOR: &str = "merge: a half restarts after a split, which then waits for an operator";

/// What should be reached.
pub(crate) const MERGE_SITUATIONS: [&str; 6] =
    [MERGED, MERGED_AFTER_SPLIT, SPLIT_AFTER_MERGE, STARTED_OVER, PURGED, ABANDONED];

#[derive(Default)]
pub(super) struct Merged {
    expected: BTreeMap<usize, Expected>,
    /// When the last cutover began: a source was closed, or the failover of a split was opened.
    cutover_at: u64,
    /// When each instance last threw its data away for a full resync.
    overwritten_at: BTreeMap<Index, u64>,
    /// The instances of merged groups, until an operator uses them again.
    emptied: BTreeSet<Index>,
    /// The keys that a flush of the target may have deleted, because their source had stopped taking writes.
    flushed: BTreeSet<usize>,
    has_split: bool,
}

/// What clients have left of a key, and the primary that has it.
#[derive(Clone, Copy)]
struct Expected {
    value: Option<u64>,
    holder: Holder,
}

/// An instance's data since its last start or full resync.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Holder {
    server: Index,
    starts: u32,
    overwritten_at: Option<u64>,
}

impl Invariant for Merged {
    fn name(&self) -> &'static str {
        "a merge keeps every key"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        match fact {
            Fact::KeyChanged { server, key, found, value } => self.key_changed(scene, *server, *key, *found, *value),
            Fact::KeysFlushed { server } => {
                self.keys_flushed(scene, *server);
                Ok(())
            }
            Fact::Overwritten(overwritten) => {
                self.overwritten_at.insert(overwritten.who, scene.now());
                Ok(())
            }
            Fact::Committed { command, outcome: CommandOutcome::Done { .. }, before, after, .. }
                if after.pool_count() > 0 =>
            {
                self.committed(scene, command, before, after)?;
                self.check_primaries(scene, after)
            }
            _ => Ok(()),
        }
    }

    fn well(&self, scene: &dyn Scene) -> Result<(), String> {
        let (state, fleet) = (scene.state(), scene.fleet());
        if let Some(wanted) = scene.wanted_layout().filter(|wanted| !wanted.is_reached(&state))
            && !self.split_needs_operator(scene)
        {
            return Err(format!("the pool is not {wanted:?}: {:?}", scene.planned_work()));
        }
        if let Some(who) = self.emptied.iter().find(|who| fleet.servers[**who].is_primary()) {
            return Err(format!("{} was emptied, and is a primary", fleet.servers[*who].name));
        }
        for (key, name) in KEYS.iter().enumerate() {
            let group = group_of(&state, key);
            if !fleet.servers[primary_of(scene, group)].serves(scene.now()) {
                return Err(format!("{} does not serve", group.name));
            }
            if scene.places_of(key).iter().any(|place| *place != group.primary) {
                return Err(format!("a proxy does not send {name} to {}", group.primary));
            }
        }
        Ok(())
    }

    fn at_the_end(&mut self, scene: &dyn Scene) -> Result<(), String> {
        self.check_primaries(scene, &scene.state())
    }
}

impl Merged {
    fn holder(&self, scene: &dyn Scene, server: Index) -> Holder {
        let starts = scene.fleet().servers[server].starts;
        Holder { server, starts, overwritten_at: self.overwritten_at.get(&server).copied() }
    }

    /// Whether an instance has kept running, with its data, since before the cutover.
    fn is_undisturbed(&self, scene: &dyn Scene, who: Index) -> bool {
        let server = &scene.fleet().servers[who];
        let was_overwritten = self.overwritten_at.get(&who).is_some_and(|at| *at >= self.cutover_at);
        server.running && server.started_at < self.cutover_at && !was_overwritten
    }

    /// Whether a half has restarted before the former primary has rejoined. The split then waits for an operator to choose between
    /// their data, and must say so.
    fn split_needs_operator(&self, scene: &dyn Scene) -> bool {
        let state = scene.state();
        let has_restarted = |name: &str| {
            state.group_named(name).is_some_and(|group| !self.is_undisturbed(scene, primary_of(scene, group)))
        };
        let rows = scene.planned_work().map(|status| status.splits).unwrap_or_default();
        let needs_operator = rows.iter().any(|row| {
            let asks =
                row.waits.iter().any(|why| why.contains("--allow-old-data") || why.contains("maintenance resume"));
            asks && (has_restarted(&row.from) || has_restarted(&row.group))
        });
        if needs_operator {
            scene.judges(SPLIT_NEEDS_OPERATOR);
        }
        needs_operator
    }

    fn key_changed(
        &mut self,
        scene: &dyn Scene,
        server: Index,
        key: usize,
        found: Option<u64>,
        value: Option<u64>,
    ) -> Result<(), String> {
        let state = scene.state();
        let instance = &scene.fleet().servers[server];
        if self.emptied.contains(&server) {
            return Err(format!("{} was emptied, and accepts a write of {}", instance.name, KEYS[key]));
        }
        // A replaced primary loses what it accepts, as in any failover.
        if group_of(&state, key).primary != instance.address {
            return Ok(());
        }
        let holder = self.holder(scene, server);
        if self.expected.get(&key).is_some_and(|expected| expected.holder == holder) {
            self.compare(scene, server, key, found)?;
        }
        self.flushed.remove(&key);
        self.expected.insert(key, Expected { value, holder });
        Ok(())
    }

    /// A flush deletes the keys that the ring gives to the group, and no copy of another group's key counts.
    fn keys_flushed(&mut self, scene: &dyn Scene, server: Index) {
        let state = scene.state();
        let flushed = self.holder(scene, server);
        for (key, expected) in &mut self.expected {
            let holder = &scene.fleet().servers[expected.holder.server];
            if expected.holder == flushed {
                expected.value = None;
            } else if group_of(&state, *key).is_closing && (holder.paused_until > 0 || !holder.is_primary()) {
                // No client can tell this from a flush right after the merge.
                self.flushed.insert(*key);
            }
        }
    }

    fn committed(&mut self, scene: &dyn Scene, command: &Command, before: &State, after: &State) -> Result<(), String> {
        // An operator has given these instances to a group again.
        let joining = after.memberships().flat_map(|(_, membership)| membership.joining.keys());
        for who in joining.filter_map(|address| scene.fleet().at(*address)) {
            self.emptied.remove(&who);
        }
        match command {
            Command::OpenSplit { .. } => self.cutover_at = scene.now(),
            Command::CompleteSplit { .. } => return self.split(scene, after),
            Command::Planned { change: PlannedWorkChange::Merge { pool, group, step, .. } } => {
                let source = before.group_named(group.as_str()).unwrap();
                let merge = &before.pool(pool.as_str()).unwrap().merges[group];
                let target = before.group_named(merge.desired.into.as_str()).unwrap();
                match step {
                    MergeStep::Copy if merge.copies > 0 => scene.judges(STARTED_OVER),
                    MergeStep::Close => self.cutover_at = scene.now(),
                    MergeStep::Complete { .. } => return self.merged(scene, before, source, target),
                    MergeStep::Abandon => scene.judges(ABANDONED),
                    MergeStep::Reopen => self.flushed.clear(),
                    MergeStep::Purged if merge.copies > 0 => return purged(scene, before, source, target),
                    _ => {}
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Every instance of the target has the source's keys, because any of them may be the primary a moment later.
    fn merged(&mut self, scene: &dyn Scene, before: &State, source: &Group, target: &Group) -> Result<(), String> {
        scene.judges(if self.has_split { MERGED_AFTER_SPLIT } else { MERGED });
        let fleet = scene.fleet();
        let primary = primary_of(scene, target);
        for key in keys_of(before, source) {
            let mut expected = self.expected[&key];
            let may_be_flushed = self.flushed.remove(&key);
            for who in members(scene, target).filter(|who| self.is_undisturbed(scene, *who)) {
                let found = fleet.value(who, key);
                if found.is_some() || !may_be_flushed {
                    self.compare(scene, who, key, found)?;
                }
            }
            expected.value = fleet.value(primary, key);
            expected.holder = self.holder(scene, primary);
            self.expected.insert(key, expected);
        }
        self.emptied.extend(members(scene, source));
        Ok(())
    }

    /// Each part has what the old primary had.
    fn split(&mut self, scene: &dyn Scene, after: &State) -> Result<(), String> {
        scene.judges(SPLIT_AFTER_MERGE);
        self.has_split = true;
        for (key, expected) in &self.expected {
            let primary = primary_of(scene, group_of(after, *key));
            let is_same_holder = expected.holder == self.holder(scene, expected.holder.server);
            if is_same_holder && [expected.holder.server, primary].iter().all(|who| self.is_undisturbed(scene, *who)) {
                self.compare(scene, primary, *key, scene.fleet().value(primary, *key))?;
            }
        }
        Ok(())
    }

    /// Compares each key at its primary. After a failover or a restart, what that one has is expected from then on.
    fn check_primaries(&mut self, scene: &dyn Scene, state: &State) -> Result<(), String> {
        for key in 0..KEYS.len() {
            let group = group_of(state, key);
            let primary = primary_of(scene, group);
            if !scene.fleet().servers[primary].serves(scene.now()) {
                continue;
            }
            let (holder, value) = (self.holder(scene, primary), scene.fleet().value(primary, key));
            match self.expected.get(&key) {
                Some(expected) if expected.holder == holder => self.compare(scene, primary, key, value)?,
                // The target may yet take over with all that the source's former process had.
                Some(_) if group.is_closing => {}
                _ => _ = self.expected.insert(key, Expected { value, holder }),
            }
        }
        Ok(())
    }

    fn compare(&self, scene: &dyn Scene, who: Index, key: usize, found: Option<u64>) -> Result<(), String> {
        scene.judges(self.name());
        let (instance, name) = (&scene.fleet().servers[who].name, KEYS[key]);
        match self.expected[&key].value {
            expected if expected == found => Ok(()),
            Some(value) => Err(format!("{instance} has {found:?} of {name}, and {value} was acknowledged")),
            None => Err(format!("{instance} has {found:?} of {name}, which was deleted")),
        }
    }
}

/// A cancelled merge leaves no key in two groups, unless a crash undoes its deletions.
fn purged(scene: &dyn Scene, state: &State, source: &Group, target: &Group) -> Result<(), String> {
    let primary = primary_of(scene, target);
    let server = &scene.fleet().servers[primary];
    let writer =
        state.merges().find(|(_, name, _)| **name == source.name).and_then(|(.., merge)| merge.writer.as_ref());
    if !server.serves(scene.now()) || writer.is_none_or(|writer| writer.process != server.run_id()) {
        return Ok(());
    }
    scene.judges(PURGED);
    match keys_of(state, source).find(|key| scene.fleet().value(primary, *key).is_some()) {
        Some(key) => Err(format!("{} keeps a copy of {} after the merge was cancelled", server.name, KEYS[key])),
        None => Ok(()),
    }
}

fn group_of(state: &State, key: usize) -> &Group {
    owner(state, key).expect("the pool stays")
}

fn keys_of(state: &State, group: &Group) -> impl Iterator<Item = usize> {
    (0..KEYS.len()).filter(|key| group_of(state, *key).id == group.id)
}

fn primary_of(scene: &dyn Scene, group: &Group) -> Index {
    scene.fleet().at(group.primary).expect("instances keep their addresses")
}

/// The instances that a failover may promote.
fn members(scene: &dyn Scene, group: &Group) -> impl Iterator<Item = Index> {
    let members = group.members.iter().filter(|(_, member)| member.quarantine.is_none());
    members.filter_map(|(address, _)| scene.fleet().at(*address))
}
