//! Applies splits, in which some servers of a pool move to a new group together with their keys.
//!
//! `cfgserver_maintenance::fleet` decides which servers may be split off, and
//! `cfgserver_maintenance::planned_work` chooses the next step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::pools::{Pool, PoolConfig, PoolName, PoolServer, ServerName, Split, SplitStage};
use cfgserver_model::settings::SettingSpec;
use cfgserver_model::{
    Address, EventKind, Failover, FailoverStage, FormerMember, Group, GroupName, JoiningInstance, Membership,
    OriginalMonitorArgs, ReconfStep, Revision, SettingOverrides, SplitCandidate, settings,
};
use serde::{Deserialize, Serialize};

use crate::apply::ApplyContext;
use crate::{
    AppliedGroup, BEGUN_SPLITS_LEVEL, DesiredMembers, Rejection, State, SwitchProof, durability, failover, groups,
    halves, members,
};

/// Feature level from which all nodes support splits.
pub(super) const SPLITS_LEVEL: u32 = 4;

/// A step of a split. `on` is the split's version that the step was planned on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SplitChange {
    /// All proxies have picked up both halves. The former primary rejoins its group, and each half
    /// deletes the other's keys.
    Followed { on: Revision },
    /// A group has deleted the keys of the other half.
    Cleaned { on: Revision, group: GroupName },
}

impl State {
    /// Returns the source group of the pending split that will create `name`. Until the cutover, it
    /// answers to that name.
    pub fn group_before_split(&self, name: &str) -> Option<&Arc<Group>> {
        self.group_named(self.pending_split(name)?.from.as_str())
    }

    /// Returns the pending split that will create a group of this name.
    pub fn pending_split(&self, name: &str) -> Option<&Split> {
        let mut pending = self.splits().filter(|(_, _, split)| split.is_pending());
        pending.find(|(_, new, _)| new.as_str() == name).map(|(.., split)| split)
    }
}

/// Records new splits. The pool's configuration must already contain all their servers.
pub(super) fn begin(
    change: &mut ApplyContext<'_>,
    pool: &PoolName,
    new: &BTreeMap<GroupName, Split>,
) -> Result<(), Rejection> {
    let known = change.state.pool(pool.as_str()).ok_or(Rejection::Moved)?;
    // Create a new version even if the ring is unchanged: proxies must learn the servers' future group names.
    let mut pool = known.with_version(change.revision);
    let mut splits = BTreeMap::clone(&pool.splits);
    for (name, split) in new {
        if let Some(known) = splits.get_mut(name) {
            // The split has already begun: an operator may ignore more proxies, or give the new group more servers. The
            // keys of those servers come from the same source group.
            known.ignored_proxies.extend(split.ignored_proxies.iter().cloned());
            let has_more = !split.servers.is_subset(&known.servers);
            if has_more && known.is_pending() && change.level() >= BEGUN_SPLITS_LEVEL {
                known.servers.extend(split.servers.iter().cloned());
                known.names = change.revision;
            }
            continue;
        }
        let split = Split {
            names: change.revision,
            since: change.now(),
            version: change.revision,
            stage: SplitStage::Copying,
            ..split.clone()
        };
        check_new(change, &pool, &splits, (name, &split))?;
        splits.insert(name.clone(), split);
    }
    pool.splits = Arc::new(splits);
    change.replace_pool(pool);
    Ok(())
}

