//! Computes the next steps of splits.

use cfgserver_model::text::shell;
use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::pools::{Pool, PoolName, Split, SplitStage};
use cfgserver_model::{Address, DurationMs, FailoverRegion, Group, GroupId, GroupName, Instant, Revision, RunId};
use cfgserver_state::{Command, PlannedWorkChange, SplitChange, State};

use super::cleaning::{CleanupBatch, CleanupResult, ScanPosition, lacks_data};
use super::{SplitPhase, SplitRow, split_rows};
use crate::planned_work::MoveCause;
use crate::planned_work::instances::incomplete_data_reason;
use crate::planned_work::placement::may_lead;
use crate::planned_work::watch::fleet::{GroupedReasons, ReconcilePass, begin_move};
use crate::planned_work::watch::{LastValues, PlannedWorkReconciler, is_switching_over};
use crate::planned_work::{KeyPace, PlannedStep};

/// Maximum number of groups that cut over together. Proxies restart once for all of them.
const SPLITS_AT_ONCE: usize = 64;
/// Backoff after a failed cleanup batch.
const FAILED_MS: DurationMs = 1_000;
/// Time after which a cleanup batch without a result counts as lost.
const PART_MS_MAX: DurationMs = 30_000;
const UNKNOWN_NAMES: &str = "has not picked up the new servers yet";

/// Progress of splits, kept for the duration of one leadership.
#[derive(Debug, Default)]
pub(crate) struct SplitTracker {
    pub(crate) rows: Vec<SplitRow>,
    cleaning: BTreeMap<(GroupName, GroupId), CleanupProgress>,
    reached: LastValues<GroupName, (Revision, u64)>,
    committed: LastValues<GroupName, Revision>,
    /// Former primaries of the groups that had cut over as of the last poll.
    formers: BTreeSet<Address>,
}

/// Progress of one group's cleanup scan.
#[derive(Debug, Default)]
struct CleanupProgress {
    next: Option<ScanPosition>,
    /// Run id of the scanned process. A scan position is meaningless in another one.
    of: Option<RunId>,
    is_done: bool,
    seen: u64,
    deleted: u64,
    unsure: u64,
    pace: KeyPace,
    /// Start time of the batch in flight.
    began: Option<Instant>,
    rests_until: Instant,
    fault: Option<String>,
}

/// One split during a poll, and the reasons why its next step is waiting.
struct PolledSplit<'a> {
    pool: &'a Pool,
    name: &'a GroupName,
    split: &'a Split,
    reasons: GroupedReasons,
}

/// The two instances that a split promotes at the same time.
struct SplitCutover {
    group: GroupId,
    to: Address,
    twin: Address,
}

impl PlannedWorkReconciler {
    /// Whether a group has cut over since the last poll. Its clients wait until the former primary
    /// closes their connections.
    pub(crate) fn has_new_cutover(&self, state: &State) -> bool {
        formers(state).any(|former| !self.splitting.formers.contains(&former))
    }

    /// Schedules an immediate poll after a visit to a split's former primary, whose clients are
    /// waiting.
    pub(crate) fn hurry_after_cutover(&mut self, visited: Address, now: Instant) {
        if self.splitting.formers.contains(&visited) {
            self.poll_at = now;
        }
    }

    /// Handles the result of one cleanup batch.
    pub fn on_cleanup_result(&mut self, order: &CleanupBatch, result: Result<CleanupResult, String>, now: Instant) {
        let key = (order.split.clone(), order.group);
        let progress = self.splitting.cleaning.get_mut(&key);
        let Some(progress) = progress.filter(|progress| progress.of == order.process) else {
            return;
        };
        progress.began = None;
        match result {
            Ok(part) => {
                progress.seen += part.scanned;
                progress.deleted += part.deleted;
                progress.unsure += part.unsure;
                progress.is_done = part.next.is_none();
                (progress.next, progress.fault) = (part.next, None);
                progress.pace = part.pace;
            }
            Err(why) => {
                progress.fault = Some(why);
                progress.rests_until = now.plus(FAILED_MS);
            }
        }
    }

