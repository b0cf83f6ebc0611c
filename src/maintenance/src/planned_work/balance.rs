//! `CFG BALANCE`: spreads primaries evenly over hosts and zones again, for example after failovers.
//!
//! The plan is computed once. Each primary that has to move gets a placement goal, which `steps.rs`
//! carries out.

mod shards;
mod spread;
mod steps;

use std::collections::BTreeMap;
use std::net::IpAddr;

use cfgserver_failover::planner::FleetLookup;
use cfgserver_model::text::count;
use cfgserver_model::{
    Address, ClockReading, DesiredPrimary, DesiredShardPrimary, GroupId, Instant, RedisClusterName, ShardNumber,
    is_default,
};
use cfgserver_protocol::BalanceRequest;
use cfgserver_redis_cluster::ClusterInput;
use cfgserver_state::{PlannedWorkChange, ShardGoalUpdates, State, Zones};
use serde::{Deserialize, Serialize};
pub use shards::spread_shards;
use spread::{Movable, spread};
pub use steps::BalanceRow;
pub(super) use steps::balance_row;

use super::goals::{check_group, goal_deadline, move_blockers};
use super::instances::GroupView;
use super::placement::may_lead;
use super::plan::in_redis_clusters;
use super::watch::fleet::GroupedReasons;
use super::{FleetObservations, MOVES_AT_ONCE};
use crate::planned_work::plan::{by_restarts, on_hold_line, proxies_follow};

/// Maximum number of hosts listed in the summary.
const NAMED: usize = 10;

/// The reply to `CFG BALANCE`: the planned moves and their impact, or the blockers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct BalancePlan {
    /// Blockers that currently prevent all moves.
    pub refused: Vec<String>,
    /// In a dry run: why the operation cannot start yet, if maintenance is disabled or paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_hold: Option<String>,
    /// Hosts whose number of primaries changes.
    pub hosts: Vec<HostChange>,
    pub moves: Vec<PrimaryMove>,
    /// How many of the moves concern Redis Cluster shards.
    #[serde(skip_serializing_if = "is_default")]
    pub shard_moves: u64,
    /// How many primaries move concurrently.
    pub moves_at_once: u64,
    /// Number of proxies that use the moving groups.
    pub proxies: u64,
    /// How many of these proxies restart for a new primary.
    pub restarts: u64,
    /// Groups that cannot move, keyed by reason.
    pub left_alone: BTreeMap<String, Vec<String>>,
}

/// The number of primaries on a host before and after a rebalance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostChange {
    /// The host's IP address.
    pub host: String,
    pub now: u64,
    /// Number of primaries after the rebalance.
    pub then: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryMove {
    pub group: String,
    pub from: String,
    pub to: String,
}

impl PrimaryMove {
    fn new(group: impl ToString, from: Address, to: Address) -> Self {
        let (group, from, to) = (group.to_string(), from.to_string(), to.to_string());
        Self { group, from, to }
    }
}

/// The group or shard whose primary may move.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PrimaryOwner {
    Group(GroupId),
    Shard(RedisClusterName, ShardNumber),
}

