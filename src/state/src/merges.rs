//! Applies merges, in which the servers of one group move to another group of the pool.
//!
//! `cfgserver_maintenance::fleet` decides which groups may be merged, and `cfgserver_leader::conversations` copies the keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::pools::{
    DesiredMerge, GroupAlias, Merge, MergeStage, MergeWriter, Pool, PoolConfig, PoolName, ServerName,
};
use cfgserver_model::{EventKind, FormerMember, Group, GroupId, GroupName, Membership, Revision};
use serde::{Deserialize, Serialize};

use crate::apply::{ApplyContext, primary_of};
use crate::{Rejection, State};

/// Feature level from which all nodes support merges.
pub const MERGES_LEVEL: u32 = 12;

/// A step of a merge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MergeStep {
    /// The recorded writer is closed, and this one takes its place.
    Connected(MergeWriter),
    /// The target has none of the source's keys, and the copy begins.
    Copy,
    /// The source is about to pause its writes and step down. Until it is [reopened](Self::Reopen), it has no failover.
    Close,
    /// The target and its replicas have every write of the source, which has stepped down.
    Complete {
        writer: MergeWriter,
        /// The version that the source has had since it was closed.
        closed_at: Revision,
    },
    /// Rules out a [`Complete`](Self::Complete) that may still be on its way, so that the source can take writes again.
    Abandon,
    Reopen,
    /// The target has none of the keys of a cancelled merge.
    Purged,
}

impl State {
    /// Returns all merges that have work left, each with its pool and the name of its source.
    pub fn merges(&self) -> impl Iterator<Item = (&Arc<Pool>, &GroupName, &Merge)> {
        let all =
            self.reshaped_pools().flat_map(|pool| pool.merges.iter().map(move |(name, merge)| (pool, name, merge)));
        all.filter(|(.., merge)| merge.is_active())
    }

    /// Whether a group is the source or the target of a merge that has work left.
    pub fn is_merging(&self, name: &GroupName) -> bool {
        self.merges().any(|(_, source, merge)| source == name || merge.desired.into == *name)
    }

    /// Returns the reasons in the replicated state against merging `source` into `target`.
    pub fn merge_conflicts(&self, pool: &Pool, source: &GroupName, target: &GroupName) -> Vec<String> {
        let mut conflicts = Vec::new();
        for name in [source, target] {
            // The keys of another pool would be left behind in the source, or deleted from the target.
            for other in self.pools_of(name).iter().filter(|other| **other != pool.name) {
                conflicts.push(format!("{name} also holds keys of pool {other}"));
            }
            if pool.splits.values().any(|split| split.kin.contains(name)) {
                conflicts.push(format!("a split of {name} is not finished: cfgserver maintenance"));
            }
        }
        if let Some(next) = pool.merges.get(target).filter(|next| next.is_active()) {
            conflicts.push(format!("{target} is itself merged into {}: merge one after the other", next.desired.into));
        }
        if self.joins().pools.values().any(|joined| joined.pools.contains(&pool.name)) {
            conflicts
                .push(format!("pool {} is joined: separate the pools, merge both, and join them again", pool.name));
        }
        conflicts
    }
}

/// Starts or changes the merges of a pool. `None` withdraws a merge.
pub(super) fn want(
    change: &mut ApplyContext<'_>,
    pool: &PoolName,
    wanted: &BTreeMap<GroupName, Option<DesiredMerge>>,
) -> Result<(), Rejection> {
    let mut pool = Pool::clone(change.state.pool(pool.as_str()).ok_or(Rejection::Moved)?);
    let merges = Arc::make_mut(&mut pool.merges);
    for (source, desired) in wanted {
        match (merges.get_mut(source).filter(|merge| merge.is_active()), desired) {
            (Some(merge), Some(desired)) if merge.desired.into == desired.into => {
                merge.desired = desired.clone();
                set_stage(change, merge, MergeStage::Copying);
            }
            // The former target still has keys to delete.
            (Some(_), Some(_)) => return Err(Rejection::Moved),
            (Some(merge), None) => set_stage(change, merge, MergeStage::Withdrawing),
            (None, Some(desired)) if desired.into != *source && has_both(&pool.config, source, &desired.into) => {
                let stage = MergeStage::Copying;
                let new = Merge { desired: desired.clone(), stage, version: change.revision, writer: None, copies: 0 };
                merges.insert(source.clone(), new);
            }
            (None, Some(_)) => return Err(Rejection::Moved),
            (None, None) => _ = merges.remove(source),
        }
    }
    change.replace_pool(pool);
    Ok(())
}

