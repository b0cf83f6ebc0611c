//! Queries about pools, their splits, and the groups' definitions in the last applied fleet file.

use std::sync::Arc;

use cfgserver_model::pools::{Pool, PoolName, Split};
use cfgserver_model::{GroupId, GroupName};
use imbl::OrdMap;

use super::State;
use crate::AppliedGroup;

impl State {
    /// All pools in the order of their names.
    pub fn pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        self.pools.values()
    }

    pub fn pool_count(&self) -> usize {
        self.pools.len()
    }

    pub fn pool(&self, name: &str) -> Option<&Arc<Pool>> {
        self.pools.get(name)
    }

    /// Returns the pools that use each group, omitting groups without any. The map's identity
    /// changes whenever a pool's servers change.
    pub fn pools_by_group(&self) -> &OrdMap<GroupName, Vec<PoolName>> {
        &self.pools_of
    }

    pub fn pools_of(&self, group: &GroupName) -> &[PoolName] {
        self.pools_of.get(group).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns a group's definition in the last applied fleet file, if it has one.
    pub fn applied(&self, group: GroupId) -> Option<&Arc<AppliedGroup>> {
        self.applied.get(&group)
    }

    /// Returns all splits in progress, each with its pool and the name of the new group.
    pub fn splits(&self) -> impl Iterator<Item = (&Arc<Pool>, &GroupName, &Split)> {
        let pools = self.splitting.iter().filter_map(|name| self.pool(name.as_str()));
        pools.flat_map(|pool| pool.splits.iter().map(move |(name, split)| (pool, name, split)))
    }

    pub(crate) fn put_pool(&mut self, pool: Pool) {
        self.take_pool(&pool.name);
        for server in &pool.config.servers {
            let mut pools = self.pools_of.get(&server.group).cloned().unwrap_or_default();
            if let Err(place) = pools.binary_search(&pool.name) {
                pools.insert(place, pool.name.clone());
                self.pools_of.insert(server.group.clone(), pools);
            }
        }
        self.replace_pool(pool);
    }

    pub(crate) fn take_pool(&mut self, name: &PoolName) -> Option<Arc<Pool>> {
        let pool = self.pools.remove(name)?;
        self.splitting.remove(name);
        for server in &pool.config.servers {
            let Some(mut pools) = self.pools_of.get(&server.group).cloned() else {
                continue;
            };
            pools.retain(|other| other != name);
            if pools.is_empty() {
                self.pools_of.remove(&server.group);
            } else {
                self.pools_of.insert(server.group.clone(), pools);
            }
        }
        Some(pool)
    }

    /// Stores a pool whose server list is unchanged, so that the index of pools by group stays
    /// valid.
    pub(crate) fn replace_pool(&mut self, pool: Pool) {
        if pool.splits.is_empty() {
            self.splitting.remove(&pool.name);
        } else {
            self.splitting.insert(pool.name.clone());
        }
        self.pools.insert(pool.name.clone(), Arc::new(pool));
    }

    pub(crate) fn put_applied(&mut self, group: GroupId, applied: Arc<AppliedGroup>) {
        self.applied.insert(group, applied);
    }

    pub(crate) fn take_applied(&mut self, group: GroupId) {
        self.applied.remove(&group);
    }
}
