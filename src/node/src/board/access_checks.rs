//! Results of access checks on instances: the commands each denies to this node, and its ACL users.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::{
    Address, CollectMap, Group, GroupId, InstanceAccess, InstanceConnectInfo, InstanceUsers, RequiredCommand,
};

/// The latest access check of each instance: denied commands and ACL users.
#[derive(Default)]
pub(super) struct AccessChecks {
    /// The commands that each member denies, with the credentials that were checked.
    refused: BTreeMap<GroupId, BTreeMap<Address, (InstanceConnectInfo, Vec<RequiredCommand>)>>,
    /// The ACL users of each member. Members with identical users share one allocation.
    logins: BTreeMap<GroupId, BTreeMap<Address, Arc<InstanceUsers>>>,
    /// The members that denied `ACL LIST` when it was last sent.
    hiding_users: BTreeSet<(GroupId, Address)>,
}

/// Removes an entry, and its group if that was the last one. Returns whether there was one.
fn remove<T>(all: &mut BTreeMap<GroupId, BTreeMap<Address, T>>, group: GroupId, address: Address) -> bool {
    let Some(members) = all.get_mut(&group) else {
        return false;
    };
    let was_known = members.remove(&address).is_some();
    if members.is_empty() {
        all.remove(&group);
    }
    was_known
}

impl AccessChecks {
    /// Records an instance's access check with the given credentials. Returns whether anything
    /// changed.
    pub(super) fn put(&mut self, group: GroupId, login: InstanceConnectInfo, reception: InstanceAccess) -> bool {
        let address = login.address;
        self.hiding_users
            .extend(reception.denies_user_list.then_some((group, address)));
        let has_other_logins = self.put_logins(group, address, reception.users);
        if reception.refused.is_empty() {
            return remove(&mut self.refused, group, address) || has_other_logins;
        }
        let refused = (login, reception.refused);
        let members = self.refused.entry(group).or_default();
        let is_same = members.get(&address) == Some(&refused);
        members.insert(address, refused);
        !is_same || has_other_logins
    }

    fn put_logins(&mut self, group: GroupId, address: Address, logins: Option<InstanceUsers>) -> bool {
        let Some(logins) = logins else {
            return remove(&mut self.logins, group, address);
        };
        self.hiding_users.remove(&(group, address));
        let members = self.logins.entry(group).or_default();
        let is_same = members.get(&address).is_some_and(|known| **known == logins);
        if !is_same {
            let shared = members.values().find(|known| ***known == logins).cloned();
            members.insert(address, shared.unwrap_or_else(|| Arc::new(logins)));
        }
        !is_same
    }

    /// Removes an instance's access check. Returns whether one was recorded.
    pub(super) fn forget(&mut self, group: GroupId, address: Address) -> bool {
        self.hiding_users.remove(&(group, address));
        remove(&mut self.refused, group, address) | remove(&mut self.logins, group, address)
    }

    pub(super) fn hides_users(&self, group: &Group) -> bool {
        self.hiding_users.contains(&(group.id, group.primary))
    }

    /// Returns the commands that each member denies, ignoring checks made with outdated
    /// credentials.
    pub(super) fn refused(&self, group: &Group) -> BTreeMap<Address, Vec<RequiredCommand>> {
        let members = self.refused.get(&group.id).into_iter().flatten();
        let current =
            members.filter(|(address, (login, _))| *login == InstanceConnectInfo::new(**address, &group.config));
        current
            .map(|(address, (_, refused))| (*address, refused.clone()))
            .collect_map()
    }

    /// Whether an instance denies what `confirming-replicas` needs.
    pub(super) fn denies_config(&self, group: GroupId, address: Address) -> bool {
        let check = self.refused.get(&group).and_then(|members| members.get(&address));
        check.is_some_and(|(_, refused)| RequiredCommand::FOR_MINIMUM.iter().any(|one| refused.contains(one)))
    }

    /// Returns, for each member, the primary's ACL users that the member lacks.
    pub(super) fn lacking_logins(&self, group: &Group) -> BTreeMap<Address, Vec<String>> {
        let members = self.logins.get(&group.id);
        let Some((members, primary)) = members.and_then(|members| Some((members, members.get(&group.primary)?))) else {
            return BTreeMap::new();
        };
        let others = members.iter().filter(|(_, logins)| !Arc::ptr_eq(logins, primary));
        let lacking = others.map(|(address, logins)| {
            let users: BTreeSet<&str> = logins.missing_from(primary).collect();
            (*address, users.into_iter().map(str::to_owned).collect::<Vec<_>>())
        });
        lacking.filter(|(_, users)| !users.is_empty()).collect_map()
    }
}
