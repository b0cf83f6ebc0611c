//! Invariants checked after every entry. A violation rejects the entry instead of panicking,
//! because one bad committed entry must not crash-loop every node.

use std::collections::BTreeSet;

use cfgserver_model::pools::{Pool, PoolName};
use cfgserver_model::{Address, FailoverStage, Group, GroupId};

use crate::{DirtyRecords, State};

/// Checks the records that an entry changed; the error names the broken rule.
pub fn check(state: &State, touched: &DirtyRecords) -> Result<(), String> {
    // Destructure exhaustively, so that a new kind of record does not compile until its invariants are checked.
    let DirtyRecords { groups, users, pools, applied, drains, memberships, redis_clusters, history, rollout } = touched;
    super::joined::check(state)?;
    let mut changed = groups.iter().filter_map(|id| state.group(*id));
    changed.try_for_each(|group| check_group(state, group))?;
    let mut users = users.iter().filter_map(|name| Some((name, state.users().record(name)?)));
    users.try_for_each(|(name, user)| {
        if user.created > state.revision() {
            return Err(format!("user {name}: it was made after the last revision"));
        }
        Ok(())
    })?;
    if applied.iter().any(|id| state.applied(*id).is_some() && state.group(*id).is_none()) {
        return Err("what apply set has outlived its group".to_owned());
    }
    let mut changed = drains.iter().filter_map(|host| state.drain(*host));
    if changed.any(|drain| drain.version > state.revision()) {
        return Err("a drain was changed after the last revision".to_owned());
    }
    memberships.iter().try_for_each(|id| check_membership(state, *id))?;
    let mut changed = redis_clusters.iter().filter_map(|name| state.redis_cluster(name.as_str()));
    if changed.any(|cluster| cluster.version > state.revision() || cluster.changed > cluster.version) {
        return Err("the versions of a Redis Cluster are out of order".to_owned());
    }
    if history.last().is_some_and(|last| *last > state.revision()) {
        return Err("the history is ahead of the revision".to_owned());
    }
    let begun = state.rollout().filter(|_| *rollout).map_or(0, |rollout| rollout.begun);
    if begun > state.revision() {
        return Err("a roll-out began after the last revision".to_owned());
    }
    if groups.iter().any(|id| state.group(*id).is_none()) {
        // Check all pools: the state no longer shows which of them used a removed group.
        return check_pools(state);
    }
    // For speed, skip pools whose configuration is unchanged: one dead host can fail over a thousand primaries.
    let pools = pools.iter().filter_map(|name| state.pool(name.as_str()));
    let mut configured = pools.filter(|pool| pool.changed == pool.version);
    configured.try_for_each(|pool| check_pool(state, pool))
}

fn check_membership(state: &State, id: GroupId) -> Result<(), String> {
    let Some(membership) = state.membership(id) else {
        return Ok(());
    };
    let broken = |rule: &str| Err(format!("membership of group {id}: {rule}"));
    let Some(group) = state.group(id) else {
        return broken("it has outlived its group");
    };
    let mut outside = membership.joining.keys().chain(membership.left.keys());
    if !outside.all(|address| state.joining_or_left_group(*address) == Some(id)) {
        return broken("an instance joins or has left two groups");
    }
    if membership.joining.keys().any(|address| membership.left.contains_key(address)) {
        return broken("an instance joins and has left");
    }
    if !membership.leaving.iter().all(|address| group.members.contains_key(address)) {
        return broken("an instance leaves that is no member");
    }
    if membership.version > state.revision() {
        return broken("it was changed after the last revision");
    }
    check_group(state, group)
}

/// Checks all pools; the error names the broken rule.
pub(super) fn check_pools(state: &State) -> Result<(), String> {
    state.pools().try_for_each(|pool| check_pool(state, pool))
}

fn check_pool(state: &State, pool: &Pool) -> Result<(), String> {
    let broken = |rule: &str| Err(format!("pool {}: {rule}", pool.name));
    if let Err(fault) = pool.config.check() {
        return broken(&fault.to_string());
    }
    let latest = pool.version.max(pool.readable.version);
    if pool.changed > pool.version || pool.moved > pool.version || latest > state.revision() {
        return broken("its versions are out of order");
    }
    for server in &pool.config.servers {
        let Some(group) = state.group_named(server.group.as_str()) else {
            return broken("a server has a group that does not exist");
        };
        check_versions(state, group)?;
    }
    Ok(())
}

/// Checks that the group's pools got a new version when its primary last changed address.
fn check_versions(state: &State, group: &Group) -> Result<(), String> {
    // Skip reinstatements: the primary kept its address, so its pools needed no new version.
    let mut switches = group.switches.iter().rev();
    let moved = switches.find(|switch| switch.from != switch.to);
    let moved = moved.map_or(0, |switch| switch.revision);
    let is_old = |name: &&PoolName| state.pool(name.as_str()).is_none_or(|pool| pool.version < moved);
    match state.pools_of(&group.name).iter().find(is_old) {
        Some(pool) => Err(format!("pool {pool}: the primary of {} moved without a new version", group.name)),
        None => Ok(()),
    }
}

fn check_group(state: &State, group: &Group) -> Result<(), String> {
    let broken = |rule: &str| Err(format!("group {}: {rule}", group.name));
    if !group.members.contains_key(&group.primary) {
        return broken("the primary is not a member");
    }
    let own = |address| state.group_at(address).is_some_and(|other| other.id == group.id);
    if !group.addresses().all(|address| own(*address)) {
        return broken("a member belongs to another group");
    }
    if group.addresses().any(|address| state.joining_or_left_group(*address).is_some()) {
        return broken("a member joins or has left by plan");
    }
    let is_member = |address: &Address| group.members.contains_key(address);
    if group.other_addresses.iter().any(|(other, its)| is_member(other) || !is_member(its)) {
        return broken("a further address is that of another member, or of none");
    }
    if !group.hosts.keys().all(|address| group.members.contains_key(address)) {
        return broken("a host name is not a member's");
    }
    let places: BTreeSet<_> = group.hosts.iter().map(|(address, host)| (host, address.port)).collect();
    if places.len() != group.hosts.len() {
        return broken("two members have one host name");
    }
    if group.config_epoch > group.epoch {
        return broken("the config epoch is ahead of the epoch");
    }
    if group.config.quorum == 0 || group.config.down_after_ms == 0 {
        return broken("a setting is zero");
    }
    if group.version > state.revision() {
        return broken("the version is ahead of the revision");
    }
    check_versions(state, group)?;
    let chain = group.switches.windows(2).all(|pair| pair[0].to == pair[1].from && pair[0].epoch < pair[1].epoch);
    let current = group.switches.last().is_none_or(|switch| switch.to == group.primary);
    if !chain || !current {
        return broken("the switches are not one chain that ends at the primary");
    }
    let Some(failover) = &group.failover else { return Ok(()) };
    if failover.epoch != group.epoch {
        return broken("the open failover is not of the last epoch");
    }
    let (expected, rule) = match failover.stage {
        FailoverStage::Promote | FailoverStage::Undo { .. } => {
            (failover.old_primary, "the address changed before the promotion was complete")
        }
        FailoverStage::Reconfigure { .. } => (failover.candidate, "the address is not the promoted candidate's"),
    };
    if group.primary == expected { Ok(()) } else { broken(rule) }
}
