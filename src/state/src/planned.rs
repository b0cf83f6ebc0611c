//! Applies changes of planned work: pausing and resuming it, host drains, and primary placement
//! goals.
//!
//! Preflight checks and the next step of a drain are in `cfgserver_maintenance::planned_work`. This
//! module rechecks only what concurrent requests could violate.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::pools::PoolName;
use cfgserver_model::{
    Address, DesiredPrimary, Drain, DrainStage, DrainedPrimary, Group, GroupId, GroupName, PlannedWorkMode,
    RegionTakeover, Revision, Timestamp,
};
use serde::{Deserialize, Serialize};

use super::redis_clusters::{self, ShardGoalUpdates};
use crate::apply::ApplyContext;
use crate::{MembersChange, MergeStep, Regions, Rejection, SplitChange, members, merges, splits};

/// Feature level from which nodes store [`Drain::until_undrain`].
pub const UNTIL_UNDRAIN_LEVEL: u32 = 12;

/// A change to the replicated record of planned work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlannedWorkChange {
    /// `CFG CHANGES PAUSE` and `RESUME`
    Switch(PlannedWorkMode),
    /// Starts draining hosts, all or none. For a host that is already drained, these parameters
    /// replace the old ones, except that `until_undrain` and the ignored proxies stay.
    Drain(Box<NewDrain>),
    /// No primary is left on the host: it may be rebooted.
    HostReady {
        host: IpAddr,
        /// Version of the drain that this was planned on.
        on: Revision,
    },
    /// Ends a drain because the host is back or an operator says so. Its primaries are moved back.
    EndDrain {
        host: IpAddr,
        /// Version of the drain that this was planned on; `None` for an operator.
        on: Option<Revision>,
    },
    /// Leaves these primaries where they are, instead of moving them back after a drain.
    KeepPrimaries {
        /// The formerly drained host.
        host: IpAddr,
        /// The groups, each with the reason.
        groups: BTreeMap<GroupId, Arc<str>>,
    },
    /// Instances join or leave a group.
    Members { group: GroupId, change: MembersChange },
    /// Sets the placement goal of each group's primary; `None` clears it.
    Wish { groups: BTreeMap<GroupId, Option<DesiredPrimary>> },
    /// Sets placement goals for both groups and Redis Cluster shards.
    WishWithShards { groups: BTreeMap<GroupId, Option<DesiredPrimary>>, shards: ShardGoalUpdates },
    /// Declares a region lost, so that another region takes over its groups.
    TakeOver {
        lost: String,
        /// The region that takes over, and until when.
        takeover: RegionTakeover,
    },
    /// Advances a split, which moves some servers of a pool to a new group.
    Split {
        pool: PoolName,
        /// The name of the new group.
        group: GroupName,
        change: SplitChange,
    },
    /// Advances a merge, which moves the servers of a group to another group.
    Merge {
        pool: PoolName,
        /// The group that gives up its keys.
        group: GroupName,
        /// Version of the merge that this was planned on.
        on: Revision,
        step: MergeStep,
    },
    /// Removes a drain's record, because it is complete or an operator abandons it.
    ForgetDrain {
        host: IpAddr,
        /// Version of the drain that this was planned on; `None` for an operator.
        on: Option<Revision>,
    },
}

impl PlannedWorkChange {
    /// Builds the change that sets a rebalance's placement goals.
    pub fn placement_goals(groups: BTreeMap<GroupId, Option<DesiredPrimary>>, shards: ShardGoalUpdates) -> Self {
        match shards.is_empty() {
            true => Self::Wish { groups },
            false => Self::WishWithShards { groups, shards },
        }
    }

    /// Returns the group whose planned work this change resumes, if any.
    pub fn resumed_group(&self) -> Option<GroupId> {
        match self {
            Self::Members { group, change: MembersChange::Resume } => Some(*group),
            _ => None,
        }
    }
}

/// The parameters for starting a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDrain {
    pub hosts: BTreeSet<IpAddr>,
    /// When the hosts are expected back.
    pub until: Timestamp,
    pub reason: Arc<str>,
    /// See [`Drain::partly`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partly: bool,
    /// See [`Drain::write_loss`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub write_loss: bool,
    /// See [`Drain::until_undrain`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub until_undrain: bool,
    /// See [`Drain::ignored_proxies`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ignored_proxies: BTreeSet<String>,
    /// For each group with an instance on the hosts, the instances elsewhere that have its data.
    /// One must still be available when this is applied, because another drain may have started
    /// since.
    pub copies: BTreeMap<GroupId, BTreeSet<Address>>,
}

