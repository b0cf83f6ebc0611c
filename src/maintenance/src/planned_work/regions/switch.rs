//! Preflight checks and plan of `CFG REGION SWITCH` and `HOME`: which primaries move to another
//! region, and all blockers.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::pools::{JoinedPair, PoolName};
use cfgserver_model::text::{count, count_with_verb};
use cfgserver_model::{Address, ClockReading, DesiredPrimary, Group, GroupId, Instant};
use cfgserver_protocol::SwitchRequest;
use cfgserver_state::{Regions, State};
use serde::{Deserialize, Serialize};

use super::StayingGroups;
use crate::planned_work::goals::{check_group, goal_deadline, move_blockers};
use crate::planned_work::instances::GroupView;
use crate::planned_work::placement::may_lead;
use crate::planned_work::plan::{by_restarts, on_hold_line, proxies_follow};
use crate::planned_work::watch::fleet::GroupedReasons;
use crate::planned_work::{FleetObservations, InstanceSettings};

/// The reply to `CFG REGION SWITCH`: the planned moves and their impact, or the blockers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SwitchPlan {
    /// The target region; empty for `HOME`.
    pub to: String,
    /// Blockers that currently prevent all moves.
    pub refused: Vec<String>,
    /// In a dry run: why the operation cannot start yet, if maintenance is disabled or paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_hold: Option<String>,
    /// Number of groups whose primary moves.
    pub moves: u64,
    /// Groups that cannot move, keyed by reason. If there are any, nothing moves without `PARTLY`.
    pub stays: StayingGroups,
    /// Number of groups whose pending switch to another region is cancelled.
    pub taken_back: u64,
    /// Joined pools whose side in the target region becomes the decider.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub joined: BTreeSet<PoolName>,
    /// Number of proxies that use the moving groups.
    pub proxies: u64,
    /// How many of these proxies restart for a new primary.
    pub restarts: u64,
    /// Number of cfgserver nodes in the target region, and in total.
    pub nodes: (u64, u64),
}

/// Runs the preflight checks of a region switch. Returns the plan, and the placement goals that
/// start it; `None` cancels a group's goal.
pub fn check_switch(
    state: &State,
    request: &SwitchRequest,
    seen: &dyn FleetObservations,
    settings: &BTreeMap<Address, InstanceSettings>,
    times: ClockReading,
    now: Instant,
) -> (SwitchPlan, BTreeMap<GroupId, Option<DesiredPrimary>>) {
    let mut plan = SwitchPlan { to: request.to.clone(), ..SwitchPlan::default() };
    let mut wishes = BTreeMap::new();
    let first_home = || state.pools().map(|pool| &pool.config.home).find(|home| !home.is_empty());
    let Some(named) = (if request.home { first_home() } else { Some(&request.to) }) else {
        let why = "no pool has a home region: set home = \"REGION\" in its section of the fleet file";
        plan.refused.push(why.to_owned());
        return (plan, wishes);
    };
    let regions = match Regions::containing(state, named) {
        Ok(regions) => regions,
        Err(why) => {
            plan.refused.push(why);
            return (plan, wishes);
        }
    };
    let groups = match groups_of(state, request) {
        Ok(groups) => groups,
        Err(unknown) => {
            plan.refused = unknown;
            return (plan, wishes);
        }
    };
    let until = goal_deadline(times);
    let mut moving = BTreeSet::new();
    for (group, region) in groups {
        if regions.of_ip(group.primary.ip) == region {
            // The primary is already in the region, but an earlier switchover may still be about to move it away.
            let leaves = |wish: &DesiredPrimary| regions.of_ip(wish.to.ip) != region;
            if group.wish.as_deref().is_some_and(leaves) {
                wishes.insert(group.id, None);
                plan.taken_back += 1;
            }
            continue;
        }
        let sightings = seen.sightings(group.id);
        let look = GroupView::new(state, group, &sightings, times, now);
        let to = successor(look, &regions, region, seen);
        match to.and_then(|to| check_settings(look, to, settings)) {
            Ok(to) => {
                let reason = request.reason.as_str().into();
                wishes.insert(group.id, Some(DesiredPrimary { to, until, reason }));
                moving.insert(group.id);
            }
            Err(why) => plan.stays.entry(why).or_default().push(group.name.to_string()),
        }
    }
    let is_meant = |name: &PoolName, joined: &JoinedPair| {
        let is_all = request.pools.is_empty() && request.groups.is_empty();
        is_all || joined.pools.iter().chain([name]).any(|pool| request.pools.contains(pool))
    };
    plan.joined = super::turning_to(state, &request.to, is_meant);
    plan.moves = moving.len() as u64;
    plan.proxies = seen.proxies(&moving).len() as u64;
    plan.restarts = seen.restarting_proxies(&moving);
    let nodes = state.nodes().values();
    let here = nodes.filter(|node| regions.of_host(node.host()) == request.to);
    plan.nodes = (here.count() as u64, state.nodes().len() as u64);
    // Changing only the decider of joined pools moves no primary and pauses no write, so it needs no preflight checks.
    if plan.joined.is_empty() || !wishes.is_empty() {
        let blockers = move_blockers(state, &moving, seen, times.wall, request.check);
        (plan.refused, plan.on_hold) = (blockers.refused, blockers.on_hold);
    }
    (plan, wishes)
}