fn set_stage(change: &ApplyContext<'_>, merge: &mut Merge, stage: MergeStage) {
    if merge.stage != stage {
        merge.stage = stage;
        merge.version = change.revision;
    }
}

fn has_both(config: &PoolConfig, source: &GroupName, target: &GroupName) -> bool {
    [source, target].into_iter().all(|name| config.servers.iter().any(|server| server.group == *name))
}

/// Adapts the merges of a pool to a configuration from the fleet file; `None` removes the pool. Other keys may belong to a source
/// now, so its copy starts over.
pub(super) fn follow_config(
    change: &mut ApplyContext<'_>,
    name: &PoolName,
    config: Option<&PoolConfig>,
) -> Result<(), Rejection> {
    let Some(pool) = change.state.pool(name.as_str()).filter(|pool| !pool.merges.is_empty()) else {
        return Ok(());
    };
    let ring = |config: &PoolConfig| (config.rules.clone(), config.servers.clone(), config.parts.clone());
    if config.map(ring) == Some(ring(&pool.config)) {
        return Ok(());
    }
    // Only the record of the merge reopens a source.
    if pool.merges.keys().filter_map(|source| change.state.group_named(source.as_str())).any(|group| group.is_closing) {
        return Err(Rejection::Moved);
    }
    let mut pool = Pool::clone(pool);
    Arc::make_mut(&mut pool.merges).retain(|source, merge| {
        merge.version = change.revision;
        config.is_some_and(|config| has_both(config, source, &merge.desired.into))
    });
    change.replace_pool(pool);
    Ok(())
}

/// Rejects a fleet file that leaves a merge in conflict with the rest of the fleet.
pub(super) fn check(state: &State) -> Result<(), Rejection> {
    for (pool, source, merge) in state.merges() {
        let target = &merge.desired.into;
        if let Some(conflict) = state.merge_conflicts(pool, source, target).first() {
            let reason = format!("this conflicts with the merge of {source} into {target}: {conflict}");
            return Err(Rejection::Conflict(reason.into()));
        }
    }
    Ok(())
}

/// Cancels the merges of which a group is the source or the target, at an operator's request.
pub(super) fn cancel(change: &mut ApplyContext<'_>, group: &GroupName) {
    let is_meant = |source: &GroupName, merge: &Merge| {
        merge.stage == MergeStage::Copying && (source == group || merge.desired.into == *group)
    };
    let found = change.state.merges().find(|(_, source, merge)| is_meant(source, merge));
    let Some(mut pool) = found.map(|(pool, ..)| Pool::clone(pool)) else { return };
    for (source, merge) in Arc::make_mut(&mut pool.merges) {
        if is_meant(source, merge) {
            set_stage(change, merge, MergeStage::Cancelling);
        }
    }
    change.replace_pool(pool);
}

/// Applies a step that was planned on version `on` of the merge.
pub(super) fn apply(
    change: &mut ApplyContext<'_>,
    (pool, name): (&PoolName, &GroupName),
    on: Revision,
    step: &MergeStep,
) -> Result<(), Rejection> {
    let mut pool = Pool::clone(change.state.pool(pool.as_str()).ok_or(Rejection::Moved)?);
    let source = change.state.group_named(name.as_str()).cloned().ok_or(Rejection::NoSuchGroup)?;
    let merges = Arc::make_mut(&mut pool.merges);
    let merge = merges.get_mut(name).ok_or(Rejection::Moved)?;
    let is_copying = merge.stage == MergeStage::Copying;
    match step {
        // A cancellation must not keep the source closed, so these two steps ignore the version.
        MergeStep::Abandon | MergeStep::Reopen if source.is_closing => {
            change.put(Group { is_closing: *step == MergeStep::Abandon, ..Group::clone(&source) });
            return Ok(());
        }
        _ if merge.version != on => return Err(Rejection::Moved),
        MergeStep::Complete { writer, closed_at }
            if is_copying
                && source.is_closing
                && source.version == *closed_at
                && merge.writer.as_ref() == Some(writer) =>
        {
            let target = change.state.group_named(merge.desired.into.as_str()).cloned().ok_or(Rejection::Moved)?;
            let process = target.primary_member().and_then(|member| member.run_id.as_ref());
            if target.failover.is_some() || process != Some(&writer.process) {
                return Err(Rejection::Moved);
            }
            merges.remove(name);
            return complete(change, &pool, &source, &target);
        }
        _ if source.is_closing => return Err(Rejection::Moved),
        MergeStep::Connected(writer) => merge.writer = Some(writer.clone()),
        MergeStep::Copy if is_copying => merge.copies = merge.copies.saturating_add(1),
        MergeStep::Close if is_copying && source.failover.is_none() => {
            change.put(Group { is_closing: true, ..Group::clone(&source) });
            return Ok(());
        }
        MergeStep::Purged if merge.stage == MergeStage::Cancelling => set_stage(change, merge, MergeStage::Cancelled),
        MergeStep::Purged if merge.stage == MergeStage::Withdrawing => _ = merges.remove(name),
        _ => return Err(Rejection::Moved),
    }
    change.replace_pool(pool);
    Ok(())
}