    /// Adds the next steps of all splits. Returns `true` if there are no splits.
    pub(crate) fn poll_splits(&mut self, fleet: &mut ReconcilePass<'_>) -> bool {
        let state = fleet.state;
        let mut rows = split_rows(state);
        if rows.is_empty() {
            self.splitting = SplitTracker::default();
            return true;
        }
        let mut known = std::mem::take(&mut self.splitting);
        let (mut ready, mut held) = (BTreeMap::<&PoolName, Vec<SplitCutover>>::new(), BTreeSet::new());
        let mut parting = BTreeSet::new();
        for (row, (pool, name, split)) in rows.iter_mut().zip(state.splits()) {
            let mut looked = PolledSplit { pool, name, split, reasons: GroupedReasons::default() };
            match &split.stage {
                SplitStage::Copying => {
                    let is_next = parting.insert(&split.from) && !has_former(state, split);
                    let part = match is_next {
                        true => self.look_at_copies(fleet, &mut looked),
                        false => None,
                    };
                    match part {
                        Some(part) => ready.entry(&pool.name).or_default().push(part),
                        // Hold the pool's other splits too, so that proxies restart only once for all of them.
                        None if is_next => _ = held.insert(&pool.name),
                        None => looked.reasons.add(&split.from, "waiting for another part of its split"),
                    }
                }
                SplitStage::Following { .. } => self.look_at_followers(fleet, &mut looked, &mut known),
                SplitStage::Cleaning { left } => self.look_at_cleaning(fleet, &mut looked, &mut known, left, row),
            }
            row.waits = looked.reasons.lines();
            let reached = (split.version, row.keys_seen);
            row.waits_ms = match row.waits.is_empty() {
                true => 0,
                false => fleet.now.since(known.reached.since(name.clone(), reached, fleet.now)),
            };
        }
        let may_begin = fleet.move_budget > 0;
        let partings = ready.into_iter().filter(|(pool, _)| may_begin && !held.contains(pool));
        for SplitCutover { group, to, twin } in partings.flat_map(|(_, some)| some).take(SPLITS_AT_ONCE) {
            fleet.move_budget = 0;
            fleet.steps.push(PlannedStep::Part { group, to, twin });
        }
        known.rows = rows;
        known.formers = formers(state).collect();
        self.splitting = known;
        false
    }

