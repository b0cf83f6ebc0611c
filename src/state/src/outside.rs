//! Keeps outside addresses with their members, and unique.

use std::collections::BTreeMap;

use cfgserver_model::{Endpoint, Group, OutsideAddresses};

use crate::{DirtyRecords, Rejection, State};

/// Adapts the entries of a group that has changed.
pub(super) fn follow_members(before: &Group, group: &mut Group) {
    if group.config.outside.is_empty() {
        return;
    }
    let mut entries = std::mem::take(&mut group.config.outside.0);
    // Only a member with a host name moves. Its former address may become another's.
    for (address, host) in &before.hosts {
        if group.member_named(host, address.port).is_some_and(|now| now != *address)
            && let Some(outside) = entries.remove(&address.to_string())
        {
            entries.entry(OutsideAddresses::key(host, address.port)).or_insert(outside);
        }
    }
    let member = |instance: &str| {
        let address = instance.parse::<Endpoint>().ok()?.address_in(group)?;
        group.members.contains_key(&address).then_some(address)
    };
    // A new entry replaces one that names its member in the other way, and takes its address from an instance that has left.
    let mut new = entries.clone();
    new.retain(|instance, outside| before.config.outside.0.get(instance) != Some(outside));
    entries.retain(|instance, outside| {
        let replaces_it = |(other, its): (&String, &String)| match member(instance) {
            Some(address) => member(other) == Some(address),
            None => its == outside,
        };
        new.contains_key(instance) || !new.iter().any(replaces_it)
    });
    group.config.outside.0 = entries;
}

/// Rejects a change that gives one outside address to two instances or nodes.
pub(super) fn check(before: &State, state: &State, touched: &DirtyRecords) -> Result<(), Rejection> {
    let nodes = &state.header().shared.outside;
    let is_changed = |group: &Group| {
        let own = &group.config.outside;
        !own.is_empty() && before.group(group.id).is_none_or(|known| known.config.outside != *own)
    };
    // Renaming an entry when its member moves gives out no address, and must never fail.
    let gives_out =
        |group: &Group| before.group(group.id).is_none_or(|known| known.hosts == group.hosts || known.own != group.own);
    let mut groups = touched.groups.iter().filter_map(|id| state.group(*id));
    if *nodes == before.header().shared.outside && !groups.any(|group| is_changed(group) && gives_out(group)) {
        return Ok(());
    }
    let instances =
        state.groups().flat_map(|group| &group.config.outside.0).map(|(instance, outside)| (instance.clone(), outside));
    let mut owners = BTreeMap::new();
    for (owner, outside) in nodes.iter().map(|(id, outside)| (format!("node {id}"), outside)).chain(instances) {
        // Both halves of a split have the entries of all their instances.
        if let Some(other) = owners.insert(outside, owner.clone()).filter(|other| *other != owner) {
            return Err(Rejection::Conflict(
                format!("{other} and {owner} cannot share the outside address {outside}").into(),
            ));
        }
    }
    Ok(())
}
