//! Merges the addresses of a process that is reachable at several of them into one member.

use std::collections::BTreeSet;

use cfgserver_model::{Address, EventKind, Failover, FailoverStage, Group, GroupId, Member};

use crate::Rejection;
use crate::apply::{ApplyContext, replica_of};
use crate::durability;
use crate::failover::switch;

/// Records the process at `address` and `others` as the single member at `address`. Its previous
/// addresses that are in neither are forgotten.
pub(super) fn merge_addresses(
    mut group: Group,
    change: &mut ApplyContext<'_>,
    address: Address,
    others: &BTreeSet<Address>,
) -> Result<(), Rejection> {
    let is_known = others.iter().chain([&address]).all(|known| group.has_address(*known));
    if others.contains(&address) || !is_known {
        return Err(Rejection::Moved);
    }
    if is_in_failover(&group, others) {
        return Err(Rejection::InProgress);
    }
    let was_member = group.members.contains_key(&address);
    let moves = others.contains(&group.primary);
    let mut records: Vec<Member> = others.iter().filter_map(|other| group.members.remove(other)).collect();
    records.extend(group.members.remove(&address));
    // Prefer a record with a run id: without one, the instance never answered at that address.
    let best = records.into_iter().max_by_key(|member| (member.run_id.is_some(), member.synced));
    group.members.insert(address, best.ok_or(Rejection::Moved)?);
    let other_addresses = &mut group.other_addresses;
    other_addresses.retain(|other, its| *other != address && *its != address);
    other_addresses.extend(others.iter().map(|other| (*other, address)));
    let before = group.hosts.get(&group.primary).cloned();
    for other in others {
        let host = group.hosts.remove(other).filter(|_| other.port == address.port);
        if let Some(host) = host {
            group.hosts.entry(address).or_insert(host);
        }
        if let Some(abort) = &mut group.abort {
            abort.replicas.remove(other);
        }
    }
    durability::readdress(&mut group, |known| Some(if others.contains(&known) { address } else { known }));
    keep_leaving(change, group.id, address, others);
    if moves {
        group.epoch += 1;
        change.emit(group.id, EventKind::NewEpoch(group.epoch));
        switch(change, &mut group, (address, before), false);
    } else if !was_member {
        change.emit(group.id, EventKind::Replica(replica_of(&group, address)));
    }
    change.put(group);
    Ok(())
}

/// Whether an open failover involves an instance at one of these addresses.
fn is_in_failover(group: &Group, addresses: &BTreeSet<Address>) -> bool {
    let Some(Failover { candidate, old_primary, stage, .. }) = &group.failover else {
        return false;
    };
    let takes_part = [candidate, old_primary].iter().any(|known| addresses.contains(known));
    match stage {
        FailoverStage::Promote | FailoverStage::Undo { .. } => true,
        FailoverStage::Reconfigure { steps } => takes_part || steps.keys().any(|known| addresses.contains(known)),
    }
}

/// Carries a member's pending removal over to its new address.
fn keep_leaving(change: &mut ApplyContext<'_>, id: GroupId, address: Address, others: &BTreeSet<Address>) {
    let known = change.state.membership(id).cloned();
    if let Some(known) = known.filter(|known| !known.leaving.is_disjoint(others)) {
        let mut membership = known.as_ref().clone();
        membership.leaving.retain(|leaving| !others.contains(leaving));
        membership.leaving.insert(address);
        change.put_membership(id, membership);
    }
}
