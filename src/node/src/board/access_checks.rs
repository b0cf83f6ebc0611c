//! Results of access checks on instances: the commands each denies to this node, and its setup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::replies::ConnectionRefusal;
use cfgserver_model::{
    Address, Group, GroupId, InstanceAccess, InstanceConnectInfo, InstanceSetup, InstanceSetups, RequiredCommand,
};

/// The latest access check of each instance: denied commands and setup.
#[derive(Default)]
pub(super) struct AccessChecks {
    /// The commands that each member denies, with the credentials that were checked.
    refused: BTreeMap<GroupId, BTreeMap<Address, (InstanceConnectInfo, Vec<RequiredCommand>)>>,
    /// Members with identical setups share one allocation.
    setups: BTreeMap<GroupId, InstanceSetups>,
    /// The members that denied `ACL LIST` when it was last sent.
    hiding_users: BTreeSet<(GroupId, Address)>,
    /// The members that were ever seen to start a full resync at once.
    undelayed: BTreeSet<(GroupId, Address)>,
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
        self.hiding_users.extend(reception.denies_user_list.then_some((group, address)));
        if reception.setup.users.is_some() {
            self.hiding_users.remove(&(group, address));
        }
        let has_other_setup = self.put_setup(group, address, reception.setup);
        if reception.refused.is_empty() {
            return remove(&mut self.refused, group, address) || has_other_setup;
        }
        let refused = (login, reception.refused);
        let members = self.refused.entry(group).or_default();
        let is_same = members.get(&address) == Some(&refused);
        members.insert(address, refused);
        !is_same || has_other_setup
    }

    fn put_setup(&mut self, group: GroupId, address: Address, setup: InstanceSetup) -> bool {
        let members = self.setups.entry(group).or_default();
        let is_same = members.get(&address).is_some_and(|known| **known == setup);
        if !is_same {
            let shared = members.values().find(|known| ***known == setup).cloned();
            members.insert(address, shared.unwrap_or_else(|| Arc::new(setup)));
        }
        !is_same
    }

    pub(super) fn put_refusal(&mut self, group: GroupId, address: Address, refusal: Option<ConnectionRefusal>) {
        let known = self.setups.get(&group).and_then(|members| members.get(&address));
        if known.and_then(|known| known.refusal) != refusal {
            let known = known.map(|known| InstanceSetup::clone(known)).unwrap_or_default();
            self.put_setup(group, address, InstanceSetup { refusal, ..known });
        }
    }

    pub(super) fn setups(&self, group: GroupId) -> InstanceSetups {
        self.setups.get(&group).cloned().unwrap_or_default()
    }

    /// Removes an instance's access check. Returns whether one was recorded.
    pub(super) fn forget(&mut self, group: GroupId, address: Address) -> bool {
        self.hiding_users.remove(&(group, address));
        self.undelayed.remove(&(group, address));
        remove(&mut self.refused, group, address) | remove(&mut self.setups, group, address)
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
        current.map(|(address, (_, refused))| (*address, refused.clone())).collect()
    }

    /// Whether a member's next process can be trusted to delay full resyncs. A delay that is added later may not be in `redis.conf`.
    pub(super) fn delays_full_sync(&mut self, group: &Group, address: Address) -> bool {
        let setup = self.setups.get(&group.id).and_then(|members| members.get(&address));
        let Some(setup) = setup.filter(|setup| setup.full_sync.is_some()) else {
            return false;
        };
        if !setup.delays_full_sync(group) {
            self.undelayed.insert((group.id, address));
        }
        !self.undelayed.contains(&(group.id, address))
    }

    /// Whether an instance denies what `confirming-replicas` needs.
    pub(super) fn denies_config(&self, group: GroupId, address: Address) -> bool {
        let check = self.refused.get(&group).and_then(|members| members.get(&address));
        check.is_some_and(|(_, refused)| RequiredCommand::FOR_MINIMUM.iter().any(|one| refused.contains(one)))
    }
}
