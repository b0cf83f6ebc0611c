//! Computes the next steps for primaries with a placement goal from a rebalance or region switch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::text::{count, until};
use cfgserver_model::{Address, ClockReading, DesiredPrimary, DurationMs, Group, GroupId, Timestamp};
use cfgserver_state::{PlannedWorkChange, Regions, State};
use serde::{Deserialize, Serialize};

use crate::planned_work::MoveCause;
use crate::planned_work::document::PlannedRow;
use crate::planned_work::placement::PlacementGoal;
use crate::planned_work::watch::fleet::{ReconcilePass, begin_move};
use crate::planned_work::watch::{PlannedStep, PlannedWorkReconciler, is_switching_over};

/// Maximum number of groups that leave their region concurrently.
const BATCH_MAX: usize = 50;
/// Maximum time that a step waits for the proxies of the previous step. An agent reports only once
/// its proxy may restart again; moving earlier would stall the clients of another pool behind that
/// proxy until then.
const LAST_STEP_MS: DurationMs = 10_000;

/// Status of a rebalance or region switch in `CFG CHANGES`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct BalanceRow {
    /// The target regions, comma-separated; empty if the primaries stay in their regions.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub region: String,
    /// Number of primaries left to move.
    pub left: u64,
    /// Deadline after which the remaining primaries stay, in milliseconds since the Unix epoch.
    pub until_ms: Timestamp,
    /// The operator's reason.
    pub reason: String,
    /// Reasons why the next step is waiting.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<String>,
    /// Time since the last progress.
    pub waits_ms: DurationMs,
}

impl PlannedRow for BalanceRow {
    fn waits(&self) -> (&[String], DurationMs) {
        (&self.waits, self.waits_ms)
    }

    fn without_progress(&mut self) {
        self.waits_ms = self.rounded_wait();
    }

    fn line(&self, wall: Timestamp) -> String {
        let (left, end) = (count(self.left, "primary"), until(self.until_ms, wall));
        let what = match self.region.as_str() {
            "" => "rebalancing primaries".to_owned(),
            region => format!("moving primaries to region {region}"),
        };
        let line = format!("{what}: {left} left to move, {end}");
        if self.reason.is_empty() { line } else { format!("{line} ({})", self.reason) }
    }
}

/// Builds the status row from the replicated state; `None` if no primary is left to move.
pub(crate) fn balance_row(state: &State) -> Option<BalanceRow> {
    let shards = || {
        let wishes = state.redis_clusters().flat_map(|cluster| cluster.work.wishes.values());
        wishes.filter(|wish| wish.spreads)
    };
    let of_group = state.placement_goals().next().map(|(_, wish)| (wish.until, wish.reason.to_string()));
    let (until_ms, reason) = of_group.or_else(|| Some((shards().next()?.until, String::new())))?;
    let regions = state.placement_goals().filter_map(|(group, wish)| region_left(state, group, wish.to));
    let regions = Vec::from_iter(BTreeSet::from_iter(regions));
    Some(BalanceRow {
        left: (state.placement_goals().count() + shards().count()) as u64,
        until_ms,
        reason,
        region: regions.join(", "),
        ..BalanceRow::default()
    })
}

impl PlannedWorkReconciler {
    /// Adds the next steps of a rebalance or region switch, and returns its status row.
    pub(crate) fn poll_placement_goals(&mut self, fleet: &mut ReconcilePass<'_>) -> Option<BalanceRow> {
        let mut row = balance_row(fleet.state)?;
        let now = fleet.now;
        self.recent_goal_moves.retain(|_, at| now.since(*at) < LAST_STEP_MS);
        let wishes = fleet.state.placement_goals().map(|(group, _)| group.id);
        let groups: BTreeSet<GroupId> = wishes.chain(self.recent_goal_moves.keys().copied()).collect();
        let mut reasons = fleet.proxy_blockers(&groups);
        let may_move = reasons.is_empty();
        let clusters = fleet.state.redis_clusters();
        for cluster in clusters.filter(|cluster| cluster.work.wishes.values().any(|wish| wish.spreads)) {
            let picture = fleet.seen.redis_cluster(&cluster.name).filter(|picture| picture.waits_ms > 0);
            let waits = picture.iter().flat_map(|picture| &picture.waits);
            waits.for_each(|why| reasons.add(&cluster.name, why));
        }
        let (mut ended, mut ready) = (BTreeMap::new(), Vec::new());
        for (group, wish) in fleet.state.placement_goals() {
            if is_over(group, wish, fleet.times) {
                ended.insert(group.id, None);
            } else if let Some(why) = self.move_blocker(fleet, group) {
                // Do not report the group's own switchover as a reason for waiting.
                if !is_switching_over(group) {
                    reasons.add(&group.name, why);
                }
            } else if PlacementGoal::highest_priority(fleet.state, group) != Some(PlacementGoal::Spread(wish.to)) {
                reasons.add(&group.name, "waiting for another maintenance operation");
            } else if may_move {
                let seen = fleet.seen.sightings(group.id);
                match PlacementGoal::Spread(wish.to).destination(fleet.view(group, &seen).with_user_check(fleet.seen)) {
                    Ok(to) => ready.push((group, to)),
                    Err(why) => {
                        reasons.add(&group.name, why);
                        self.refresh(fleet, group.id);
                    }
                }
            }
        }
        let known = fleet.steps.len();
        begin_moves(fleet, &ready);
        for step in &fleet.steps[known..] {
            if let PlannedStep::Move { group, .. } = step {
                self.recent_goal_moves.insert(*group, now);
            }
        }
        if !ended.is_empty() {
            self.commit_goals(fleet, PlannedWorkChange::Wish { groups: ended });
        }
        row.waits = reasons.lines();
        let stood_ms = self.time_without_progress(row.left, fleet.now);
        row.waits_ms = if row.waits.is_empty() { 0 } else { stood_ms };
        Some(row)
    }
}

/// Starts the next moves. The groups of one pool leave their region together, so that each proxy
/// restarts only once.
fn begin_moves(fleet: &mut ReconcilePass<'_>, ready: &[(&Arc<Group>, Address)]) {
    let state = fleet.state;
    let leaves = |group: &Group, to: Address| region_left(state, group, to).is_some();
    let pool = |group: &Group| state.pools_of(&group.name).first();
    let first = ready.iter().find(|(group, to)| leaves(group, *to));
    let Some((first, _)) = first.filter(|_| fleet.move_budget > 0) else {
        return ready.iter().for_each(|(group, to)| begin_move(fleet, group.id, *to, false, MoveCause::Wish));
    };
    let batch = ready.iter().filter(|(group, to)| leaves(group, *to) && pool(group) == pool(first));
    let batch: Vec<_> = batch.take(BATCH_MAX).collect();
    fleet.move_budget = fleet.move_budget.max(batch.len());
    batch.into_iter().for_each(|(group, to)| begin_move(fleet, group.id, *to, false, MoveCause::Wish));
}

/// Returns the target's region if it differs from that of the current primary.
fn region_left<'a>(state: &'a State, group: &Group, to: Address) -> Option<&'a str> {
    let regions = Regions::of(state)?;
    let region = regions.of_ip(to.ip);
    (region != regions.of_ip(group.primary.ip)).then_some(region)
}

/// Whether a placement goal has expired, or its target is gone or quarantined.
fn is_over(group: &Group, wish: &DesiredPrimary, times: ClockReading) -> bool {
    let member = group.members.get(&wish.to);
    let is_here = member.is_some_and(|member| member.quarantine.is_none());
    !is_here || times.log >= wish.until
}
