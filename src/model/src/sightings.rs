//! What one node sees of all Redis instances.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ClusterPicture, RedisClusterName};
use crate::{Address, Group, GroupId, Instant, Permission, Sighting};

/// A part of the work for a long reply.
pub type Work<'a> = Box<dyn FnOnce() + Send + 'a>;

/// The sightings of the members of a group, found one by one.
pub fn sightings_of(group: &Group, find: impl Fn(Address) -> Option<Sighting>) -> BTreeMap<Address, Sighting> {
    // Faster than collect, which sorts the members first.
    let mut seen = BTreeMap::new();
    for address in group.members.keys() {
        if let Some(sighting) = find(*address) {
            seen.insert(*address, sighting);
        }
    }
    seen
}

/// What this node sees of instances.
pub trait Sightings: Send + Sync {
    /// Its sighting of one instance; `None` when it does not watch it.
    fn sighting(&self, group: GroupId, address: Address) -> Option<Sighting>;

    fn of_members(&self, group: &Group) -> BTreeMap<Address, Sighting> {
        sightings_of(group, |address| self.sighting(group.id, address))
    }

    /// Its sightings of the members of several groups, in the order of the groups. The board locks its sightings once for all.
    fn of_groups(&self, groups: &[&Arc<Group>]) -> Vec<BTreeMap<Address, Sighting>> {
        groups.iter().map(|group| self.of_members(group)).collect()
    }

    /// Does some work, by default one thing after the other.
    fn run_all(&self, works: Vec<Work<'_>>) {
        works.into_iter().for_each(|work| work());
    }

    /// Which commands the members of a group refuse to this node, as far as they refuse any.
    fn refused(&self, _group: &Group) -> BTreeMap<Address, Vec<Permission>> {
        BTreeMap::new()
    }

    /// The users of the primary that could not log in at replicas of a group.
    fn lacking_logins(&self, _group: &Group) -> BTreeMap<Address, Vec<String>> {
        BTreeMap::new()
    }

    /// Its picture of a Redis Cluster; `None` before the first one.
    fn redis_cluster(&self, _name: &RedisClusterName) -> Option<Arc<ClusterPicture>> {
        None
    }

    /// Where Sentinels listen that are not ours and watch this group, as far as they said so lately.
    fn foreign_sentinels(&self, _group: GroupId, _now: Instant) -> Vec<Address> {
        Vec::new()
    }
}