/// Checks that a split can start alongside the other splits of its pool.
fn check_new(
    change: &ApplyContext<'_>,
    pool: &Pool,
    others: &BTreeMap<GroupName, Split>,
    (name, split): (&GroupName, &Split),
) -> Result<(), Rejection> {
    // Reject groups that another pool also uses: the split's cleanup would delete that pool's keys.
    let is_kin = |server: &PoolServer| server.group == split.from || split.kin.contains(&server.group);
    let mut other_pools = change.state.pools().filter(|other| other.name != pool.name);
    if let Some(other) = other_pools.find(|other| other.config.servers.iter().any(is_kin)) {
        return Err(Rejection::InPool(other.name.clone()));
    }
    let overlaps = |known: &Split| {
        let has_one = split.instances.iter().any(|one| known.instances.contains(one));
        has_one || !known.servers.is_disjoint(&split.servers)
    };
    let is_taken = change.state.group_named(name.as_str()).is_some()
        || change.state.splits().any(|(_, known, _)| known == name)
        || others.values().any(overlaps);
    let has_group = change.state.group_named(split.from.as_str()).is_some();
    if is_taken || !has_group || !is_still_wanted(&pool.config, name, split) {
        return Err(Rejection::Moved);
    }
    Ok(())
}

/// Returns the pending split whose new group `twin` is to lead.
fn of_twin<'a>(
    state: &'a State,
    group: &Group,
    twin: &SplitCandidate,
) -> Option<(&'a Arc<Pool>, &'a GroupName, &'a Split)> {
    let has_it = |split: &Split| split.from == group.name && split.instances.contains(&twin.address);
    let mut pending = state.splits().filter(|(_, _, split)| split.is_pending());
    pending.find(|(_, _, split)| has_it(split))
}

/// Whether a split with `twin` as the new group's primary is still desired. Neither the other
/// candidate nor the current primary may be among the departing instances: that primary must serve
/// no clients for a while.
pub(super) fn is_still_desired(state: &State, group: &Group, candidate: Address, twin: &SplitCandidate) -> bool {
    let stay = |split: &Split| [candidate, group.primary].iter().all(|one| !split.instances.contains(one));
    of_twin(state, group, twin).is_some_and(|(_, _, split)| stay(split))
}

/// Completes a split's cutover, after a failover has promoted two instances and made the first the
/// group's primary. The second and the other departing instances become the new group. The former
/// primary is removed, so that it cannot serve proxies that have not picked up the split.
pub(super) fn cut_over(
    change: &mut ApplyContext<'_>,
    group: &mut Group,
    failover: &Failover,
    proof: &SwitchProof,
) -> Result<(), Rejection> {
    let twin = failover.twin.as_ref().ok_or(Rejection::NoSuchFailover)?;
    let found = of_twin(change.state, group, twin);
    let found = found.map(|(pool, name, split)| (pool.name.clone(), name.clone(), split.clone()));
    let (pool, name, split) = found.ok_or(Rejection::Moved)?;

    let (mut parted, mut hosts) = (BTreeMap::new(), BTreeMap::new());
    for address in &split.instances {
        parted.extend(group.members.remove(address).map(|member| (*address, member)));
        hosts.extend(group.hosts.remove(address).map(|host| (*address, host)));
    }
    let former = failover.old_primary;
    let lineage = group.members.remove(&former).and_then(|member| member.lineage);
    group.hosts.remove(&former);
    change.put(group.clone());
    let mut membership =
        change.state.membership(group.id).map_or_else(Membership::default, |known| known.as_ref().clone());
    let left = FormerMember {
        run_id: failover.old_run_id.clone(),
        lineage,
        was_member: true,
        was_merged: false,
        at: change.now(),
    };
    membership.left.insert(former, left);
    change.put_membership(group.id, membership);

    let monitored =
        OriginalMonitorArgs { address: twin.address, host: hosts.get(&twin.address).cloned(), quorum: split.quorum };
    let id = groups::create(change, &name, &monitored, &with_kept_settings(group, &split.own), parted)?;
    let mut new = change.state.group(id).ok_or(Rejection::Moved)?.as_ref().clone();
    failover::record(&mut new, twin.address, proof, None);
    (new.hosts, new.epoch, new.config_epoch) = (hosts, group.epoch, group.epoch);
    new.histories.clone_from(&group.histories);
    new.config.credentials.clone_from(&group.config.credentials);
    crate::outside::keep_own(&mut new);
    durability::split(group, &mut new);
    let steps = new.replicas().map(|(address, _)| (*address, ReconfStep::Waiting)).collect::<BTreeMap<_, _>>();
    new.failover = Some(Failover {
        candidate: twin.address,
        candidate_run_id: twin.run_id.clone(),
        stage: FailoverStage::Reconfigure { steps },
        twin: None,
        ..failover.clone()
    });
    // Publish a switch for the new name: clients may already have looked it up, and got the former primary.
    let switch = EventKind::Switch { group: name.clone(), from: former, to: twin.address };
    change.emit(id, switch);
    change.put(new);
    let applied =
        AppliedGroup { instances: split.instances.clone(), own: split.own.clone(), ..AppliedGroup::default() };
    change.put_applied(id, applied);

    // Read the pool again: the switch of the group's primary has given it a new version.
    let pool = change.state.pool(pool.as_str()).ok_or(Rejection::Moved)?;
    let mut config = pool.config.as_ref().clone();
    config.regroup(&split.servers, &name);
    let mut pool = pool.with_config(Arc::new(config), change.revision);
    pool.moved = change.revision;
    pool.readable.remove_instances(&split.from, &split.instances, change.revision);
    put_stage(change, &mut pool, &name, SplitStage::Following { former });
    let histories = halves::begin(change, [&split.from, &name]);
    if let Some(split) = Arc::make_mut(&mut pool.splits).get_mut(&name) {
        split.histories = histories;
    }
    change.put_pool(pool);
    Ok(())
}

