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

use super::{DesiredSettings, RolloutPermit, RolloutTarget, SettingsCache, is_paused};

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
    Change(Vec<RolloutTarget>),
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
#[derive(Clone, Debug)]
struct UnconfirmedChange {
    /// The instance's group as it was at the time of the change.
    group: RolloutTarget,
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
            *self = Self { begun: rollout.begun, ..Self::default() };
        }
        if self.fault.is_none() {
            self.fault = self.fallen(look);
        }
        if let Some(fault) = &self.fault {
            return self.note(fault.clone());
        }
        // A successful CONFIG REWRITE needs a log entry only for instances that are recorded as unsaved.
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
                if let Some(group) = &RolloutTarget::named(look.state, &first.group)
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
    pub fn on_update_result(
        &mut self,
        group: &RolloutTarget,
        address: Address,
        changed: SettingsUpdateResult,
        now: Instant,
    ) {
        self.tried.insert(address);
        let reason = match changed {
            SettingsUpdateResult::Set(saved) => {
                let saved = if saved.is_ok() { &mut self.saved } else { &mut self.unsaved };
                saved.insert(address);
                if self.well.remove(&address) {
                    let watched = UnconfirmedChange { group: group.clone(), since: now };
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
        for group in &RolloutTarget::all(look.state) {
            match self.place(look, rollout, group) {
                GroupRolloutStatus::Ready => {
                    let health = |address: &Address| health(look, group, *address, Instant::default());
                    let members = group.instances();
                    // Spares make a poor canary: they have no clients, so a harmful value would hardly show.
                    let is_well = group.primary().is_some()
                        && members.iter().all(|address| matches!(health(address), RolloutHealth::Healthy));
                    let is_ill = |address: &&Address| matches!(health(address), RolloutHealth::Unhealthy(_));
                    let first =
                        || CanaryGroup { group: group.name(), ill: members.iter().filter(is_ill).copied().collect() };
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
        let Some(group) = &RolloutTarget::named(look.state, &first.group) else {
            return self.note(RolloutStage::Begun);
        };
        match self.place(look, rollout, group) {
            GroupRolloutStatus::Ready => return self.change(look, vec![group.clone()]),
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
        if !self.watched.is_empty() || group.instances().iter().any(is_unknown) {
            return RolloutStep::Wait(LOOK_AGAIN_MS, BTreeSet::from_iter(group.group_id()));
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
            // Wait until the changed instances are seen healthy, so that a harmful value does not reach more groups.
            let groups = self.watched.values().filter_map(|watched| watched.group.group_id());
            return RolloutStep::Wait(LOOK_AGAIN_MS, groups.collect());
        }
        let after = self.after.take();
        let (mut ready, mut later) = (Vec::new(), false);
        for group in &RolloutTarget::all(look.state) {
            if after.as_ref().is_some_and(|after| group.name() <= *after) {
                continue;
            }
            match self.place(look, rollout, group) {
                GroupRolloutStatus::Ready => ready.push(group.clone()),
                GroupRolloutStatus::Later => later = true,
                GroupRolloutStatus::Done | GroupRolloutStatus::Left => {}
            }
            if ready.len() == GROUPS_AT_ONCE {
                self.after = Some(group.name());
                break;
            }
        }
        if !ready.is_empty() {
            return self.change(look, ready);
        }
        if after.is_some() {
            // Start another pass: groups earlier in the order may have become ready meanwhile.
            return RolloutStep::Wait(0, BTreeSet::new());
        }
        if later {
            return RolloutStep::Wait(LATER_MS, BTreeSet::new());
        }
        self.note(RolloutStage::Done)
    }

    fn change(&mut self, look: &RolloutView<'_>, groups: Vec<RolloutTarget>) -> RolloutStep {
        for group in &groups {
            let is_well = |address: &&Address| {
                matches!(health(look, group, **address, Instant::default()), RolloutHealth::Healthy)
            };
            self.well.extend(group.instances().iter().filter(is_well));
        }
        RolloutStep::Change(groups)
    }

    fn place(&self, look: &RolloutView<'_>, rollout: &Rollout, group: &RolloutTarget) -> GroupRolloutStatus {
        if !group.is_selected(look.state, &rollout.wanted.only) {
            return GroupRolloutStatus::Done;
        }
        let wanted = group.desired(look.desired);
        let has_work = |address: &Address| {
            let seen = look.observed.get(*address);
            // Try an instance once per rollout if it could not save its settings, or may lack part of a value.
            let is_unsure = || seen.is_some_and(|seen| !seen.unsure(&wanted, &rollout.wanted.unsure).is_empty());
            let has_once = || rollout.unsaved.contains(address) || is_unsure();
            seen.is_some_and(|seen| !seen.differences(&wanted).is_empty())
                || !self.tried.contains(address) && has_once()
        };
        if !group.instances().iter().any(has_work) {
            return GroupRolloutStatus::Done;
        }
        if group.has_newcomer(look.sightings) {
            return GroupRolloutStatus::Later;
        }
        match group.permit(look.state, look.sightings, (look.now, look.times.wall)) {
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
            let group = watched.group.in_state(look.state);
            let Some(group) = &group.filter(|group| group.instances().contains(address)) else {
                return false;
            };
            if group.is_failing_over() {
                // The change may have caused the failover, so keep watching the instance until that is over.
                return true;
            }
            let is_down = || group.health(look.sightings, *address).is_some_and(|health| health.is_down);
            match health(look, group, *address, watched.since.plus(SETTLE_MS)) {
                RolloutHealth::Healthy => return false,
                // After a change of primary the replicas reconnect, which is no fault of the new settings.
                _ if group.primary() != watched.group.primary() && !is_down() => return false,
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

/// Whether the rollout that began at revision `begun` may change an instance right now. `planned`
/// is its group as it was when the step was planned.
pub fn may_change(
    (state, sightings): (&State, &dyn Sightings),
    begun: Revision,
    (planned, address): (&RolloutTarget, Address),
    (now, wall): (Instant, Timestamp),
) -> bool {
    let is_open = |rollout: &Arc<Rollout>| rollout.is_open() && rollout.begun == begun;
    // The instance may have left its group or been quarantined since the step was planned.
    let is_same = |group: &RolloutTarget| group.primary() == planned.primary() && group.instances().contains(&address);
    let group = planned.in_state(state).filter(is_same);
    let permit = group.map(|group| group.permit(state, sightings, (now, wall)));
    state.rollout().is_some_and(is_open) && permit == Some(RolloutPermit::Granted) && !is_paused(state, wall)
}

fn stopped(group: &RolloutTarget, instance: Address, reason: &str) -> RolloutStage {
    RolloutStage::Stopped { group: group.name(), instance, reason: reason.into() }
}

/// Returns an instance of the canary group that has become unhealthy. Ignores the group during a
/// failover, which has causes of its own.
fn ill(look: &RolloutView<'_>, group: &RolloutTarget, first: &CanaryGroup) -> Option<(Address, &'static str)> {
    if group.is_failing_over() {
        return None;
    }
    let mut members = group.instances().into_iter().filter(|address| !first.ill.contains(address));
    members.find_map(|address| match health(look, group, address, Instant::default()) {
        RolloutHealth::Unhealthy(reason) => Some((address, reason)),
        RolloutHealth::Healthy | RolloutHealth::Unknown => None,
    })
}

/// Returns an instance's health, judging by an INFO that is no older than `since`.
fn health(look: &RolloutView<'_>, group: &RolloutTarget, address: Address, since: Instant) -> RolloutHealth {
    let Some(health) = group.health(look.sightings, address) else {
        return RolloutHealth::Unknown;
    };
    if health.is_down {
        return RolloutHealth::Unhealthy("stopped responding");
    }
    match health.info.filter(|(_, at)| *at >= since) {
        None => RolloutHealth::Unknown,
        Some((info, _)) if info.role == Role::Replica && !info.primary_link_up => {
            RolloutHealth::Unhealthy("stopped replicating")
        }
        Some(_) if health.refuses_clients => RolloutHealth::Unhealthy("refuses writes or connections"),
        Some(_) => RolloutHealth::Healthy,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