/// Points the source's servers at the target, and turns the source into an alias. `pool` no longer has the record of the merge.
fn complete(change: &mut ApplyContext<'_>, pool: &Pool, source: &Group, target: &Group) -> Result<(), Rejection> {
    let own = pool.config.servers.iter().filter(|server| server.group == source.name);
    let servers: BTreeSet<ServerName> = own.map(|server| server.name.clone()).collect();
    let named = server_known_as(pool, &source.name, &servers).ok_or(Rejection::Moved)?;
    let mut config = PoolConfig::clone(&pool.config);
    config.regroup(&servers, &target.name);
    let mut pool = pool.with_config(Arc::new(config), change.revision);
    pool.moved = change.revision;
    let aliases = Arc::make_mut(&mut pool.aliases);
    let moved =
        |server| GroupAlias { server, group: target.name.clone(), since: change.revision, former: source.primary };
    for alias in aliases.values_mut().filter(|alias| alias.group == source.name) {
        *alias = moved(alias.server.clone());
    }
    aliases.insert(source.name.clone(), moved(named));
    // A cancelled merge into the source has lost its target.
    Arc::make_mut(&mut pool.merges).retain(|_, merge| merge.desired.into != source.name);

    let membership = with_former_members(change, source, target.id);
    change.take(source.id);
    change.emit(source.id, EventKind::Unmonitor(primary_of(source)));
    // Agents ignore a group whose version goes back, and the source's name now answers with the target's.
    change.put(target.clone());
    change.put_membership(target.id, membership);
    change.put_pool(pool);
    // A later split under the source's name is a new one, not one that an operator has cancelled.
    if let Some(file) = &mut change.state.header_mut().fleet {
        Arc::make_mut(file).splits.remove(&source.name);
    }
    Ok(())
}

/// Returns the one of a group's `servers` that proxies know by the group's name. If the name followed another server through a later
/// split, they would send this server's keys to the wrong half.
fn server_known_as(pool: &Pool, group: &GroupName, servers: &BTreeSet<ServerName>) -> Option<ServerName> {
    let is_namesake = |server: &&ServerName| {
        server.as_str() == group.as_str() || pool.name.group_name_for(server).is_ok_and(|name| name == *group)
    };
    let with_alias = pool.aliases_by_server();
    let own =
        servers.iter().find(is_namesake).or_else(|| servers.iter().find(|server| !with_alias.contains_key(server)));
    own.or(servers.first()).cloned()
}

/// Returns the target's membership with all instances of the source as former members, which the leader keeps detached.
fn with_former_members(change: &ApplyContext<'_>, source: &Group, target: GroupId) -> Membership {
    let of = |id| change.state.membership(id).map(|known| Membership::clone(known)).unwrap_or_default();
    let mut membership = of(target);
    let mut of_source = of(source.id);
    membership.left.append(&mut of_source.left);
    membership.hosts.append(&mut of_source.hosts);
    membership.hosts.extend(source.hosts.clone());
    for (address, member) in source.members.iter().filter(|(_, member)| member.quarantine.is_none()) {
        let former = FormerMember {
            run_id: member.run_id.clone(),
            lineage: member.lineage.clone(),
            was_member: true,
            was_merged: true,
            at: change.now(),
        };
        membership.left.insert(*address, former);
    }
    membership
}