/// Returns the settings that a new half takes from its source group: credentials, connection settings, who owns `redis.conf`, and the protection of confirmed
/// writes, unless the fleet file sets others for the new group in `own`.
pub fn kept_settings(group: &Group, own: &SettingOverrides) -> Vec<&'static SettingSpec> {
    const KEPT: [&str; 9] = [
        "config-rewrite",
        "outside-addresses",
        "auth-user",
        "auth-pass",
        "other-auth-pass",
        "rename-command",
        "tls",
        "tls-name",
        "confirming-replicas",
    ];
    let is_set = |row| own.settings.iter().any(|set| settings::belongs_to_row(row, set));
    let is_kept = |row: &&'static SettingSpec| KEPT.contains(&row.name) && group.own.has(row.name) && !is_set(row);
    settings::TABLE.iter().copied().filter(is_kept).collect()
}

/// Returns `own` plus the [`kept_settings`].
pub(super) fn with_kept_settings(group: &Group, own: &SettingOverrides) -> SettingOverrides {
    let mut all = own.clone();
    for row in kept_settings(group, own) {
        all.settings.extend(settings::settings_of_row(&group.config, row));
    }
    all
}

fn put_stage(change: &ApplyContext<'_>, pool: &mut Pool, name: &GroupName, stage: SplitStage) {
    if let Some(split) = Arc::make_mut(&mut pool.splits).get_mut(name) {
        (split.stage, split.version) = (stage, change.revision);
    }
}

pub(super) fn apply(
    change: &mut ApplyContext<'_>,
    pool: &PoolName,
    name: &GroupName,
    wanted: &SplitChange,
) -> Result<(), Rejection> {
    let mut pool = change.state.pool(pool.as_str()).map(|pool| Pool::clone(pool)).ok_or(Rejection::Moved)?;
    let split = pool.splits.get(name).cloned().ok_or(Rejection::Moved)?;
    let (SplitChange::Followed { on } | SplitChange::Cleaned { on, .. }) = wanted;
    if *on != split.version {
        return Err(Rejection::Moved);
    }
    match (wanted, split.stage) {
        (SplitChange::Followed { .. }, SplitStage::Following { former }) => {
            let left = BTreeSet::from([split.from.clone(), name.clone()]);
            put_stage(change, &mut pool, name, SplitStage::Cleaning { left });
            change.replace_pool(pool);
            let group = change.state.group_named(split.from.as_str()).cloned();
            group.map_or(Ok(()), |group| join_again(change, &group, former))
        }
        (SplitChange::Cleaned { group, .. }, SplitStage::Cleaning { mut left }) => {
            left.remove(group);
            if left.is_empty() {
                Arc::make_mut(&mut pool.splits).remove(name);
            } else {
                put_stage(change, &mut pool, name, SplitStage::Cleaning { left });
            }
            change.replace_pool(pool);
            Ok(())
        }
        _ => Err(Rejection::Moved),
    }
}

