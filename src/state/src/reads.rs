//! Records which replicas may serve the reads of pools.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::pools::{Pool, PoolName};
use cfgserver_model::{Address, Group, GroupName, ReadOverride, Timestamp};

use crate::apply::ApplyContext;
use crate::{AppliedFile, Rejection, State};

impl State {
    /// Whether reads should move off a replica if they have anywhere else to go: its host is drained, it is leaving its
    /// group, or an override says so.
    pub fn sheds_reads(&self, group: &Group, replica: Address, wall: Timestamp) -> bool {
        let decided = group.members.get(&replica).and_then(|member| member.reads.as_ref());
        let is_leaving = || self.membership(group.id).is_some_and(|all| all.leaving.contains(&replica));
        match decided.filter(|reads| reads.is_active(wall)) {
            Some(reads) => !reads.serves,
            None => self.is_on_drained_host(group, replica) || is_leaving(),
        }
    }
}

/// Stores the read replicas that the leader has chosen. Skips pools and replicas that were removed
/// meanwhile.
pub(super) fn set(change: &mut ApplyContext<'_>, pools: &BTreeMap<PoolName, BTreeMap<GroupName, BTreeSet<Address>>>) {
    for (name, groups) in pools {
        let known = change.state.pool(name.as_str());
        let Some(known) = known.filter(|pool| pool.config.reads.read_replicas).cloned() else {
            continue;
        };
        let mut pool = Pool::clone(&known);
        for (name, replicas) in groups {
            let group = change.state.group_named(name.as_str());
            let Some(group) = group.filter(|_| change.state.pools_of(name).contains(&pool.name)) else {
                continue;
            };
            let is_replica = |address: &&Address| **address != group.primary && group.members.contains_key(address);
            let replicas = replicas.iter().filter(is_replica).copied().collect();
            pool.readable.put(name, replicas, change.revision);
        }
        if pool.readable != known.readable {
            change.replace_pool(pool);
        }
    }
}

/// Gives the pools' read replica lists a new version if the regions differ from those of the file
/// `before`.
pub(super) fn refresh_regions(change: &mut ApplyContext<'_>, before: Option<&AppliedFile>) {
    let places = |file: &AppliedFile| (!file.regions.is_empty()).then(|| (file.zones.clone(), file.regions.clone()));
    let after = change.state.header().fleet.as_deref();
    if before.and_then(places) == after.and_then(places) {
        return;
    }
    let pools: Vec<_> = change.state.pools().filter(|pool| pool.readable.version > 0).cloned().collect();
    for pool in pools {
        let mut pool = Pool::clone(&pool);
        pool.readable.version = change.revision;
        change.replace_pool(pool);
    }
}

/// Sets or clears an operator's override of whether one replica serves reads.
pub(super) fn override_reads(
    change: &mut ApplyContext<'_>,
    name: &GroupName,
    address: Address,
    reads: &Option<ReadOverride>,
) -> Result<(), Rejection> {
    let group = change.state.group_named(name.as_str()).ok_or(Rejection::NoSuchGroup)?;
    let mut group = group.as_ref().clone();
    let member = group.members.get_mut(&address).ok_or(Rejection::Invalid)?;
    if member.reads != *reads {
        member.reads.clone_from(reads);
        change.put(group);
    }
    Ok(())
}