pub(super) fn apply(change: &mut ApplyContext<'_>, wanted: &PlannedWorkChange) -> Result<(), Rejection> {
    match wanted {
        PlannedWorkChange::Switch(planned_work) => {
            if change.state.header().planned_work != *planned_work {
                change.state.header_mut().planned_work = *planned_work;
                change.mark_changed();
            }
            if *planned_work == PlannedWorkMode::On {
                crate::order_authority::resume(change);
            }
        }
        PlannedWorkChange::Drain(new) => begin(change, new)?,
        PlannedWorkChange::HostReady { host, on } => {
            let mut drain = drain(change, *host, Some(*on))?;
            if drain.stage != DrainStage::Moving || change.state.has_primaries_on(*host) {
                return Err(Rejection::Moved);
            }
            let groups = change.state.groups_on(*host);
            let groups = groups.iter().filter_map(|id| change.state.group(*id));
            let members = groups.flat_map(|group| {
                let members = group.members.iter();
                members.filter(|(address, _)| group.is_on_host(**address, |ip| ip == *host))
            });
            let members = members.map(|(address, member)| (*address, member.run_id.clone()));
            let nodes = change.state.redis_clusters().flat_map(|cluster| cluster.nodes_on(*host));
            let nodes = nodes.map(|(_, node)| (node.address, node.run_id.clone()));
            drain.stage = DrainStage::Ready { processes: members.chain(nodes).collect() };
            change.put_drain(*host, drain);
        }
        PlannedWorkChange::EndDrain { host, on } => {
            let mut drain = drain(change, *host, *on)?;
            if !drain.is_active() {
                return Ok(());
            }
            drain.stage = DrainStage::Returning;
            // A primary that never left the host need not return, unless an open failover is about to move it.
            let state = &change.state;
            let is_away = |id: &GroupId, taken: &DrainedPrimary| {
                let group = state.group(*id);
                group.is_some_and(|group| group.primary != taken.address || group.failover.is_some())
            };
            drain.primaries.retain(|id, taken| is_away(id, taken));
            change.put_drain(*host, drain);
        }
        PlannedWorkChange::KeepPrimaries { host, groups } => {
            let mut drain = drain(change, *host, None)?;
            if drain.is_active() {
                // The host is being drained again, so this decision about its earlier return is obsolete.
                return Err(Rejection::Moved);
            }
            drain.primaries.retain(|id, _| !groups.contains_key(id));
            change.put_drain(*host, drain);
        }
        PlannedWorkChange::Wish { groups } => wish(change, groups)?,
        PlannedWorkChange::WishWithShards { groups, shards } => {
            if !groups.is_empty() {
                wish(change, groups)?;
            }
            redis_clusters::set_goals(change, shards);
        }
        PlannedWorkChange::TakeOver { lost, takeover } => {
            let now = change.now();
            let takeovers = &mut change.state.header_mut().takeovers;
            takeovers.retain(|_, known| known.until > now);
            // The region that takes over no longer counts as lost.
            takeovers.remove(&takeover.to);
            takeovers.insert(lost.clone(), takeover.clone());
            change.mark_changed();
        }
        PlannedWorkChange::Split { pool, group, change: wanted } => splits::apply(change, pool, group, wanted)?,
        PlannedWorkChange::Merge { pool, group, on, step } => merges::apply(change, (pool, group), *on, step)?,
        PlannedWorkChange::Members { group, change: wanted } => members::apply(change, *group, wanted)?,
        PlannedWorkChange::ForgetDrain { host, on } => {
            drain(change, *host, *on)?;
            change.take_drain(*host);
            redis_clusters::forget_drain(change, *host);
        }
    }
    Ok(())
}

/// Stores the placement goals that are still achievable. Rejects the change if none is.
fn wish(change: &mut ApplyContext<'_>, groups: &BTreeMap<GroupId, Option<DesiredPrimary>>) -> Result<(), Rejection> {
    let is_possible = |group: &Group, to: Address| group.primary != to && group.members.contains_key(&to);
    let known = groups.iter().filter_map(|(id, wish)| Some((change.state.group(*id)?, wish)));
    let possible = known.filter(|(group, wish)| wish.as_ref().is_none_or(|wish| is_possible(group, wish.to)));
    let changed: Vec<Group> =
        possible.map(|(group, wish)| Group { wish: wish.clone().map(Arc::new), ..Group::clone(group) }).collect();
    if changed.is_empty() {
        return Err(Rejection::Moved);
    }
    let regions = Regions::of(change.state).filter(|_| !change.state.header().takeovers.is_empty());
    if let Some(regions) = regions {
        // A region that is to receive primaries no longer counts as lost.
        let wanted = changed.iter().filter_map(|group| group.wish.as_ref());
        let wanted: BTreeSet<String> = wanted.map(|wish| regions.of_ip(wish.to.ip).to_owned()).collect();
        let takeovers = &mut change.state.header_mut().takeovers;
        takeovers.retain(|lost, _| !wanted.contains(lost));
    }
    changed.into_iter().for_each(|group| change.put(group));
    Ok(())
}

