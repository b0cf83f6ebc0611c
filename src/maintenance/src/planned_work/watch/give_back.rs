//! The steps after a drain: the primaries move back to their host.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_failover::planner::{FleetLookup, needs_upgrade};
use cfgserver_model::{Address, Drain, DrainedPrimary, Group, GroupId};
use cfgserver_redis_cluster::HostShards;
use cfgserver_state::PlannedWorkChange;

use super::fleet::{GroupedReasons, ReconcilePass, begin_move};
use super::{PlannedWorkReconciler, is_switching_over, own_on};
use crate::planned_work::MoveCause;
use crate::planned_work::WaitReason;
use crate::planned_work::instances::{drain_blocker, is_protection_pending};
use crate::planned_work::placement::PlacementGoal;

impl PlannedWorkReconciler {
    /// Adds the steps that move primaries back to a host whose drain has ended.
    pub(super) fn return_primaries(
        &mut self,
        fleet: &mut ReconcilePass<'_>,
        (host, drain): (IpAddr, &Drain),
        shards: &HostShards,
        reasons: &mut GroupedReasons,
    ) {
        let state = fleet.state;
        let mut kept: BTreeMap<GroupId, Arc<str>> = BTreeMap::new();
        for (id, taken) in &drain.primaries {
            let Some(group) = state.group(*id) else {
                kept.insert(*id, "the group no longer exists".into());
                continue;
            };
            if group.primary == taken.address && group.failover.is_some() {
                // The drain ended while this primary was being moved away, so wait for that failover's outcome.
                reasons.add(&group.name, WaitReason::FailoverOpen);
                continue;
            }
            if let Some(why) = stays(fleet, group, taken) {
                kept.insert(*id, why.into());
                continue;
            }
            if let Some(why) = self.move_blocker(fleet, group) {
                if !is_switching_over(group) {
                    reasons.add(&group.name, why);
                }
                continue;
            }
            let seen = fleet.seen.sightings(*id);
            match PlacementGoal::Return(taken.address).destination(fleet.view(group, &seen).with_user_check(fleet.seen))
            {
                Ok(to) => begin_move(fleet, *id, to, drain.write_loss, MoveCause::DrainEnd(host)),
                Err(why) => {
                    reasons.add(&group.name, why);
                    self.refresh(fleet, *id);
                }
            }
        }
        if !kept.is_empty() {
            return self.commit(fleet, (host, drain.version), PlannedWorkChange::KeepPrimaries { host, groups: kept });
        }
        let mut is_in_sync = shards.blockers.is_empty();
        for group in state.groups_on(host).into_iter().filter_map(|id| state.group(id)) {
            let seen = fleet.seen.sightings(group.id);
            for (address, _) in own_on(group, host) {
                if let Some(fault) = drain_blocker(group, &seen, *address) {
                    is_in_sync = false;
                    reasons.add(address, fault);
                    self.refresh(fleet, group.id);
                }
            }
            if drain.primaries.is_empty() && is_protection_pending(group, &seen) {
                is_in_sync = false;
                reasons.add(&group.name, "confirming-replicas is not in force again yet");
                self.refresh(fleet, group.id);
            }
        }
        if drain.primaries.is_empty() && is_in_sync {
            let on = Some(drain.version);
            self.commit(fleet, (host, drain.version), PlannedWorkChange::ForgetDrain { host, on });
        }
    }
}

/// Returns why a primary is not moved back.
pub(super) fn stays(fleet: &ReconcilePass<'_>, group: &Group, taken: &DrainedPrimary) -> Option<&'static str> {
    if group.primary == taken.address {
        return Some("the primary is already there");
    }
    if !group.members.contains_key(&taken.address) {
        return Some("the instance has left the group");
    }
    let membership = fleet.state.membership(group.id);
    if membership.is_some_and(|membership| membership.leaving.contains(&taken.address)) {
        return Some("the instance is leaving the group");
    }
    let is_home = |address| fleet.state.home(&group.name) == Some(fleet.state.region(address));
    if is_home(group.primary) && !is_home(taken.address) {
        return Some("the primary is now in its pool's home region");
    }
    let seen = fleet.seen.sightings(group.id);
    if needs_upgrade(group, &seen, taken.address).is_some() {
        return Some("its version is too old to load the current primary's data");
    }
    if fleet.view(group, &seen).hindrance(taken.address).is_some() {
        return Some(
            "it would now refuse writes or evict keys: its maxmemory is smaller, or it cannot save; or it denies CONFIG",
        );
    }
    let release = |address: &Address| Some(&seen.get(address)?.last_info.as_ref()?.release);
    let its = release(&taken.address)?;
    let mut others = group.members.keys().filter(|address| **address != taken.address);
    let is_newer = others.any(|other| release(other).is_some_and(|release| !release.can_replicate_from(its)));
    is_newer.then_some("it runs a newer version than the instances that would replicate from it")
}
