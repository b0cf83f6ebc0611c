//! Queries about instances that are joining groups, leaving them, or have left.

use std::sync::Arc;

use cfgserver_model::{Address, GroupId, Membership};
use imbl::ordmap::DiffItem;

use super::State;

impl State {
    /// Returns each group's record of joining, leaving and former instances.
    pub fn memberships(&self) -> impl Iterator<Item = (&GroupId, &Arc<Membership>)> {
        self.memberships.iter()
    }

    /// Returns a group's record of joining, leaving and former instances, if it has one.
    pub fn membership(&self, group: GroupId) -> Option<&Arc<Membership>> {
        self.memberships.get(&group)
    }

    /// Returns the groups whose membership record differs from an earlier state.
    pub fn memberships_changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = GroupId> {
        before.memberships.diff(&self.memberships).map(|change| match change {
            DiffItem::Add(id, _) | DiffItem::Update { new: (id, _), .. } | DiffItem::Remove(id, _) => *id,
        })
    }

    /// Returns the group that the instance at this address is joining or has left. Such an instance
    /// is not a member, even if a primary lists it.
    pub fn joining_or_left_group(&self, address: Address) -> Option<GroupId> {
        self.outsiders.get(&address).copied()
    }

    pub(crate) fn put_membership(&mut self, group: GroupId, membership: Membership) {
        self.take_membership(group);
        for address in membership.joining.keys().chain(membership.left.keys()) {
            self.outsiders.insert(*address, group);
        }
        self.memberships.insert(group, Arc::new(membership));
    }

    pub(crate) fn take_membership(&mut self, group: GroupId) {
        let Some(known) = self.memberships.remove(&group) else {
            return;
        };
        for address in known.joining.keys().chain(known.left.keys()) {
            if self.outsiders.get(address) == Some(&group) {
                self.outsiders.remove(address);
            }
        }
    }
}
