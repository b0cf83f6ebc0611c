//! Finds the primary after the nodes were restored. The backup may be older than any number of failovers, so its record proves nothing:
//! the members must show that no later primary exists. Until they do, no instance is named, promoted or attached.

use std::sync::Arc;

use cfgserver_model::{Address, Durability, InstanceInfo, Instant, Member, Role, StaleReason};

use super::witnesses::{answer, is_recorded_stream};
use crate::planner::data::freshness::has_replicated;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::{PlannerInput, PlannerState};

type Master<'a> = (Address, &'a Member, Arc<InstanceInfo>);

/// Returns the record of a group with `confirming-replicas` whose primary has not been confirmed since a restore.
fn unproven<'a>(builder: &PlanBuilder<'a>) -> Option<&'a Durability> {
    builder.group.active_durability().filter(|_| builder.group.unproven)
}

fn members<'a>(builder: &PlanBuilder<'a>) -> impl Iterator<Item = (Address, &'a Member)> + use<'a> {
    let members = builder.group.members.iter();
    members.filter_map(|(address, member)| member.quarantine.is_none().then_some((*address, member)))
}

/// Returns the master that no failover can have replaced, by the strongest proof that holds for any master.
pub(crate) fn present_primary(builder: &PlanBuilder<'_>) -> Option<Address> {
    let (group, record) = (builder.group, unproven(builder)?);
    let mut masters = Vec::from_iter(members(builder).filter_map(|(address, member)| {
        let info = answer(builder, address).filter(|info| info.role == Role::Primary)?;
        Some((address, member, info))
    }));
    let replicas = |info: &InstanceInfo| {
        let is_followed = info
            .replicas
            .iter()
            .any(|line| group.members.contains_key(&line.address));
        if is_followed { info.acking_replicas.all } else { 0 }
    };
    // The setting may have been off since the backup, and a failover without it fences nothing.
    let followed = masters.iter().filter(|(_, _, info)| replicas(info) > 0);
    let replaced = Vec::from_iter(followed.filter_map(|(_, _, info)| Some(info.fork_position()?.replid)));
    masters.retain(|(_, _, info)| stream(info).is_none_or(|own| !replaced.contains(own)));
    // A master with all its confirming replicas was not replaced: a failover leaves the old primary with too few.
    // But after its restart, replicas that were never repointed may have attached to it again.
    let is_recorded_primary =
        |(address, _, info): &Master<'_>| *address == group.primary && record.process.as_ref() == Some(&info.run_id);
    let is_complete = |master @ (address, _, info): &Master<'_>| {
        replicas(info) >= group.config.confirming_replicas
            && (is_recorded_primary(master) || writable_successor(builder).is_none_or(|other| other == *address))
    };
    let was_never_fenced = |master @ (_, member, info): &Master<'_>| {
        !info.needs_replicas
            && (is_recorded_primary(master) || is_process_of_backup(member, info) && replicas(info) > 0)
    };
    let is_last = |(address, member, info): &Master<'_>| {
        let is_promoted = has_forked(record, member, info) || replicas(info) > 0;
        let mut others = members(builder).filter(|(other, _)| other != address);
        *address != group.primary
            && is_promoted
            && !has_recorded_stream(builder, record, info)
            && others.all(|(other, member)| {
                answer(builder, other).is_some_and(|its| precedes(builder, record, (other, member, &its), info))
            })
    };
    let proofs: [&dyn Fn(&Master<'_>) -> bool; 3] = [&is_complete, &was_never_fenced, &is_last];
    let mut proven = proofs
        .iter()
        .map(|proof| Vec::from_iter(masters.iter().filter(|master| proof(master))));
    match proven.find(|proven| !proven.is_empty())?.as_slice() {
        [(only, ..)] => Some(*only),
        _ => None,
    }
}

/// Returns a member that has been promoted out of the recorded primary's stream since the backup, and accepts writes.
pub(crate) fn writable_successor(builder: &PlanBuilder<'_>) -> Option<Address> {
    let record = unproven(builder)?;
    let is_successor = |(address, member): &(Address, &Member)| {
        answer(builder, *address)
            .is_some_and(|info| info.role == Role::Primary && !is_fenced(&info) && has_forked(record, member, &info))
    };
    let mut others = members(builder).filter(|(address, _)| *address != builder.group.primary);
    others.find(is_successor).map(|(address, _)| address)
}

/// Whether a process that the backup knows has left the recorded primary's stream.
fn has_forked(record: &Durability, member: &Member, info: &InstanceInfo) -> bool {
    let fork = info.fork_position();
    fork.is_some_and(|fork| record.stream.as_ref() == Some(&fork.replid)) && is_process_of_backup(member, info)
}

/// Whether a failover that the log does not know has replaced the master `former` by `primary`, which may have confirmed writes since.
pub(crate) fn has_succeeded(builder: &PlanBuilder<'_>, primary: &InstanceInfo, former: &InstanceInfo) -> bool {
    let (group, parent) = (builder.group, primary.fork_position().map(|fork| fork.replid));
    group.active_durability().is_some_and(|record| {
        former.role == Role::Primary
            && parent.as_ref() == stream(former)
            && !has_recorded_stream(builder, record, former)
            && primary.acking_replicas.all >= group.config.confirming_replicas
    })
}

/// Returns a member that may be, or have followed, a primary that the backup does not know.
pub(crate) fn doubted_by(builder: &PlanBuilder<'_>) -> Option<Address> {
    let (group, record) = (builder.group, unproven(builder)?);
    if present_primary(builder) == Some(group.primary) {
        return None;
    }
    let primary = answer(builder, group.primary).filter(|info| info.role == Role::Primary);
    let may_have_gone_on = |(address, member): &(Address, &Member)| match answer(builder, *address) {
        Some(info) if *address == group.primary && info.role == Role::Primary => false,
        Some(info) => {
            let follows_it = info.role == Role::Replica
                && primary
                    .as_ref()
                    .is_some_and(|primary| precedes(builder, record, (*address, member, &info), primary));
            !follows_it && !is_as_recorded(builder, record, member, &info)
        }
        // An unreachable recorded primary raises no doubt: its failover relies on the other members' evidence.
        None => *address != group.primary,
    };
    members(builder).find(may_have_gone_on).map(|(address, _)| address)
}

/// Like `doubted_by`, for `status`.
pub fn member_that_may_have_gone_on(input: &PlannerInput<'_>, now: Instant) -> Option<Address> {
    doubted_by(&PlanBuilder::new(input, &PlannerState::new(now), now))
}

/// Whether a member shows no confirmed write, and accepts no write, that the backup does not account for.
fn is_as_recorded(builder: &PlanBuilder<'_>, record: &Durability, member: &Member, info: &InstanceInfo) -> bool {
    if info.role == Role::Primary {
        // A restarted master need only be fenced: its replicas show the writes that it had confirmed. But they may have restarted with
        // older files, so its own file must not be from a stream that the backup does not know.
        let has_known_origin = info
            .fork_position()
            .is_none_or(|fork| is_recorded_stream(builder, record, &fork.replid));
        return has_recorded_stream(builder, record, info)
            || member.was_restarted(info) && is_fenced(info) && has_known_origin;
    }
    let is_disconnected = info.has_stepped_down() || info.is_detached();
    let follows_member = info
        .primary
        .is_some_and(|source| builder.group.members.contains_key(&source));
    if has_recorded_stream(builder, record, info) {
        return is_disconnected || follows_member;
    }
    // A restart from an AOF, or without data, generates a new replication id. The configuration file still names the
    // replica's last primary, so check that instead.
    let has_only_loaded = !has_replicated(info) && member.was_restarted(info);
    has_only_loaded && info.primary == Some(builder.group.primary)
}

/// Whether a member has no confirmed write that `master` lacks, and accepts no write.
fn precedes(
    builder: &PlanBuilder<'_>,
    record: &Durability,
    (address, member, info): (Address, &Member, &InstanceInfo),
    master: &InstanceInfo,
) -> bool {
    let fork = master.fork_position();
    let on_parent = info
        .position()
        .zip(fork)
        .filter(|(own, fork)| own.replid == fork.replid);
    match (info.role, on_parent) {
        (Role::Primary, Some(_)) => is_fenced(info),
        (Role::Primary, None) => {
            let is_former = address != builder.group.primary && has_recorded_stream(builder, record, info);
            is_former || is_fenced(info) && is_as_recorded(builder, record, member, info)
        }
        (Role::Replica, Some((own, fork))) => own.offset <= fork.offset,
        (Role::Replica, None) => has_same_stream(info, master) || is_as_recorded(builder, record, member, info),
    }
}

/// Whether a member has not restarted since the backup. A later process may be on record by now, and is then marked.
fn is_process_of_backup(member: &Member, info: &InstanceInfo) -> bool {
    !member.was_restarted(info) && member.synced && member.old != Some(StaleReason::Restarted)
}

fn is_fenced(master: &InstanceInfo) -> bool {
    master.needs_replicas && master.acking_replicas.all == 0
}

fn stream(info: &InstanceInfo) -> Option<&Arc<str>> {
    info.lineage.as_ref().map(|lineage| &lineage.replid)
}

fn has_same_stream(one: &InstanceInfo, other: &InstanceInfo) -> bool {
    stream(one) == stream(other)
}

/// Whether an instance is in the recorded primary's stream, or in an earlier one.
fn has_recorded_stream(builder: &PlanBuilder<'_>, record: &Durability, info: &InstanceInfo) -> bool {
    stream(info).is_none_or(|replid| is_recorded_stream(builder, record, replid))
}