/// Plans a rebalance: the fewest moves after which no further move would make the hosts more even.
/// Returns the plan, and the change that starts it.
pub fn check_balance(
    state: &State,
    request: &BalanceRequest,
    seen: &dyn FleetObservations,
    times: ClockReading,
    now: Instant,
) -> (BalancePlan, PlannedWorkChange) {
    let mut plan = BalancePlan::default();
    let (mut counts, mut movable) = (BTreeMap::<IpAddr, u64>::new(), Vec::new());
    for group in state.groups() {
        *counts.entry(group.primary.ip).or_default() += 1;
        let sightings = seen.sightings(group.id);
        let look = GroupView::new(state, group, &sightings, times, now);
        match candidates(look, seen) {
            Ok(others) => {
                movable.push(Movable { group: PrimaryOwner::Group(group.id), primary: group.primary, others })
            }
            Err(why) => plan.left_alone.entry(why).or_default().push(group.name.to_string()),
        }
    }
    let pictures = state.redis_clusters().filter_map(|cluster| Some((cluster, seen.redis_cluster(&cluster.name)?)));
    let pictures: Vec<_> = pictures.collect();
    let mut evened = counts.clone();
    for (cluster, picture) in &pictures {
        let input = ClusterInput { state, cluster, snapshot: picture, times };
        picture.primaries().for_each(|(.., node)| *counts.entry(node.address.ip).or_default() += 1);
        if let Some(why) = state.observe_only_reason(cluster).or_else(|| input.instability()) {
            picture.primaries().for_each(|(.., node)| *evened.entry(node.address.ip).or_default() += 1);
            plan.left_alone.entry(why).or_default().push(cluster.name.to_string());
            continue;
        }
        for Movable { group, primary, others } in shards::evened_out(&input) {
            *evened.entry(primary.ip).or_default() += 1;
            let group = PrimaryOwner::Shard(cluster.name.clone(), group);
            movable.push(Movable { group, primary, others });
        }
    }
    let zones = Zones::of(state);
    let (moved, mut then) = spread(&movable, evened, |host| zones.of_ip(host));
    counts.keys().for_each(|host| _ = then.entry(*host).or_default());
    let until = goal_deadline(times);
    let (mut wishes, mut shards) = (BTreeMap::new(), ShardGoalUpdates::new());
    for one in &movable {
        let to = moved.get(&one.group).map_or(one.primary, |(_, to)| *to);
        match &one.group {
            PrimaryOwner::Group(id) if to != one.primary => {
                let reason = request.reason.as_str().into();
                wishes.insert(*id, Some(DesiredPrimary { to, until, reason }));
                let moved = state.group(*id).map(|group| PrimaryMove::new(&group.name, one.primary, to));
                plan.moves.extend(moved);
            }
            PrimaryOwner::Group(_) => {}
            PrimaryOwner::Shard(name, shard) => {
                let picture = pictures.iter().find(|(cluster, _)| cluster.name == *name);
                let ends = picture.and_then(|(_, picture)| picture.primary(*shard).zip(picture.node_at(to)));
                if let Some(((_, from), (id, _))) = ends.filter(|((_, from), _)| from.address != to) {
                    let wish = DesiredShardPrimary { to: id.clone(), until, spreads: true };
                    shards.entry(name.clone()).or_default().insert(*shard, Some(wish));
                    plan.moves.push(PrimaryMove::new(format_args!("{name} shard {shard}"), from.address, to));
                    plan.shard_moves += 1;
                }
            }
        }
    }
    let groups = wishes.keys().copied().collect();
    for (host, then) in then {
        let (now, host) = (counts.get(&host).map_or(0, |now| *now), host.to_string());
        plan.hosts.push(HostChange { host, now, then });
    }
    plan.hosts.retain(|host| host.now != host.then);
    plan.moves_at_once = MOVES_AT_ONCE as u64;
    plan.proxies = seen.proxies(&groups).len() as u64;
    plan.restarts = seen.restarting_proxies(&groups);
    let blockers = move_blockers(state, &groups, seen, times.wall, request.check);
    (plan.refused, plan.on_hold) = (blockers.refused, blockers.on_hold);
    (plan, PlannedWorkChange::placement_goals(wishes, shards))
}

/// Returns the replicas that are eligible to become the primary, or why the primary must stay.
fn candidates(look: GroupView<'_>, seen: &dyn FleetObservations) -> Result<Vec<Address>, String> {
    let (state, group) = (look.state, look.group);
    check_group(look, seen)?;
    let mut fit = look.successors().eligible;
    let home = state.region(group.primary);
    fit.retain(|address| may_lead(state, group, *address) && state.region(*address) == home);
    // The current primary stays in the group, so it must be able to replicate from its successor's release.
    let too_new = fit.iter().find_map(|address| look.left_behind(*address));
    fit.retain(|address| look.left_behind(*address).is_none());
    match too_new {
        Some(why) if fit.is_empty() => Err(why),
        _ => Ok(fit),
    }
}

impl BalancePlan {
    /// Formats the planned moves and their impact.
    pub fn summary(&self) -> Vec<String> {
        if self.moves.is_empty() {
            return vec!["primaries are evenly balanced".to_owned()];
        }
        let mut lines = Vec::new();
        let mut hosts: Vec<&HostChange> = self.hosts.iter().collect();
        hosts.sort_by_key(|host| std::cmp::Reverse(host.now));
        for HostChange { host, now, then } in hosts.iter().take(NAMED) {
            lines.push(format!("{host}: {} -> {then}", count(*now, "primary")));
        }
        if hosts.len() > NAMED {
            lines.push(format!("and {} (--json)", count((hosts.len() - NAMED) as u64, "more host")));
        }
        let moves = self.moves.len() as u64;
        let steps = (moves - self.shard_moves).div_ceil(self.moves_at_once.max(1));
        let (primaries, at_once) = (count(moves, "primary"), self.moves_at_once);
        let mut line = format!("  {primaries} to move, {at_once} at a time, clients wait up to 0.1 s each");
        if self.proxies > 0 {
            let (follow, steps) = (proxies_follow(self.proxies), count(steps, "step"));
            line += &format!("; {follow} in {steps}{}", by_restarts(self.restarts));
        }
        lines.push(line + &in_redis_clusters(self.shard_moves));
        let left_alone = GroupedReasons(self.left_alone.clone()).lines().into_iter();
        lines.extend(left_alone.map(|line| format!("  not moved: {line}")));
        lines.extend(on_hold_line(self.on_hold.as_deref()));
        lines
    }
}
