//! Plans the membership of existing groups: instances added to the file join, and those removed
//! from it leave.

use std::collections::BTreeSet;
use std::sync::Arc;

use cfgserver_failover::planner::weaker_settings;
use cfgserver_model::pools::SplitStage;
use cfgserver_model::text::shell;
use cfgserver_model::{Address, Group, ValueChange};
use cfgserver_protocol::FleetRequest;
use cfgserver_state::{AppliedGroup, State};

use super::groups::texts;
use super::plan::{FleetPlanDraft, FleetPlanLine, PendingInstanceChange};
use super::{RefusalCode, ValueVerdict, compare, desired_splits};
use crate::planned_work::{MembershipBlockers, check_members};

/// Returns the instances that are to join existing groups, which must be queried before planning.
/// Skips those that are already joining.
pub fn instances_to_join<'a>(
    state: &'a State,
    request: &'a FleetRequest,
) -> impl Iterator<Item = (&'a Arc<Group>, Address)> {
    let groups = request.fleet.groups.iter().filter(|(name, _)| request.covers_group(name));
    let parts = desired_splits(state, request).into_iter().flat_map(|(name, split)| {
        let group = state.group_named(split.from.as_str());
        let instances = request.fleet.groups.get(&name).map(|wanted| wanted.instances.clone());
        let pairs = group.into_iter().flat_map(move |group| {
            let instances = instances.clone().unwrap_or_default();
            instances.into_iter().map(move |address| (group, address))
        });
        pairs.collect::<Vec<_>>()
    });
    let joining = groups.flat_map(move |(name, wanted)| {
        let group = state.group_named(name.as_str());
        let new = group.into_iter().flat_map(|group| {
            let known = state.membership(group.id);
            let is_new = move |address: &&Address| {
                let is_on_its_way = known.is_some_and(|known| known.joining.contains_key(*address));
                !group.has_address(**address) && (!is_on_its_way || request.discard_data.contains(*address))
            };
            wanted.instances.iter().filter(is_new).map(move |address| (group, *address))
        });
        new.collect::<Vec<_>>()
    });
    joining.chain(parts)
}

/// Returns a group's instances as they will be once pending joins and removals have finished.
fn present(state: &State, group: &Group) -> BTreeSet<Address> {
    let mut present: BTreeSet<Address> = group.members.keys().copied().collect();
    if let Some(membership) = state.membership(group.id) {
        present.retain(|address| !membership.leaving.contains(address));
        present.extend(membership.joining.keys());
    }
    // The former primary of a split group counts too: it rejoins once all proxies have picked up the split.
    let splits = state.splits().filter(|(_, _, split)| split.from == group.name);
    present.extend(splits.filter_map(|(_, _, split)| match split.stage {
        SplitStage::Following { former } => Some(former),
        _ => None,
    }));
    present
}

/// Plans a group's membership. Members that were never in a file stay, since replicas may be
/// attached by hand. So a group is up to date when it has all instances of the file, and none that
/// were removed from it.
pub(super) fn plan(draft: &mut FleetPlanDraft<'_>, group: &Group, file: &[Address], last: Option<&AppliedGroup>) {
    let file: BTreeSet<Address> = file.iter().copied().collect();
    let last = last.map(|last| last.instances.iter().copied().collect::<BTreeSet<Address>>());
    let last = last.filter(|last| !last.is_empty());
    let named = |address: &Address| file.contains(address) || last.as_ref().is_some_and(|last| last.contains(address));
    let mut present = present(draft.state, group);
    // If the file names a member by an alias address, compare by that address instead of the canonical one.
    for (other, its) in &group.other_addresses {
        if named(other) && !file.contains(its) && present.remove(its) {
            present.insert(*other);
        }
    }
    present.retain(named);
    match compare(last.as_ref(), &present, &file) {
        ValueVerdict::Same => {}
        // `--overwrite` reverts changes made outside the file: the group gets exactly the file's instances.
        ValueVerdict::Keep | ValueVerdict::Conflict if draft.request.overwrite => {
            let all = group.members.keys().copied().collect();
            change(draft, group, &file, all);
        }
        ValueVerdict::Keep => draft.keep(&group.name, ValueChange::new("instances", texts(&file), texts(&present))),
        ValueVerdict::Apply => change(draft, group, &file, last.unwrap_or_default()),
        ValueVerdict::Conflict if knows_changes(&file, &present, last.as_ref()) => {
            change(draft, group, &file, last.unwrap_or_default());
        }
        ValueVerdict::Conflict => {
            let lines = vec![
                format!(
                    "{} currently has instances {}, the last apply set {}, and the file has {}",
                    group.name,
                    texts(&present),
                    texts(&last.unwrap_or_default()),
                    texts(&file)
                ),
                "Update the file with the current instances first: cfgserver export --format toml".to_owned(),
            ];
            draft.refuse(RefusalCode::Conflict, &[&"groups", &group.name], lines);
        }
    }
}

