//! Compares the instances of a group with those that its fleet file declares.
//!
//! A member can vanish without an operator: if the file names a floating address, and that moves to another member, the two count
//! as one. Nothing would then demote the former primary.

use cfgserver_model::text::shell;
use cfgserver_model::{Address, Group};
use cfgserver_state::State;

/// Describes a group that has fewer instances than the last applied fleet file declares, and than maintenance explains.
pub(super) fn missing_instances(state: &State, group: &Group) -> Option<String> {
    let applied = state.applied(group.id)?;
    // After a restore the members are still being discovered, and a split redistributes them.
    let is_splitting = || state.splits().any(|(_, _, split)| split.from == group.name);
    if group.members.len() >= applied.instances.len() || group.unproven || is_splitting() {
        return None;
    }
    let is_explained = |address: &Address| {
        let joins_or_left = state.joining_or_left_group(*address).is_some();
        let has_other_group = state.group_at(*address).is_some_and(|other| other.id != group.id);
        // A host name leaves its recorded address behind, and an orchestrator scales a group in without a fleet file.
        let may_be_outdated = applied.hosts.contains_key(address) || group.is_supervised;
        let is_outdated = may_be_outdated && !group.has_address(*address);
        joins_or_left || has_other_group || is_outdated
    };
    let mut expected: Vec<Address> =
        applied.instances.iter().copied().filter(|address| !is_explained(address)).collect();
    // A member may have moved to the address of one that was removed.
    expected.sort_unstable();
    expected.dedup();
    if group.members.len() >= expected.len() {
        return None;
    }
    let missing = expected.iter().find(|address| !group.members.contains_key(address))?;
    let cause = match group.other_addresses.get(missing) {
        Some(member) => format!(
            "{missing} is another address of {member}. If that address floats, declare the instance's own address instead, \
             and apply the file"
        ),
        None => format!(
            "{missing} is no member. Add it again with cfgserver replica add {} {missing}, or take it out of the file and apply that",
            shell::operand(&group.name)
        ),
    };
    Some(format!("has {} of the {} instances in its fleet file: {cause}", group.members.len(), applied.instances.len()))
}
