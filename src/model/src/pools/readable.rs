//! The replicas that may serve a pool's reads, as committed by the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::pools::PoolConfig;
use crate::{Address, GroupName, Revision};

/// The replicas that may serve a pool's reads. Versioned separately from the pool, so that proxies
/// that read only from primaries need not restart when it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadReplicaSet {
    /// The revision of the last change; 0 if the leader has committed nothing yet.
    pub version: Revision,
    /// The read replicas of each group. A group is absent until the leader has observed all of its
    /// replicas.
    groups: OrdMap<GroupName, Arc<BTreeSet<Address>>>,
}

impl ReadReplicaSet {
    /// Whether nothing has been committed yet.
    pub(super) fn is_unknown(&self) -> bool {
        self.version == 0
    }

    /// The replicas of a group; `None` if nothing is committed about it.
    pub fn of(&self, group: &GroupName) -> Option<&BTreeSet<Address>> {
        self.groups.get(group).map(AsRef::as_ref)
    }

    /// Sets the read replicas of a group, raising the version if they changed.
    pub fn put(&mut self, group: &GroupName, replicas: BTreeSet<Address>, revision: Revision) {
        if self.of(group) != Some(&replicas) {
            self.groups.insert(group.clone(), Arc::new(replicas));
            self.version = revision;
        }
    }

    /// Removes a replica that was promoted to primary.
    pub(super) fn promoted(&mut self, group: &GroupName, primary: Address, revision: Revision) {
        if let Some(replicas) = self.of(group).filter(|replicas| replicas.contains(&primary)) {
            let mut replicas = replicas.clone();
            replicas.remove(&primary);
            self.put(group, replicas, revision);
        }
    }

    /// Removes instances that have left `group`. Their new group stays absent until the leader has
    /// observed it.
    pub fn remove_instances(&mut self, group: &GroupName, instances: &[Address], revision: Revision) {
        if let Some(replicas) = self.of(group) {
            let left = replicas.iter().filter(|address| !instances.contains(address));
            let left = left.copied().collect();
            self.put(group, left, revision);
        }
    }

    /// Returns the entries that still apply under a new pool configuration.
    pub(super) fn under(&self, config: &PoolConfig, revision: Revision) -> Self {
        if !config.reads.read_replicas {
            return Self::default();
        }
        let used: BTreeSet<&GroupName> = config.servers.iter().map(|server| &server.group).collect();
        let mut left = self.clone();
        for group in self.groups.keys().filter(|group| !used.contains(group)) {
            left.groups.remove(group);
            left.version = revision;
        }
        left
    }
}