    /// Handles the sync phase. Returns the two instances to promote, once all new replicas are in
    /// sync and all proxies know the new server names.
    fn look_at_copies(&mut self, fleet: &mut ReconcilePass<'_>, looked: &mut PolledSplit<'_>) -> Option<SplitCutover> {
        let (state, split) = (fleet.state, looked.split);
        let group = state.group_named(split.from.as_str())?.clone();
        // Wait for lagging proxies: the next primary of one half may be an earlier primary of the whole group, and a
        // proxy that still has its address would write all keys there.
        let of = BTreeSet::from([group.id]);
        looked.reasons = fleet.lagging_proxies(&of, &split.ignored_proxies);
        if state.membership(group.id).is_some_and(|membership| membership.is_active()) {
            looked.reasons.add(&group.name, "new instances join first");
            return None;
        }
        if let Some(why) = self.move_blocker(fleet, &group) {
            // Do not report the group's own switchover as a reason for waiting.
            if !is_switching_over(&group) {
                looked.reasons.add(&group.name, why);
            }
            return None;
        }
        let seen = fleet.seen.sightings(group.id);
        for address in &split.instances {
            if !group.members.contains_key(address) {
                let why = format!(
                    "is not an instance of {}: cfgserver replica add {} {address}",
                    group.name,
                    shell::operand(&group.name)
                );
                looked.reasons.add(address, why);
            } else if let Some(fault) = incomplete_data_reason(&group, &seen, *address) {
                looked.reasons.add(address, fault);
                self.refresh(fleet, group.id);
            }
        }
        for proxy in fleet.seen.behind(&looked.pool.name, split.names, &split.ignored_proxies) {
            looked.reasons.add(format!("proxy {proxy}"), UNKNOWN_NAMES);
        }
        fleet.add_unreachable_proxies(&of, &split.ignored_proxies, &mut looked.reasons);
        if !self.knows_proxies(fleet.now) || !looked.reasons.is_empty() {
            return None;
        }
        let look = fleet.view(&group, &seen);
        let successors = look.successors();
        let parts = |address: &Address| {
            let mut splits = state.splits().filter(|(_, _, other)| other.from == split.from);
            splits.any(|(_, _, other)| other.instances.contains(address))
        };
        let may_lead = |address: &Address| may_lead(state, &group, *address);
        let stays = |address: &Address| !parts(address) && may_lead(address);
        let may_leave = group.config.failover_region != FailoverRegion::Same;
        // The remaining half may move to another region if the only local replicas belong to the new group.
        let abroad = || look.remote_successor(stays).filter(|_| may_leave);
        // Prefer a successor whose release all members can replicate from: the former primary rejoins as its replica.
        let keeps_all = |address: &Address| stays(address) && look.left_behind(*address).is_none();
        let to = successors.best_of(keeps_all);
        let to = to.or_else(|| successors.best_of(stays)).or_else(abroad);
        let Some(to) = to else {
            looked.reasons.add(&group.name, successors.describe_ineligible());
            return None;
        };
        if let Some(why) = look.left_behind(to) {
            looked.reasons.add(&group.name, why);
            return None;
        }
        if parts(&group.primary) {
            begin_move(fleet, group.id, to, false, MoveCause::Split);
            return None;
        }
        let is_its = |address: &Address| split.instances.contains(address) && may_lead(address);
        let look = look.for_twin();
        let mut successors = look.successors();
        let twin = successors.best_of(is_its).or_else(|| look.remote_successor(is_its));
        if twin.is_none() {
            successors.ineligible.retain(|address, _| is_its(address));
            let why = match successors.ineligible.is_empty() {
                true => "they are drained or leaving".to_owned(),
                false => successors.describe_ineligible(),
            };
            let why = format!("none of its instances can be the primary: {why}");
            looked.reasons.add(looked.name, why);
        }
        let group = group.id;
        twin.map(|twin| SplitCutover { group, to, twin })
    }

    /// Handles the phase after the cutover: commits once all proxies have switched to the two
    /// primaries.
    fn look_at_followers(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
        looked: &mut PolledSplit<'_>,
        known: &mut SplitTracker,
    ) {
        let groups = groups_of(fleet, looked);
        let ignored = &looked.split.ignored_proxies;
        let ids = groups.iter().map(|group| group.id).collect();
        looked.reasons = fleet.lagging_proxies(&ids, ignored);
        fleet.add_unreachable_proxies(&ids, ignored, &mut looked.reasons);
        for group in &groups {
            if let Some(why) = self.move_blocker(fleet, group) {
                looked.reasons.add(&group.name, why);
            }
        }
        if looked.reasons.is_empty() && self.knows_proxies(fleet.now) {
            let on = looked.split.version;
            commit(fleet, looked, known, SplitChange::Followed { on });
        }
    }

