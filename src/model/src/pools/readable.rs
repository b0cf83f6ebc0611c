//! Which replicas may serve reads of a pool, as the leader has committed it.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::pools::PoolConfig;
use crate::{Address, GroupName, Revision};

/// Which replicas may serve reads of a pool. It has a version of its own, so that no proxy that reads from primaries has to
/// restart for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readable {
    /// The revision of the last change; 0 if the leader has committed nothing yet.
    pub version: Revision,
    /// The replicas of each group. A group is missing until the leader has seen all of its replicas.
    groups: OrdMap<GroupName, Arc<BTreeSet<Address>>>,
}

impl Readable {
    /// Nothing is committed.
    pub(super) fn is_unknown(&self) -> bool {
        self.version == 0
    }

    /// The replicas of a group; `None` if nothing is committed about it.
    pub fn of(&self, group: &GroupName) -> Option<&BTreeSet<Address>> {
        self.groups.get(group).map(AsRef::as_ref)
    }

    /// Takes over the replicas of a group.
    pub fn put(&mut self, group: &GroupName, replicas: BTreeSet<Address>, revision: Revision) {
        if self.of(group) != Some(&replicas) {
            self.groups.insert(group.clone(), Arc::new(replicas));
            self.version = revision;
        }
    }

    /// A replica was promoted: it is none any more.
    pub(super) fn promoted(&mut self, group: &GroupName, primary: Address, revision: Revision) {
        if let Some(replicas) = self.of(group).filter(|replicas| replicas.contains(&primary)) {
            let mut replicas = replicas.clone();
            replicas.remove(&primary);
            self.put(group, replicas, revision);
        }
    }

    /// Instances have left a group. Until the leader has seen their new group, nothing is known of that.
    pub fn parted(&mut self, group: &GroupName, instances: &[Address], revision: Revision) {
        if let Some(replicas) = self.of(group) {
            let left = replicas.iter().filter(|address| !instances.contains(address));
            let left = left.copied().collect();
            self.put(group, left, revision);
        }
    }

    /// What is left of it under another configuration of the pool.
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
