//! Decides the leader's next step in an open rollout.
//!
//! Decisions rest on the replicated record and the instances' observed settings, so a new leader
//! can continue a rollout. The engine's own state only serves to monitor the instances that this
//! leadership has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::{
    Address, ClockReading, DurationMs, Group, GroupId, GroupName, Instant, Revision, Role, Sightings, Timestamp,
};
use cfgserver_state::{CanaryGroup, Rollout, RolloutStage, RolloutUpdate, State};

use super::{DesiredSettings, RolloutPermit, SettingsCache, is_paused, permit_for_group};

/// Maximum number of groups that are changed concurrently.
const GROUPS_AT_ONCE: usize = 32;
/// Maximum age of the observed settings at the start of a pass over all groups.
const KNOWN_MS_MAX: DurationMs = 60_000;
/// A changed instance counts as healthy only by an INFO read at least this long after the change.
const SETTLE_MS: DurationMs = 1_000;
const LOOK_AGAIN_MS: DurationMs = 200;
const LATER_MS: DurationMs = 1_000;

/// The inputs of a rollout decision at one point in time.
pub struct RolloutView<'a> {
    pub state: &'a State,
    /// Returns the desired settings of a group's instances.
    pub desired: &'a dyn Fn(&Group) -> DesiredSettings,
    /// The instances' observed settings.
    pub observed: &'a SettingsCache,
    pub sightings: &'a dyn Sightings,
    /// Wall-clock and log time. The log time is never behind the state.
    pub times: ClockReading,
    pub now: Instant,
}

/// The leader's next action in a rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RolloutStep {
    Idle,
    /// Queries the instances' settings, except those queried within this many milliseconds.
    Ask(DurationMs),
    /// Commits the rollout's progress.
    Note(RolloutUpdate),
    /// Applies the desired settings to these groups concurrently.
    Change(Vec<GroupId>),
    /// Waits this many milliseconds, while the probe reads INFO from these groups.
    Wait(DurationMs, BTreeSet<GroupId>),
}

/// Result of changing one instance's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingsUpdateResult {
    /// The settings are in effect. Holds the error text if `CONFIG REWRITE` failed.
    Set(Result<(), String>),
    /// The instance refused a setting, or reports another value than it was given.
    Refused(String),
    /// The new values made the instance refuse clients, so a rollback was attempted. Holds the
    /// description.
    RefusedClients(String),
    /// The instance did not reply to the change.
    Unreachable(String),
    /// Nothing was sent.
    NotSent,
}

/// A changed instance that has not been observed healthy since.
#[derive(Clone, Copy, Debug)]
struct UnconfirmedChange {
    group: GroupId,
    primary: Address,
    since: Instant,
}

/// A group's status in a rollout.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GroupRolloutStatus {
    /// There is nothing to change.
    Done,
    /// The group can be changed now.
    Ready,
    /// The group must wait for a failover or an initial sync.
    Later,
    /// The group is skipped.
    Left,
}

enum RolloutHealth {
    Healthy,
    Unknown,
    Unhealthy(&'static str),
}

/// Rollout state machine of one leadership.
#[derive(Debug, Default)]
pub struct RolloutEngine {
    /// Revision at which the tracked rollout began.
    begun: Revision,
    /// When the instances' settings were last queried.
    asked: Option<Instant>,
    /// The last group handled in the current pass over all groups.
    after: Option<GroupName>,
    /// Instances that were healthy before their change.
    well: BTreeSet<Address>,
    watched: BTreeMap<Address, UnconfirmedChange>,
    /// Instances that this leadership has tried to change.
    tried: BTreeSet<Address>,
    /// The failure that stops the rollout.
    fault: Option<RolloutStage>,
    unsaved: BTreeSet<Address>,
    saved: BTreeSet<Address>,
}

impl RolloutEngine {
    /// Returns the next step of the open rollout.
    pub fn next(&mut self, look: &RolloutView<'_>) -> RolloutStep {
        let Some(rollout) = look.state.rollout().filter(|rollout| rollout.is_open()) else {
            *self = Self::default();
            return RolloutStep::Idle;
        };
        if self.begun != rollout.begun {
            *self = Self {
                begun: rollout.begun,
                ..Self::default()
            };
        }
        if self.fault.is_none() {
            self.fault = self.fallen(look);
        }
        if let Some(fault) = &self.fault {
            return self.note(fault.clone());
        }
        // It is news only of those that could not.
        self.saved.retain(|address| rollout.unsaved.contains(address));
        if !self.unsaved.is_empty() || !self.saved.is_empty() {
            return self.note(rollout.stage.clone());
        }
        if is_paused(look.state, look.times.wall) {
            return RolloutStep::Wait(LATER_MS, BTreeSet::new());
        }
        let is_old = self.asked.is_none_or(|asked| look.now.since(asked) >= KNOWN_MS_MAX);
        if is_old && self.after.is_none() && !matches!(rollout.stage, RolloutStage::Soaking { .. }) {
            self.asked = Some(look.now);
            return RolloutStep::Ask(KNOWN_MS_MAX);
        }
        match &rollout.stage {
            RolloutStage::Begun => self.choose_first(look, rollout),
            RolloutStage::First(first) => self.change_first(look, rollout, first),
            RolloutStage::Soaking { first, until } => {
                if let Some(group) = look.state.group_named(first.group.as_str())
                    && let Some((address, reason)) = ill(look, group, first)
                {
                    return self.note(stopped(group, address, reason));
                }
                match until.0.saturating_sub(look.times.log.0) {
                    0 => self.note(RolloutStage::Rest),
                    left => RolloutStep::Wait(left.min(LATER_MS), BTreeSet::new()),
                }
            }
            RolloutStage::Rest => self.change_rest(look, rollout),
            RolloutStage::Stopped { .. } | RolloutStage::Done => RolloutStep::Idle,
        }
    }