    /// Handles the cleanup phase, in which each half deletes the other's keys.
    fn look_at_cleaning(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
        looked: &mut PolledSplit<'_>,
        known: &mut SplitTracker,
        left: &BTreeSet<GroupName>,
        row: &mut SplitRow,
    ) {
        let groups = groups_of(fleet, looked);
        let ids = groups.iter().map(|group| group.id).collect();
        looked.reasons = fleet.lagging_proxies(&ids, &looked.split.ignored_proxies);
        let mut others = fleet.state.splits().filter(|(_, name, _)| *name != looked.name);
        if others
            .any(|(_, _, other)| other.from == looked.split.from && !matches!(other.stage, SplitStage::Cleaning { .. }))
        {
            looked.reasons.add(&looked.split.from, "waiting for another part of its split to leave");
        }
        for group in &groups {
            if let Some(why) = lacks_data(fleet.state, group, &fleet.seen.sightings(group.id)) {
                looked.reasons.add(&group.name, why);
            }
        }
        let may_clean = looked.reasons.is_empty();
        let chars = fleet.seen.chars(&looked.pool.name, &looked.split.ignored_proxies);
        let mut waits_for_proxies = !left.is_empty();
        for group in &groups {
            let progress = known.cleaning.entry((looked.name.clone(), group.id)).or_default();
            row.keys_seen += progress.seen;
            row.keys_deleted += progress.deleted;
            if !left.contains(&group.name) {
                continue;
            }
            if progress.is_done && progress.unsure > 0 {
                if chars.is_none() {
                    // The two halves keep the same unplaceable keys: take the maximum, not the sum.
                    row.keys_unsure = row.keys_unsure.max(progress.unsure);
                    continue;
                }
                // All proxies have now reported how they route the unplaceable keys, so scan again.
                *progress = CleanupProgress::default();
            }
            waits_for_proxies = false;
            let process = group.primary_member().and_then(|member| member.run_id.clone());
            if progress.of != process {
                *progress = CleanupProgress { of: process, ..CleanupProgress::default() };
            }
            if progress.is_done {
                let (on, group) = (looked.split.version, group.name.clone());
                commit(fleet, looked, known, SplitChange::Cleaned { on, group });
                return;
            }
            if let Some(why) = self.move_blocker(fleet, group) {
                looked.reasons.add(&group.name, why);
                continue;
            }
            let joins = fleet.state.membership(group.id).filter(|membership| membership.is_active());
            if joins.is_some() {
                // Deleting many keys now could force a joining instance into a full resync.
                looked.reasons.add(&group.name, "new instances join first");
                continue;
            }
            if let Some(fault) = &progress.fault {
                looked.reasons.add(&group.name, fault);
            }
            progress.began = progress.began.filter(|began| fleet.now.since(*began) < PART_MS_MAX);
            if !may_clean || progress.began.is_some() || fleet.now < progress.rests_until {
                continue;
            }
            progress.began = Some(fleet.now);
            fleet.steps.push(PlannedStep::Clean(CleanupBatch {
                group: group.id,
                pool: looked.pool.name.clone(),
                split: looked.name.clone(),
                process: progress.of.clone(),
                from: progress.next.clone(),
                pace: progress.pace,
                chars,
            }));
        }
        if waits_for_proxies {
            row.phase = SplitPhase::Unsure;
        }
    }
}

/// Returns the former primaries that stay out of their groups until the proxies have switched.
fn formers(state: &State) -> impl Iterator<Item = Address> {
    state.splits().filter_map(|(_, _, split)| match split.stage {
        SplitStage::Following { former } => Some(former),
        _ => None,
    })
}

/// Whether the former primary from an earlier split of the same group is still waiting to rejoin.
fn has_former(state: &State, split: &Split) -> bool {
    let mut splits = state.splits();
    splits.any(|(_, _, other)| other.from == split.from && matches!(other.stage, SplitStage::Following { .. }))
}

fn groups_of(fleet: &ReconcilePass<'_>, looked: &PolledSplit<'_>) -> Vec<std::sync::Arc<Group>> {
    let names = [&looked.split.from, looked.name];
    let groups = names.into_iter().filter_map(|name| fleet.state.group_named(name.as_str()));
    groups.cloned().collect()
}

/// Commits a step once, and retries later if it had no effect.
fn commit(fleet: &mut ReconcilePass<'_>, looked: &PolledSplit<'_>, known: &mut SplitTracker, change: SplitChange) {
    if known.committed.is_due(looked.name.clone(), looked.split.version, fleet.now) {
        let change = PlannedWorkChange::Split { pool: looked.pool.name.clone(), group: looked.name.clone(), change };
        fleet.steps.push(PlannedStep::Commit(Command::Planned { change }));
    }
}
