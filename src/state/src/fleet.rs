//! Applies a fleet file: all changes to pools and groups, in one log entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::pools::{DesiredMerge, Pool, PoolConfig, PoolName, Split};
use cfgserver_model::{
    Address, GroupName, HostName, RedisClusterName, RequestedBy, Revision, RunId, Setting, SettingOverrides, Timestamp,
    settings,
};
use serde::{Deserialize, Serialize};

use super::joined::{self, AppliedJoined};
use super::redis_clusters::{self, AppliedRedisCluster};
use crate::apply::ApplyContext;
use crate::inherit::AffectedGroups;
use crate::{
    BASE_LEVEL, CREDENTIALS_LEVEL, CredentialsUpdates, DesiredMembers, MERGES_LEVEL, Rejection, RolloutOptions,
    ZoneCache, credentials, groups, hosts, members, merges, reads, rollout, splits,
};

/// All changes of one `apply`. Each object carries the revision it was planned on, so that
/// concurrent changes are not overwritten.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FleetChange {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<GroupName, NewGroup>,
    /// New, changed and removed pools.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<PoolName, PoolChange>,
    /// Per pool, the splits to start, by the name of the new group.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub splits: BTreeMap<PoolName, BTreeMap<GroupName, Split>>,
    /// Per pool, the merges to start or change, by the name of the group that gives up its keys. `None` withdraws a merge.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub merges: BTreeMap<PoolName, BTreeMap<GroupName, Option<DesiredMerge>>>,
    /// Settings that the groups of pools inherit from now on.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pool_settings: BTreeMap<PoolName, SettingOverrides>,
    /// Changes to the own (not inherited) settings of existing groups.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<GroupName, OwnSettingsChange>,
    /// Groups to remove, with the revision that created each.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub removed: BTreeMap<GroupName, Revision>,
    /// The file's entries for existing groups, which already match and are managed by `apply` from
    /// now on.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub applied: BTreeMap<GroupName, AppliedGroup>,
    /// Desired instance changes, by group.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub members: BTreeMap<GroupName, DesiredMembers>,
    /// New, changed and removed Redis Clusters.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub redis_clusters: BTreeMap<RedisClusterName, AppliedRedisCluster>,
    /// New, changed and removed joined pools.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub joined: BTreeMap<PoolName, AppliedJoined>,
    /// The file's contents other than pools and groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<AppliedFile>,
    /// A rollout that gives instances their desired Redis settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutOptions>,
    /// Declared users and changed passwords.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub credentials: CredentialsUpdates,
}

impl FleetChange {
    /// Returns the feature level required by this change, including every setting in it.
    pub(super) fn level(&self) -> u32 {
        let groups = self.groups.values().map(|group| &group.own);
        let applied = self.applied.values().map(|applied| &applied.own);
        let file = self.file.iter().map(|file| &file.defaults);
        let halves = self.splits.values().flat_map(BTreeMap::values).map(|split| &split.own);
        let own = groups.chain(applied).chain(halves).chain(file).chain(self.pool_settings.values());
        let changed = self.settings.values().flat_map(|own| &own.settings);
        let settings = own.flat_map(|own| &own.settings).chain(changed);
        let clusters = self.redis_clusters.values().map(AppliedRedisCluster::level);
        let credentials = self.credentials.values().map(|_| CREDENTIALS_LEVEL);
        let merges = self.merges.values().map(|_| MERGES_LEVEL);
        settings.map(settings::level).chain(clusters).chain(credentials).chain(merges).fold(BASE_LEVEL, u32::max)
    }
}

/// A group to create from a list of instances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewGroup {
    /// The instance that is the primary.
    pub primary: Address,
    /// All instances, in file order. One that must still be made a replica has its run id: that
    /// process was found empty, and no other process may lose its data.
    pub instances: Vec<(Address, Option<RunId>)>,
    /// Number of Down votes required for a failover, at least 1.
    pub quorum: u32,
    /// Settings of the group itself, which override inherited ones.
    #[serde(default, skip_serializing_if = "SettingOverrides::is_empty")]
    pub own: SettingOverrides,
}

/// A change to a group's own (not inherited) settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnSettingsChange {
    /// The revision of the last change by an operator.
    pub on: Revision,
    /// Settings to change, or to inherit again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<Setting>,
    /// The group's complete own Redis settings, if they change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redis: Option<BTreeMap<String, String>>,
}

/// Creates, reconfigures or removes a pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolChange {
    /// Revision of the pool's last configuration change; 0 if the pool does not exist.
    pub on: Revision,
    /// The new configuration; `None` removes the pool.
    pub config: Option<Arc<PoolConfig>>,
}

/// Feature level from which all nodes store [`AppliedGroup::observed`].
pub(super) const OBSERVED_LEVEL: u32 = 4;
/// Feature level from which all nodes store [`AppliedFile::splits`].
pub(crate) const BEGUN_SPLITS_LEVEL: u32 = 5;

/// A group's definition in the last applied fleet file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AppliedGroup {
    /// The group's instances, in file order.
    pub instances: Vec<Address>,
    /// The instances that the file gave by host name. Their addresses here are updated when the
    /// members move.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<Address, HostName>,
    #[serde(skip_serializing_if = "SettingOverrides::is_empty")]
    pub own: SettingOverrides,
    /// Whether the group is in mode `observe` because Sentinels were monitoring it, not because a
    /// file says so. Older nodes drop this field and attribute the mode to an operator.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub observed: bool,
}