    /// Records the result of changing an instance.
    pub fn on_update_result(&mut self, group: &Group, address: Address, changed: SettingsUpdateResult, now: Instant) {
        self.tried.insert(address);
        let reason = match changed {
            SettingsUpdateResult::Set(saved) => {
                let saved = if saved.is_ok() {
                    &mut self.saved
                } else {
                    &mut self.unsaved
                };
                saved.insert(address);
                if self.well.remove(&address) {
                    let watched = UnconfirmedChange {
                        group: group.id,
                        primary: group.primary,
                        since: now,
                    };
                    self.watched.insert(address, watched);
                }
                return;
            }
            SettingsUpdateResult::NotSent => return,
            SettingsUpdateResult::Refused(text) => format!("refused: {text}"),
            SettingsUpdateResult::RefusedClients(text) => text,
            SettingsUpdateResult::Unreachable(text) => format!("did not reply: {text}"),
        };
        self.fault.get_or_insert(stopped(group, address, &reason));
    }

    fn note(&self, stage: RolloutStage) -> RolloutStep {
        RolloutStep::Note(RolloutUpdate {
            begun: self.begun,
            stage,
            unsaved: self.unsaved.clone(),
            saved: self.saved.clone(),
        })
    }

    /// Clears the pending progress after it has been committed.
    pub fn on_progress_committed(&mut self) {
        self.unsaved.clear();
        self.saved.clear();
    }

    /// Chooses the canary: the first healthy group that can be changed, or else the first that can
    /// be changed at all.
    fn choose_first(&mut self, look: &RolloutView<'_>, rollout: &Rollout) -> RolloutStep {
        let (mut chosen, mut later) = (None, false);
        for group in look.state.groups_by_name() {
            match self.place(look, rollout, group) {
                GroupRolloutStatus::Ready => {
                    let health = |address: &Address| health(look, group, *address, Instant::default());
                    let is_well = group
                        .members
                        .keys()
                        .all(|address| matches!(health(address), RolloutHealth::Healthy));
                    let is_ill = |address: &&Address| matches!(health(address), RolloutHealth::Unhealthy(_));
                    let first = || CanaryGroup {
                        group: group.name.clone(),
                        ill: group.members.keys().filter(is_ill).copied().collect(),
                    };
                    if is_well {
                        chosen = Some(first());
                        break;
                    }
                    chosen.get_or_insert_with(first);
                }
                GroupRolloutStatus::Later => later = true,
                GroupRolloutStatus::Done | GroupRolloutStatus::Left => {}
            }
        }
        match chosen {
            Some(first) => self.note(RolloutStage::First(first)),
            None if later => RolloutStep::Wait(LATER_MS, BTreeSet::new()),
            None => self.note(RolloutStage::Done),
        }
    }

