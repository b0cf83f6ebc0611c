//! The pools of the state, what the last `apply` set of groups, and which pools use a group.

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

    /// The pools of each group that has any. The map is another one whenever a pool got other servers.
    pub fn pools_by_group(&self) -> &OrdMap<GroupName, Vec<PoolName>> {
        &self.pools_of
    }

    pub fn pools_of(&self, group: &GroupName) -> &[PoolName] {
        self.pools_of.get(group).map(Vec::as_slice).unwrap_or_default()
    }

    /// What the last `apply` set of a group, if one did.
    pub fn applied(&self, group: GroupId) -> Option<&Arc<AppliedGroup>> {
        self.applied.get(&group)
    }

    /// The servers that get groups of their own: their pool, the name of the new group, and what is known of it.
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

    /// Puts a pool back that has the servers that it had.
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