fn drain(change: &ApplyContext<'_>, host: IpAddr, on: Option<Revision>) -> Result<Drain, Rejection> {
    let drain = change.state.drain(host).ok_or(Rejection::Moved)?;
    if on.is_some_and(|on| on != drain.version) {
        return Err(Rejection::Moved);
    }
    Ok(drain.as_ref().clone())
}

fn begin(change: &mut ApplyContext<'_>, new: &NewDrain) -> Result<(), Rejection> {
    let is_away = |host: IpAddr| new.hosts.contains(&host) || change.state.is_drained(host);
    if new.hosts.is_empty() || !change.state.keeps_majority(is_away) {
        return Err(Rejection::Moved);
    }
    if !new.partly && !redis_clusters::keeps_copies(change, |host| new.hosts.contains(&host), is_away) {
        return Err(Rejection::Moved);
    }
    for id in new.hosts.iter().flat_map(|host| change.state.groups_on(*host)) {
        let copies = new.copies.get(&id).ok_or(Rejection::Moved)?;
        let group = change.state.group(id).ok_or(Rejection::Moved)?;
        let is_left = |copy: &Address| {
            let member = group.members.get(copy).filter(|member| member.quarantine.is_none());
            member.is_some_and(|member| member.has_current_data() || *copy == group.primary)
                && !group.is_on_host(*copy, is_away)
        };
        let is_safe = copies.iter().any(is_left) || defects::is_on(Mutation::LastCopyDrained);
        if !is_safe && !new.partly {
            return Err(Rejection::Moved);
        }
    }
    for host in new.hosts.iter().copied() {
        let known = change.state.drain(host).filter(|drain| drain.is_active()).cloned();
        // A host that is drained again during its return keeps its claim to the primaries that are still away.
        let before = change.state.drain(host).map(|drain| drain.primaries.clone());
        let mut primaries = before.unwrap_or_default();
        if known.is_none() {
            for group in change.state.primaries_on(host) {
                let (address, at) = (group.primary, change.revision);
                primaries.entry(group.id).or_insert(DrainedPrimary { address, at });
            }
        }
        let mut ignored_proxies = new.ignored_proxies.clone();
        ignored_proxies.extend(known.iter().flat_map(|drain| drain.ignored_proxies.clone()));
        // A second drain of the host must not let the primaries return before the reboot that the first one is for.
        let until_undrain = new.until_undrain || known.as_ref().is_some_and(|drain| drain.until_undrain);
        let drain = Drain {
            version: change.revision,
            since: known.map_or(change.now(), |drain| drain.since),
            until: new.until,
            reason: new.reason.clone(),
            stage: DrainStage::Moving,
            partly: new.partly,
            write_loss: new.write_loss,
            until_undrain,
            ignored_proxies,
            primaries,
        };
        change.put_drain(host, drain);
    }
    Ok(())
}

/// Updates which drained hosts should get a group's primary back, after that primary has moved.
pub(super) fn primary_moved(change: &mut ApplyContext<'_>, id: GroupId, from: Address, to: Address, automatic: bool) {
    let taken = |(host, drain): (&IpAddr, &Arc<Drain>)| Some((*host, drain.is_active(), *drain.primaries.get(&id)?));
    let taken: Vec<(IpAddr, bool, DrainedPrimary)> = change.state.drains().filter_map(taken).collect();
    let returned = taken.iter().find(|(_, in_force, taken)| !in_force && taken.address == to);
    let returned_at = returned.map(|(.., taken)| taken.at);
    // A drain may have ended while it was moving this primary away: that move is not an operator's choice.
    let ended = taken.iter().any(|(_, _, taken)| taken.address == from);
    // An operator's own switchover overrides the return to a drained host.
    let decided = !automatic && returned_at.is_none() && !ended && !change.state.is_drained(from.ip);
    for (host, _, taken) in taken {
        if !decided && returned_at.is_none_or(|at| taken.at < at) {
            continue;
        }
        if let Some(drain) = change.state.drain(host) {
            let mut drain = drain.as_ref().clone();
            drain.primaries.remove(&id);
            change.put_drain(host, drain);
        }
    }
}
