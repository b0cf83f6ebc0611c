//! Keeps outside addresses with their members, and unique.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::text::shell;
use cfgserver_model::{Address, Endpoint, Group, GroupName, OutsideAddresses, Setting};

use crate::{Command, DirtyRecords, Rejection, State};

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
    let member = |instance: &str| member_of(group, instance);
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

/// Drops the entries of other instances, which a new half has taken from its source group.
pub(super) fn keep_own(half: &mut Group) {
    let mut entries = std::mem::take(&mut half.config.outside.0);
    entries.retain(|instance, _| member_of(half, instance).is_some());
    half.config.outside.0 = entries;
}

fn member_of(group: &Group, instance: &str) -> Option<Address> {
    let address = instance.parse::<Endpoint>().ok()?.address_in(group)?;
    group.members.contains_key(&address).then_some(address)
}

/// The instances and nodes that have each outside address, with the group of each instance.
type Owners<'a> = BTreeMap<String, BTreeMap<String, Option<&'a GroupName>>>;

/// Clients keep the dot of an absolute name, but it leads to the same host.
fn without_root_dot(outside: &str) -> String {
    outside.replace(".:", ":")
}

fn owners(state: &State) -> Owners<'_> {
    let mut owners = Owners::new();
    for (id, outside) in &state.header().shared.outside {
        owners.entry(without_root_dot(outside)).or_default().insert(format!("node {id}"), None);
    }
    let mut lists: Vec<_> = state.groups().map(|group| (&group.name, &group.config.outside)).collect();
    for (_, name, split) in state.splits().filter(|(_, _, split)| split.is_pending()) {
        for setting in &split.own.settings {
            if let Setting::Outside(addresses) | Setting::SomeOutside(addresses) = setting {
                lists.push((name, addresses));
            }
        }
    }
    for (group, addresses) in lists {
        for (instance, outside) in &addresses.0 {
            owners.entry(without_root_dot(outside)).or_default().insert(instance.clone(), Some(group));
        }
    }
    owners
}

/// Rejects an operator's change that gives one outside address to two instances or nodes. The leader's own entries, such as the cutover of a
/// split, give out no address, and must not fail for one.
pub(super) fn check(before: &State, state: &State, command: &Command, touched: &DirtyRecords) -> Result<(), Rejection> {
    let has_new_entries = |group: &Arc<Group>| {
        let own = &group.config.outside;
        !own.is_empty() && before.group(group.id).is_none_or(|known| known.config.outside != *own)
    };
    let may_give_out = match command {
        Command::Share { .. } | Command::ApplyFleet { .. } => true,
        Command::Monitor { .. } | Command::Set { .. } | Command::Configure { .. } => {
            touched.groups.iter().filter_map(|id| state.group(*id)).any(has_new_entries)
        }
        _ => false,
    };
    if !may_give_out {
        return Ok(());
    }
    let former = owners(before);
    for (outside, owners) in owners(state).into_iter().filter(|(_, owners)| owners.len() > 1) {
        let former = former.get(&outside).cloned().unwrap_or_default();
        if owners.keys().all(|owner| former.contains_key(owner)) {
            continue;
        }
        let names: Vec<&str> = owners.keys().map(String::as_str).collect();
        let mut why = format!("{} cannot share the outside address {outside}", names.join(" and "));
        if let Some((instance, Some(group))) = former.iter().find(|(owner, _)| owners.contains_key(*owner)) {
            let removal = format!("outside-addresses={instance}=");
            why += &format!(". To free it: cfgserver group set {} {}", shell::operand(group), shell::word(&removal));
        }
        return Err(Rejection::Conflict(why.into()));
    }
    Ok(())
}