/// Returns the selected groups, each with its target region. Fails for names that are unknown or
/// have no home region.
fn groups_of<'a>(state: &'a State, request: &'a SwitchRequest) -> Result<Vec<(&'a Group, &'a str)>, Vec<String>> {
    let (pools, groups) = (&request.pools, &request.groups);
    let unknown_pools =
        pools.iter().filter(|pool| state.pool(pool.as_str()).is_none() && !state.joins().pools.contains_key(*pool));
    let unknown_groups = groups.iter().filter(|group| state.group_named(group.as_str()).is_none());
    let mut unknown: Vec<String> = unknown_pools
        .map(|pool| format!("there is no pool {pool}"))
        .chain(unknown_groups.map(|group| format!("there is no group {group}")))
        .collect();
    if request.home {
        let pools = pools.iter().filter_map(|pool| state.pool(pool.as_str()));
        let pools = pools.filter(|pool| pool.config.home.is_empty());
        unknown.extend(pools.map(|pool| format!("pool {} has no home region in the fleet file", pool.name)));
        let groups = groups.iter().filter_map(|group| state.group_named(group.as_str()));
        let groups = groups.filter(|group| state.home_of(&group.name).is_none());
        unknown.extend(groups.map(|group| format!("group {} is not in any pool with a home region", group.name)));
    }
    if !unknown.is_empty() {
        return Err(unknown);
    }
    let all = state.groups_by_name().map(AsRef::as_ref);
    let with_region = |group| Some((group, request.region_for(state, group)?));
    Ok(all.filter_map(with_region).collect())
}

/// Selects a group's next primary in a region, or explains why no replica qualifies.
fn successor(
    look: GroupView<'_>,
    regions: &Regions<'_>,
    region: &str,
    seen: &dyn FleetObservations,
) -> Result<Address, String> {
    let (state, group) = (look.state, look.group);
    check_group(look, seen)?;
    let there = group.replicas().map(|(address, _)| *address);
    let there: Vec<Address> = there.filter(|address| regions.of_ip(address.ip) == region).collect();
    let data = |address: &Address| {
        let info = look.seen.get(address).and_then(|sighting| sighting.last_info.as_ref());
        info.map_or(0, |info| info.replica_offset)
    };
    let against = |address: &Address| {
        let leaves = (!may_lead(state, group, *address)).then(|| "must not become a primary right now".to_owned());
        leaves.or_else(|| look.blocker(*address))
    };
    let fit = there.iter().filter(|address| against(address).is_none());
    // Prefer the bridge: the region's other replicas already replicate from it.
    let rank = |address: &Address| (group.bridges.contains(address), data(address));
    fit.copied().max_by_key(rank).ok_or_else(|| match there.as_slice() {
        [] => format!("has no replica in {region}"),
        there => {
            let each = there.iter().map(|address| format!("{address} {}", against(address).unwrap_or_default()));
            each.collect::<Vec<_>>().join("; ")
        }
    })
}

/// Checks that the next primary would accept its clients' writes, and that the other members could
/// replicate from it.
fn check_settings(
    look: GroupView<'_>,
    to: Address,
    settings: &BTreeMap<Address, InstanceSettings>,
) -> Result<Address, String> {
    let group = look.group;
    if let Some(why) = look.left_behind(to) {
        return Err(why);
    }
    let Some(its) = settings.get(&to) else {
        return Ok(to);
    };
    let replicas = group.members.len() as u64 - 1;
    let minimum = its.fixed_minimum(group);
    if minimum > replicas {
        return Err(format!("{to} has min-replicas-to-write {minimum}, but would have only {replicas}"));
    }
    match settings
        .get(&group.primary)
        .and_then(|primary| its.lacks_users(primary, &InstanceSettings::of_other_successors(group, to, settings)))
    {
        Some(why) => Err(format!("{to} {why}")),
        None => Ok(to),
    }
}

impl SwitchPlan {
    /// Whether the switch changes nothing.
    pub fn does_nothing(&self) -> bool {
        self.moves == 0 && self.taken_back == 0 && self.joined.is_empty()
    }

    /// Formats the groups that cannot move, with the reasons.
    pub fn staying(&self) -> Vec<String> {
        GroupedReasons(self.stays.clone()).lines()
    }

    /// Formats the planned moves and their impact.
    pub fn summary(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let (to, there) = match self.to.as_str() {
            "" => ("home".to_owned(), "in the home region".to_owned()),
            region => (format!("to {region}"), format!("in {region}")),
        };
        if self.does_nothing() && self.stays.is_empty() {
            return vec![format!("all primaries are {there}")];
        }
        if self.moves > 0 {
            let groups_move = count_with_verb(self.moves, "group", ["moves its primary", "move their primaries"]);
            lines.push(format!("{groups_move} {to}; writes pause once for a few round trips, and none are lost"));
        }
        if self.taken_back > 0 {
            let groups_stay = count_with_verb(self.taken_back, "group", ["stays", "stay"]);
            lines.push(format!("{groups_stay} {there}: the previous region switchover is cancelled"));
        }
        lines.extend(super::deciding_line(&self.joined, &self.to));
        if self.proxies > 0 {
            lines.push(format!("  {} after each pool{}", proxies_follow(self.proxies), by_restarts(self.restarts)));
        }
        let (here, all) = self.nodes;
        if here * 2 <= all && !self.to.is_empty() {
            let others = count(all - here, "node");
            lines.push(format!(
                "  {here} of {} {} {there}: without the other {others}, no failover would be possible there",
                count(all, "node"),
                if here == 1 { "is" } else { "are" }
            ));
        }
        lines.extend(self.staying().into_iter().map(|line| format!("! {line}")));
        lines.extend(on_hold_line(self.on_hold.as_deref()));
        lines
    }
}