    fn change_first(&mut self, look: &RolloutView<'_>, rollout: &Rollout, first: &CanaryGroup) -> RolloutStep {
        let Some(group) = look.state.group_named(first.group.as_str()) else {
            return self.note(RolloutStage::Begun);
        };
        match self.place(look, rollout, group) {
            GroupRolloutStatus::Ready => return self.change(look, vec![group.id]),
            GroupRolloutStatus::Later => return RolloutStep::Wait(LATER_MS, BTreeSet::new()),
            GroupRolloutStatus::Left => return self.note(RolloutStage::Begun),
            GroupRolloutStatus::Done => {}
        }
        if let Some((address, reason)) = ill(look, group, first) {
            return self.note(stopped(group, address, reason));
        }
        let is_unknown = |address: &Address| {
            let health = health(look, group, *address, Instant::default());
            matches!(health, RolloutHealth::Unknown) && !first.ill.contains(address)
        };
        if !self.watched.is_empty() || group.members.keys().any(is_unknown) {
            return RolloutStep::Wait(LOOK_AGAIN_MS, BTreeSet::from([group.id]));
        }
        self.note(match rollout.wanted.soak_ms {
            0 => RolloutStage::Rest,
            soak_ms => RolloutStage::Soaking {
                first: first.clone(),
                until: Timestamp(look.times.log.0.saturating_add(soak_ms)),
            },
        })
    }

    fn change_rest(&mut self, look: &RolloutView<'_>, rollout: &Rollout) -> RolloutStep {
        if !self.watched.is_empty() {
            // A value that harms instances must not reach the next groups before that is seen.
            let groups = self.watched.values().map(|watched| watched.group);
            return RolloutStep::Wait(LOOK_AGAIN_MS, groups.collect());
        }
        let after = self.after.take();
        let (mut ready, mut later) = (Vec::new(), false);
        for group in look.state.groups_by_name() {
            if after.as_ref().is_some_and(|after| group.name <= *after) {
                continue;
            }
            match self.place(look, rollout, group) {
                GroupRolloutStatus::Ready => ready.push(group.id),
                GroupRolloutStatus::Later => later = true,
                GroupRolloutStatus::Done | GroupRolloutStatus::Left => {}
            }
            if ready.len() == GROUPS_AT_ONCE {
                self.after = Some(group.name.clone());
                break;
            }
        }
        if !ready.is_empty() {
            return self.change(look, ready);
        }
        if after.is_some() {
            // Groups before this one may have become ready meanwhile.
            return RolloutStep::Wait(0, BTreeSet::new());
        }
        if later {
            return RolloutStep::Wait(LATER_MS, BTreeSet::new());
        }
        self.note(RolloutStage::Done)
    }

    fn change(&mut self, look: &RolloutView<'_>, groups: Vec<GroupId>) -> RolloutStep {
        for group in groups.iter().filter_map(|id| look.state.group(*id)) {
            let is_well = |address: &&Address| {
                matches!(
                    health(look, group, **address, Instant::default()),
                    RolloutHealth::Healthy
                )
            };
            self.well.extend(group.members.keys().filter(is_well));
        }
        RolloutStep::Change(groups)
    }

    fn place(&self, look: &RolloutView<'_>, rollout: &Rollout, group: &Group) -> GroupRolloutStatus {
        if !is_selected(look.state, &rollout.wanted.only, group) {
            return GroupRolloutStatus::Done;
        }
        let wanted = (look.desired)(group);
        let has_work = |address: &Address| {
            let seen = look.observed.get(*address);
            // Once with each roll-out: those that could not save their settings, and those that may lack a part of a value.
            let is_unsure = || seen.is_some_and(|seen| !seen.unsure(&wanted, &rollout.wanted.unsure).is_empty());
            let has_once = || rollout.unsaved.contains(address) || is_unsure();
            seen.is_some_and(|seen| !seen.differences(&wanted).is_empty())
                || !self.tried.contains(address) && has_once()
        };
        if !instances(group).iter().any(has_work) {
            return GroupRolloutStatus::Done;
        }
        // A replica that makes its first copy would pass for one that its new settings have cut off.
        let mut copies = group.members.iter().filter(|(_, member)| member.joining);
        let is_up = |address: &Address| {
            let sighting = look.sightings.sighting(group.id, *address);
            sighting.is_some_and(|sighting| !sighting.verdict.is_down())
        };
        if copies.any(|(address, _)| is_up(address)) {
            return GroupRolloutStatus::Later;
        }
        let foreign = look.sightings.foreign_sentinels(group.id, look.now);
        match permit_for_group(group, foreign.first().copied(), look.times.wall) {
            RolloutPermit::Granted => GroupRolloutStatus::Ready,
            RolloutPermit::Later => GroupRolloutStatus::Later,
            RolloutPermit::Refused(_) => GroupRolloutStatus::Left,
        }
    }

