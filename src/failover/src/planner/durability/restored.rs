//! Finds the primary after the nodes were restored. The backup may be older than any number of failovers, so its record proves nothing.
//! Until all members replicate from one master, or an operator decides, no instance is named, promoted or attached.

use cfgserver_model::{Address, InstanceInfo, Role};

use super::witnesses::answer;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::same_replid;

/// Returns the members that are not quarantined.
pub(super) fn members<'a>(builder: &PlanBuilder<'a>) -> impl Iterator<Item = Address> + use<'a> {
    let members = builder.group.members.iter();
    members.filter_map(|(address, member)| member.quarantine.is_none().then_some(*address))
}

/// Whether the group has `confirming-replicas`, and its primary has not been confirmed since a restore.
pub(crate) fn is_unproven(builder: &PlanBuilder<'_>) -> bool {
    builder.group.unproven && builder.group.manages_minimum()
}

/// Returns the master from which all other members of an unproven group replicate.
pub(crate) fn present_primary(builder: &PlanBuilder<'_>) -> Option<Address> {
    if !is_unproven(builder) {
        return None;
    }
    let mut all = Vec::new();
    for address in members(builder) {
        all.push((address, answer(builder, address)?));
    }
    let (primary, master) = all.iter().find(|(_, info)| info.role == Role::Primary)?;
    let mut others = all.iter().filter(|(address, _)| address != primary);
    let do_all_follow =
        others.all(|(_, info)| info.is_streaming() && same_replid(info.lineage.as_ref(), master.lineage.as_ref()));
    do_all_follow.then_some(*primary)
}

/// Returns the member that an operator most likely wants as the primary. `None` if the primary seems to be no member of the backup.
pub(super) fn likely_primary(builder: &PlanBuilder<'_>) -> Option<Address> {
    let answers = members(builder).filter_map(|address| Some((address, answer(builder, address)?)));
    let masters = answers.filter(|(_, info)| info.role == Role::Primary);
    // A former primary has a minimum that it cannot meet.
    let writable = masters.filter(|(_, info)| !info.needs_replicas || info.acking_replicas.all > 0);
    if let Some((address, _)) = writable.max_by_key(|(_, info)| (info.acking_replicas.all, info.data_offset())) {
        return Some(address);
    }
    // The backup knows no later stream, but offsets continue across switches. Append-only files show none, which leaves only their keys.
    let answers = members(builder).filter_map(|address| Some((address, answer(builder, address)?)));
    let attached = answers.filter(|(_, info)| !info.is_detached());
    let (address, info) = attached.max_by_key(|(address, info)| {
        let offset = info.data_offset().max(InstanceInfo::NO_OFFSET);
        (offset, info.keys, *address == builder.group.primary)
    })?;
    let follows_outsider = info.is_streaming() && info.primary.is_none_or(|source| !builder.group.has_address(source));
    (!follows_outsider).then_some(address)
}