/// Whether the file already reflects all membership changes made since the last `apply`. This
/// happens after a restore: the members that joined and left since the backup have been
/// rediscovered, and the latest file agrees with them.
fn knows_changes(file: &BTreeSet<Address>, present: &BTreeSet<Address>, last: Option<&BTreeSet<Address>>) -> bool {
    let mut changed = last.into_iter().flat_map(|last| last.symmetric_difference(present));
    changed.all(|address| file.contains(address) == present.contains(address))
}

fn change(draft: &mut FleetPlanDraft<'_>, group: &Group, file: &BTreeSet<Address>, last: BTreeSet<Address>) {
    let is_member = |address: &Address| group.members.contains_key(address);
    let is_new = |address: &&Address| !group.has_address(**address);
    let joining: BTreeSet<Address> = file.iter().filter(is_new).copied().collect();
    let stays: BTreeSet<Address> = file.iter().map(|address| group.canonical_address(*address)).collect();
    let known = draft.state.membership(group.id);
    let before = last.iter().chain(known.iter().flat_map(|known| &known.leaving));
    let leaving = before.map(|address| group.canonical_address(*address));
    let leaving: BTreeSet<Address> = leaving.filter(|address| is_member(address) && !stays.contains(address)).collect();
    let discard: BTreeSet<Address> = draft.request.discard_data.iter().copied().collect();
    let discard: BTreeSet<Address> = discard.intersection(&joining).copied().collect();
    let data = (draft.input.data)(group);
    let checked =
        check_members(draft.state, group, (&joining, &discard), &leaving, draft.input.joining_instances, &data);
    match checked {
        Ok(new) => {
            draft.plan.changes.push(FleetPlanLine::ChangeInstances {
                group: group.name.clone(),
                leaving: leaving.iter().copied().collect(),
                joining: joining.iter().copied().collect(),
                bytes: data.bytes,
                switches: leaving.contains(&group.primary),
            });
            draft.change.members.insert(group.name.clone(), new);
            for address in &joining {
                let own = draft.input.joining_instances.get(address).and_then(|found| found.as_ref().ok());
                let both = own.zip(data.info.as_deref());
                let weaker = both.map(|(own, primary)| weaker_settings((&own.info, None), (primary, None)));
                let weaker = weaker.filter(|weaker| !weaker.is_empty()).map(|weaker| weaker.join(", "));
                let line = weaker.map(|weaker| format!("{address} {weaker}, unlike the primary of {}.", group.name));
                draft.plan.mind.extend(line);
            }
        }
        Err(MembershipBlockers { mut lines, with_keys }) => {
            lines.push("Correct the address or fix the instance.".to_owned());
            if let Some(address) = with_keys.first() {
                lines.push(format!("To delete an instance's data: {}", shell::option("--discard-data", address)));
            }
            draft.refuse(RefusalCode::CannotJoin, &[&"groups", &group.name], lines);
        }
    }
}

/// Adds to the plan the instances that an earlier `apply` changed and that have not finished
/// joining, syncing or leaving.
pub(super) fn unfinished(draft: &mut FleetPlanDraft<'_>, group: &Group, file: &[Address]) {
    // Skip the primary, which has nothing to sync from.
    let copies = |address: &&Address| {
        let member = group.members.get(address);
        let is_old = || (draft.input.instance)(group, **address).needs_upgrade;
        **address != group.primary && member.is_some_and(|member| !member.synced) && !is_old()
    };
    let instance =
        |address: &Address, leaves| PendingInstanceChange { group: group.name.clone(), instance: *address, leaves };
    let copying = file.iter().filter(copies).map(|address| instance(address, false));
    draft.plan.unfinished.extend(copying);
    if let Some(membership) = draft.state.membership(group.id) {
        let joining = membership.joining.keys().map(|address| instance(address, false));
        let leaving = membership.leaving.iter().map(|address| instance(address, true));
        draft.plan.unfinished.extend(joining.chain(leaving));
    }
}