/// The fleet-wide parts of the last applied fleet file, and a record of which files were applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AppliedFile {
    pub zones: BTreeMap<String, Vec<String>>,
    /// Regions, each with its zones.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub regions: BTreeMap<String, Vec<String>>,
    /// Digests of the applied files, oldest first.
    pub digests: Vec<String>,
    /// Settings that all groups inherit.
    #[serde(skip_serializing_if = "SettingOverrides::is_empty")]
    pub defaults: SettingOverrides,
    /// Splits that were started, by new group name, each with its instances. If such a group does
    /// not exist, an operator chose to keep it part of another group.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub splits: BTreeMap<GroupName, Vec<Address>>,
    /// The names of the files that were applied last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: RequestedBy,
    /// Cache of the parsed zones, filled on first use.
    #[serde(skip)]
    pub read_zones: ZoneCache,
}

impl AppliedFile {
    /// Number of file digests kept, to detect that an outdated file is applied again.
    pub const DIGESTS_MAX: usize = 32;
}

pub(super) fn apply(change: &mut ApplyContext<'_>, wanted: &FleetChange) -> Result<(), Rejection> {
    // Destructure exhaustively, so that a new field does not compile until it is applied.
    let FleetChange {
        groups,
        pools,
        splits: new_splits,
        merges: wanted_merges,
        pool_settings,
        settings,
        removed,
        applied,
        members: wanted_members,
        redis_clusters: clusters,
        joined: sections,
        file,
        rollout,
        credentials: updates,
    } = wanted;
    for (name, group) in groups {
        groups::create_from_instances(change, name, group)?;
    }
    for (name, pool) in pools {
        merges::follow_config(change, name, pool.config.as_deref())?;
        put_pool(change, name, pool)?;
    }
    for (name, new) in new_splits {
        splits::begin(change, name, new)?;
    }
    for (name, wanted) in wanted_merges {
        merges::want(change, name, wanted)?;
    }
    for (name, own) in pool_settings {
        let pool = change.state.pool(name.as_str()).ok_or(Rejection::Moved)?;
        let mut pool = Pool::clone(pool);
        pool.own = Arc::new(own.clone());
        change.put_pool(pool);
    }
    for (name, wanted) in settings {
        groups::set_own(change, name, wanted)?;
    }
    for (name, created) in removed {
        let known = change.state.group_named(name.as_str());
        if known.is_none_or(|group| group.created != *created) {
            return Err(Rejection::Moved);
        }
        groups::remove(change, name)?;
    }
    for (name, new) in wanted_members {
        let group = change.state.group_named(name.as_str()).cloned().ok_or(Rejection::Moved)?;
        members::want(change, &group, new)?;
    }
    for (name, wanted) in clusters {
        redis_clusters::configure(change, name, wanted)?;
    }
    for (name, wanted) in sections {
        joined::configure(change, name, wanted)?;
    }
    for name in pools.keys() {
        splits::end_obsolete(change, name)?;
    }
    for (name, applied) in applied {
        let id = change.state.group_named(name.as_str()).ok_or(Rejection::Moved)?.id;
        hosts::name_given(change, id, &applied.hosts);
        let applied =
            AppliedGroup { observed: applied.observed && change.level() >= OBSERVED_LEVEL, ..applied.clone() };
        change.put_applied(id, applied);
    }
    if let Some(file) = file {
        if change.state.defaults().is_none_or(|defaults| *defaults != file.defaults) {
            change.heirs = AffectedGroups::All;
        }
        let file = AppliedFile { at: Some(change.now()), by: change.author(), ..file.clone() };
        let before = change.state.header_mut().fleet.replace(Arc::new(file));
        change.mark_changed();
        reads::refresh_regions(change, before.as_deref());
    }
    if let Some(wanted) = rollout {
        rollout::begin(change, wanted);
    }
    merges::check(change.state)?;
    credentials::apply(change, updates)
}

fn put_pool(change: &mut ApplyContext<'_>, name: &PoolName, wanted: &PoolChange) -> Result<(), Rejection> {
    let present = change.state.pool(name.as_str()).cloned();
    if present.as_ref().map_or(0, |pool| pool.changed) != wanted.on {
        return Err(Rejection::Moved);
    }
    let Some(config) = &wanted.config else {
        change.take_pool(name);
        return Ok(());
    };
    config.check().map_err(|_| Rejection::Invalid)?;
    let exists = |group: &GroupName| change.state.group_named(group.as_str()).is_some();
    if !config.servers.iter().all(|server| exists(&server.group)) {
        return Err(Rejection::NoSuchGroup);
    }
    // Reject groups that another pool is splitting: the split's cleanup would delete this pool's keys.
    for server in &config.servers {
        let mut splits = change.state.splits();
        let parted = splits.find(|(pool, _, split)| pool.name != *name && split.kin.contains(&server.group));
        if let Some((pool, ..)) = parted {
            return Err(Rejection::InPool(pool.name.clone()));
        }
    }
    let (config, revision) = (config.clone(), change.revision);
    change.put_pool(match present {
        Some(pool) => {
            // After a restore, always create a new version: it marks the pool as updated since the backup.
            let limited = pool.with_same_document(&config);
            let limited = limited.filter(|_| !change.state.is_from_backup(&pool));
            limited.unwrap_or_else(|| pool.with_config(config, revision))
        }
        None => Pool::new(name.clone(), config, revision),
    });
    Ok(())
}