    /// Returns the stopped stage if an instance has become unhealthy since its change. Stops
    /// monitoring instances that are healthy or have left their group.
    fn fallen(&mut self, look: &RolloutView<'_>) -> Option<RolloutStage> {
        let mut fallen = None;
        self.watched.retain(|address, watched| {
            let group = look.state.group(watched.group);
            let Some(group) = group.filter(|group| group.members.contains_key(address)) else {
                return false;
            };
            if group.failover.is_some() {
                // The change may be its cause: that shows when it is over.
                return true;
            }
            let is_down = || {
                let sighting = look.sightings.sighting(group.id, *address);
                sighting.is_some_and(|sighting| sighting.verdict.is_down())
            };
            match health(look, group, *address, watched.since.plus(SETTLE_MS)) {
                RolloutHealth::Healthy => return false,
                // Replicas connect to a new primary.
                _ if group.primary != watched.primary && !is_down() => return false,
                RolloutHealth::Unknown => {}
                RolloutHealth::Unhealthy(reason) => {
                    fallen.get_or_insert(stopped(group, *address, reason));
                }
            }
            true
        });
        fallen
    }
}

/// Whether `only` selects a group, by its name or that of one of its pools. An empty list selects
/// all.
pub fn is_selected(state: &State, only: &[String], group: &Group) -> bool {
    let is_named = |name: &str| only.iter().any(|only| only == name);
    let mut pools = state.pools_of(&group.name).iter();
    only.is_empty() || is_named(group.name.as_str()) || pools.any(|pool| is_named(pool.as_str()))
}

/// Returns a group's instances in rollout order, with the primary last. Omits quarantined ones.
pub fn instances(group: &Group) -> Vec<Address> {
    let replicas = group.replicas().map(|(address, _)| *address);
    let all = replicas.chain(std::iter::once(group.primary));
    let is_ours = |address: &Address| {
        group
            .members
            .get(address)
            .is_some_and(|member| member.quarantine.is_none())
    };
    all.filter(is_ours).collect()
}

/// Whether the rollout that began at revision `begun` may change a group's instances right now.
/// `planned` is the group as it was when the step was planned; `foreign` is a foreign Sentinel that
/// monitors it.
pub fn may_change(state: &State, begun: Revision, planned: &Group, foreign: Option<Address>, wall: Timestamp) -> bool {
    let is_open = |rollout: &Arc<Rollout>| rollout.is_open() && rollout.begun == begun;
    let group = state.group(planned.id).filter(|group| group.primary == planned.primary);
    let permit = group.map(|group| permit_for_group(group, foreign, wall));
    state.rollout().is_some_and(is_open) && permit == Some(RolloutPermit::Granted) && !is_paused(state, wall)
}

fn stopped(group: &Group, instance: Address, reason: &str) -> RolloutStage {
    RolloutStage::Stopped {
        group: group.name.clone(),
        instance,
        reason: reason.into(),
    }
}

/// Returns an instance of the canary group that has become unhealthy. Ignores the group during a
/// failover, which has causes of its own.
fn ill(look: &RolloutView<'_>, group: &Group, first: &CanaryGroup) -> Option<(Address, &'static str)> {
    if group.failover.is_some() {
        return None;
    }
    let mut members = group.members.keys().filter(|address| !first.ill.contains(address));
    members.find_map(|address| match health(look, group, *address, Instant::default()) {
        RolloutHealth::Unhealthy(reason) => Some((*address, reason)),
        RolloutHealth::Healthy | RolloutHealth::Unknown => None,
    })
}

/// Returns an instance's health, judging by an INFO that is no older than `since`.
fn health(look: &RolloutView<'_>, group: &Group, address: Address, since: Instant) -> RolloutHealth {
    let Some(sighting) = look.sightings.sighting(group.id, address) else {
        return RolloutHealth::Unknown;
    };
    if sighting.verdict.is_down() {
        return RolloutHealth::Unhealthy("does not answer any more");
    }
    let is_new = sighting.last_info_at.is_some_and(|at| at >= since);
    match sighting.last_info.filter(|_| is_new) {
        None => RolloutHealth::Unknown,
        Some(info) if info.role == Role::Replica && !info.primary_link_up => {
            RolloutHealth::Unhealthy("does not replicate any more")
        }
        Some(_) => RolloutHealth::Healthy,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
