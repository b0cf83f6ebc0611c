//! Applies changes of bridges and keepers. A bridge is the replica that the other replicas in a
//! remote region replicate from.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{Address, Group, GroupId};

use crate::Regions;
use crate::apply::ApplyContext;

pub(super) fn put(mut group: Group, change: &mut ApplyContext<'_>, bridges: &BTreeSet<Address>) {
    group.bridges.clone_from(bridges);
    change.put(group);
}

/// Sets or clears the keeper of each group. Skips groups that were removed meanwhile.
pub(super) fn assign_keepers(change: &mut ApplyContext<'_>, keepers: &BTreeMap<GroupId, Option<Address>>) {
    for (id, keeper) in keepers {
        let Some(group) = change.state.group(*id).filter(|group| group.keeper != *keeper) else {
            continue;
        };
        let mut group = Group::clone(group);
        group.keeper = *keeper;
        change.put(group);
    }
}

/// Updates the bridges after a switchover. If the primary left a region, the old primary becomes
/// its bridge, since the replicas there already replicate from it.
pub(super) fn update_after_switchover(change: &ApplyContext<'_>, group: &mut Group, from: Address) {
    let Some(regions) = Regions::of(change.state) else {
        return;
    };
    let region_of = |address: &Address| regions.of_ip(address.ip);
    let (left, home) = (region_of(&from), region_of(&group.primary));
    group.bridges.retain(|bridge| region_of(bridge) != home);
    let has_others = group.replicas().any(|(address, _)| *address != from && region_of(address) == left);
    if left != home && !left.is_empty() && has_others {
        group.bridges.insert(from);
    }
}
