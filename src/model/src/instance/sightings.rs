//! Read access to one node's observations of all Redis instances.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{
    Address, Disputes, Group, GroupId, InstanceSetups, Instant, RedisClusterName, RedisClusterSnapshot,
    RequiredCommand, Sighting,
};

/// One unit of work in building a large reply.
pub type ReplyJob<'a> = Box<dyn FnOnce() + Send + 'a>;

/// Collects the sightings of a group's members by calling `find` for each.
pub fn sightings_of(group: &Group, find: impl Fn(Address) -> Option<Sighting>) -> BTreeMap<Address, Sighting> {
    // Inserting in a loop is faster than `collect`, which would sort the members first.
    let mut seen = BTreeMap::new();
    for address in group.members.keys() {
        if let Some(sighting) = find(*address) {
            seen.insert(*address, sighting);
        }
    }
    seen
}

/// A source of this node's observations of instances.
pub trait Sightings: Send + Sync {
    /// Returns the sighting of one instance, or `None` if this node does not monitor it.
    fn sighting(&self, group: GroupId, address: Address) -> Option<Sighting>;

    fn of_members(&self, group: &Group) -> BTreeMap<Address, Sighting> {
        sightings_of(group, |address| self.sighting(group.id, address))
    }

    /// Returns the sightings of several groups' members, in the order of the groups. The board
    /// takes its lock only once for all of them.
    fn of_groups(&self, groups: &[&Arc<Group>]) -> Vec<BTreeMap<Address, Sighting>> {
        groups.iter().map(|group| self.of_members(group)).collect()
    }

    /// Runs the jobs to completion; sequentially by default.
    fn run_all(&self, works: Vec<ReplyJob<'_>>) {
        works.into_iter().for_each(|work| work());
    }

    /// Returns the commands that each member denies to this node, omitting members that deny none.
    fn refused(&self, _group: &Group) -> BTreeMap<Address, Vec<RequiredCommand>> {
        BTreeMap::new()
    }

    /// Returns the instances that the nodes see differently.
    fn disputes(&self) -> Arc<Disputes> {
        Arc::default()
    }

    /// Returns the setup of each member that this node has checked.
    fn setups(&self, _group: &Group) -> InstanceSetups {
        InstanceSetups::new()
    }

    /// Whether the primary denied `ACL LIST` when this node last sent it.
    fn hides_users(&self, _group: &Group) -> bool {
        false
    }

    /// Returns the latest snapshot of a Redis Cluster, or `None` before the first one.
    fn redis_cluster(&self, _name: &RedisClusterName) -> Option<Arc<RedisClusterSnapshot>> {
        None
    }

    /// Returns the addresses of foreign Sentinels that recently announced that they monitor this
    /// group.
    fn foreign_sentinels(&self, _group: GroupId, _now: Instant) -> Vec<Address> {
        Vec::new()
    }

    /// Whether a foreign Sentinel monitors the group, or has left it so recently that it may only be restarting.
    fn had_foreign_sentinel(&self, group: GroupId, now: Instant) -> bool {
        !self.foreign_sentinels(group, now).is_empty()
    }
}
