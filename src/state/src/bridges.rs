//! Bridges: replicas that others copy, each in a region without the primary.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{Address, Group, GroupId};

use crate::Regions;
use crate::apply::Change;

pub(super) fn put(mut group: Group, change: &mut Change<'_>, bridges: &BTreeSet<Address>) {
    group.bridges.clone_from(bridges);
    change.put(group);
}

/// Groups that went meanwhile are left out.
pub(super) fn keep(change: &mut Change<'_>, keepers: &BTreeMap<GroupId, Option<Address>>) {
    for (id, keeper) in keepers {
        let Some(group) = change.state.group(*id).filter(|group| group.keeper != *keeper) else {
            continue;
        };
        let mut group = Group::clone(group);
        group.keeper = *keeper;
        change.put(group);
    }
}

/// The primary has moved by plan: where it left a region, the former one passes the writes on to those that follow it already.
pub(super) fn turn(change: &Change<'_>, group: &mut Group, from: Address) {
    let Some(regions) = Regions::of(change.state) else {
        return;
    };
    let region_of = |address: &Address| regions.of_ip(address.ip);
    let (left, home) = (region_of(&from), region_of(&group.primary));
    group.bridges.retain(|bridge| region_of(bridge) != home);
    let has_others = group
        .replicas()
        .any(|(address, _)| *address != from && region_of(address) == left);
    if left != home && !left.is_empty() && has_others {
        group.bridges.insert(from);
    }
}
