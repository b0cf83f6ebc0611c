//! Version compatibility: finds replicas whose release is too old for a primary's data.

use std::collections::BTreeMap;

use cfgserver_model::{Address, Group, Member, Role, ServerRelease, Sighting};

/// Returns a replica that can replicate from the current primary but whose release is too old for
/// `candidate`. `stays` selects the instances that would have to replicate from the candidate.
pub fn stranded_replica(
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    candidate: Address,
    stays: impl Fn(Address) -> bool,
) -> Option<(Address, ServerRelease)> {
    let release = |address: Address| Some(&seen.get(&address)?.last_info.as_ref()?.release);
    let (next, present) = (release(candidate)?, release(group.primary));
    let is_copy = |address: Address, member: &Member| {
        let is_ours = member.has_current_data() && member.quarantine.is_none();
        address != candidate && is_ours && stays(address)
    };
    let mut copies = group.members.iter().filter(|(address, member)| is_copy(**address, member));
    copies.find_map(|(address, _)| {
        let its = release(*address)?;
        let follows = present.is_none_or(|present| its.can_replicate_from(present));
        (follows && !its.can_replicate_from(next)).then(|| (*address, its.clone()))
    })
}

/// Returns an explanation if a disconnected replica cannot resync because its release is too old
/// for the primary's data.
pub fn needs_upgrade(group: &Group, seen: &BTreeMap<Address, Sighting>, address: Address) -> Option<String> {
    let info = |address: &Address| seen.get(address)?.last_info.as_ref();
    let (replica, primary) = (info(&address)?, info(&group.primary)?);
    let is_cut_off = replica.role == Role::Replica && !replica.primary_link_up;
    rdb_incompatibility(&replica.release, &primary.release).filter(|_| is_cut_off)
}

/// Returns an explanation if release `its` cannot load the RDB of release `source`.
pub fn rdb_incompatibility(its: &ServerRelease, source: &ServerRelease) -> Option<String> {
    (!its.can_load_data_of(source)).then(|| {
        let newer = source.label_next_to(its);
        format!("runs {its}, which cannot load the data of {newer}: upgrade it")
    })
}
