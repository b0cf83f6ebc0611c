//! Replicas whose release is too old for the data of the primary.

use std::collections::BTreeMap;

use cfgserver_model::{Address, Group, Member, Role, ServerRelease, Sighting};

/// A copy that follows the present primary, and could not follow this replica as the next one: its release is older. `stays` says
/// which instances are to follow it.
pub fn left_behind(
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    candidate: Address,
    stays: impl Fn(Address) -> bool,
) -> Option<(Address, ServerRelease)> {
    let release = |address: Address| Some(&seen.get(&address)?.facts.as_ref()?.release);
    let (next, present) = (release(candidate)?, release(group.primary));
    let is_copy = |address: Address, member: &Member| {
        let is_ours = member.has_copy() && member.quarantine.is_none();
        address != candidate && is_ours && stays(address)
    };
    let mut copies = group
        .members
        .iter()
        .filter(|(address, member)| is_copy(**address, member));
    copies.find_map(|(address, _)| {
        let its = release(*address)?;
        let follows = present.is_none_or(|present| its.can_follow(present));
        (follows && !its.can_follow(next)).then(|| (*address, its.clone()))
    })
}

/// Why a replica that has lost its link cannot copy the primary again: its release is too old for the data.
pub fn needs_upgrade(group: &Group, seen: &BTreeMap<Address, Sighting>, address: Address) -> Option<String> {
    let facts = |address: &Address| seen.get(address)?.facts.as_ref();
    let (replica, primary) = (facts(&address)?, facts(&group.primary)?);
    let is_cut_off = replica.role == Role::Replica && !replica.primary_link_up;
    cannot_load(&replica.release, &primary.release).filter(|_| is_cut_off)
}

/// Why an instance with this release cannot copy one with another release.
pub fn cannot_load(its: &ServerRelease, source: &ServerRelease) -> Option<String> {
    (!its.can_load_data_of(source)).then(|| {
        let newer = source.beside(its);
        format!("runs {its}, which cannot load the data of {newer}: its upgrade cures that")
    })
}