/// Makes the former primary join its group again as a replica, unless an operator has reassigned
/// it.
fn join_again(change: &mut ApplyContext<'_>, group: &Group, former: Address) -> Result<(), Rejection> {
    let Some(membership) = change.state.membership(group.id).cloned() else {
        return Ok(());
    };
    let Some(run_id) = membership.left.get(&former).and_then(|left| left.run_id.clone()) else {
        return Ok(());
    };
    let mut new = DesiredMembers {
        on: membership.version,
        joining: membership.joining.clone(),
        leaving: membership.leaving.clone(),
        ..DesiredMembers::default()
    };
    let joining = JoiningInstance {
        run_id,
        may_discard: false,
        // The former primary holds this group's data, so it must not count as unrelated.
        copies: true,
    };
    new.joining.insert(former, joining);
    members::want(change, group, &new)
}

/// Whether the pool's servers still map to the groups that the split expects.
fn is_still_wanted(config: &PoolConfig, name: &GroupName, split: &Split) -> bool {
    let group = if split.is_pending() { &split.from } else { name };
    let serves = |server: &ServerName| {
        let mut servers = config.servers.iter();
        servers.any(|known| known.name == *server && known.group == *group)
    };
    config.servers.iter().any(|server| server.group == split.from) && split.servers.iter().all(serves)
}

/// Ends the splits of a pool whose servers an operator has since reassigned or removed.
pub(super) fn end_obsolete(change: &mut ApplyContext<'_>, pool: &PoolName) -> Result<(), Rejection> {
    let Some(pool) = change.state.pool(pool.as_str()).filter(|pool| !pool.splits.is_empty()) else {
        return Ok(());
    };
    let mut pool = Pool::clone(pool);
    let config = pool.config.clone();
    let all = BTreeMap::clone(&pool.splits).into_iter();
    let (wanted, ended): (BTreeMap<_, _>, BTreeMap<_, _>) =
        all.partition(|(name, split)| is_still_wanted(&config, name, split));
    if ended.is_empty() {
        return Ok(());
    }
    pool.splits = Arc::new(wanted);
    change.replace_pool(pool);
    for split in ended.into_values().filter(Split::is_pending) {
        let Some(group) = change.state.group_named(split.from.as_str()).cloned() else {
            continue;
        };
        let known = change.state.membership(group.id).cloned().unwrap_or_default();
        let mut new = DesiredMembers {
            on: known.version,
            joining: known.joining.clone(),
            leaving: known.leaving.clone(),
            ..DesiredMembers::default()
        };
        new.joining.retain(|address, _| !split.instances.contains(address));
        let instances = split.instances.iter().filter(|address| group.members.contains_key(address));
        new.leaving.extend(instances);
        members::want(change, &group, &new)?;
    }
    Ok(())
}

/// Cancels the pending splits of a group, at an operator's request. Returns the instances that were
/// to move to the new groups.
pub(super) fn cancel(change: &mut ApplyContext<'_>, group: &Group) -> BTreeSet<Address> {
    let is_meant = |split: &Split| split.from == group.name && split.is_pending();
    let pools = change.state.pools().filter(|pool| pool.splits.values().any(is_meant));
    let pools: Vec<Arc<Pool>> = pools.cloned().collect();
    let mut instances = BTreeSet::new();
    for pool in pools {
        // Create a new version, so that proxies return to the old group name.
        let mut pool = pool.with_version(change.revision);
        let splits = Arc::make_mut(&mut pool.splits);
        splits.retain(|_, split| {
            if is_meant(split) {
                instances.extend(split.instances.iter().copied());
            }
            !is_meant(split)
        });
        change.replace_pool(pool);
    }
    instances
}
