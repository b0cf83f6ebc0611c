//! The instances of the state that join or have left groups by plan.

use std::sync::Arc;

use cfgserver_model::{Address, GroupId, Membership};
use imbl::ordmap::DiffItem;

use super::State;

impl State {
    /// What planned work changes about the instances of groups, and which instances have left them.
    pub fn memberships(&self) -> impl Iterator<Item = (&GroupId, &Arc<Membership>)> {
        self.memberships.iter()
    }

    /// The same of one group; `None` if there is nothing on record.
    pub fn membership(&self, group: GroupId) -> Option<&Arc<Membership>> {
        self.memberships.get(&group)
    }

    /// The groups that have other instances which join or have left by plan than in an earlier state.
    pub fn memberships_changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = GroupId> {
        before.memberships.diff(&self.memberships).map(|change| match change {
            DiffItem::Add(id, _) | DiffItem::Update { new: (id, _), .. } | DiffItem::Remove(id, _) => *id,
        })
    }

    /// The group that an instance at this address joins or has left by plan. It is no member then, whatever a primary lists.
    pub fn outsider(&self, address: Address) -> Option<GroupId> {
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
