//! Applies planned membership changes: instances that join and leave groups.
//!
//! Preflight checks and the choice of the next step are in `cfgserver_maintenance::planned_work`. This
//! module rechecks only what must hold regardless of changes since the step was planned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    Address, EventKind, FormerMember, Group, GroupId, HostName, JoiningInstance, Member, Membership, Revision, RunId,
};
use serde::{Deserialize, Serialize};

use crate::apply::{ApplyContext, replica_of};
use crate::splits::SPLITS_LEVEL;
use crate::{NAMES_LEVEL, Rejection, halves, hosts, merges, splits};

/// A group with at least this many instances may not shrink below it.
const INSTANCES_MIN: usize = 2;

/// The desired instances of a group, as the difference from its current members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredMembers {
    /// Version of the membership that this was planned on; 0 if there was none.
    pub on: Revision,
    /// All instances that should join.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub joining: BTreeMap<Address, JoiningInstance>,
    /// All members that should leave.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub leaving: BTreeSet<Address>,
    /// The host names that the operator used for instances.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<Address, HostName>,
}

/// A planned change of a group's instances. `on` is the membership version that the step was
/// planned on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MembersChange {
    /// `CFG REPLICA ADD` and `REMOVE`: sets the group's desired instances.
    Want(DesiredMembers),
    /// A joining instance has restarted, and the new process passed the same checks as the first.
    Restarted {
        /// Membership version that this was planned on.
        on: Revision,
        address: Address,
        run_id: RunId,
    },
    /// A joining instance is in sync, and becomes a member.
    Joined {
        /// Membership version that this was planned on.
        on: Revision,
        address: Address,
        /// The record of the new member.
        member: Box<Member>,
    },
    /// A replica leaves the group, now that the remaining ones are in sync.
    Left {
        /// Membership version that this was planned on.
        on: Revision,
        address: Address,
    },
    /// Pauses the group's membership changes until an operator resumes them.
    Hold {
        /// Membership version that this was planned on.
        on: Revision,
        why: Arc<str>,
        /// Joining instances that have already started replicating from the group.
        copying: BTreeSet<Address>,
    },
    /// `CFG CHANGES RESUME group`
    Resume,
    /// `CFG CHANGES CANCEL group`: makes the current members the desired ones.
    Cancel,
    /// `CFG REPLICA FORGET`: releases a former member for any other use.
    Forget { address: Address },
    /// `SENTINEL FAILOVER ... ALLOW-OLD-DATA`: promotes the pre-split primary of a group again.
    TakeBack {
        address: Address,
        /// The member record for the former primary.
        member: Box<Member>,
    },
}

pub(super) fn apply(change: &mut ApplyContext<'_>, id: GroupId, wanted: &MembersChange) -> Result<(), Rejection> {
    let group = change.state.group(id).cloned().ok_or(Rejection::NoSuchGroup)?;
    let mut membership = of(change, id);
    let version = membership.version;
    let planned_on = |on: &Revision| if *on == version { Ok(()) } else { Err(Rejection::Moved) };
    match wanted {
        MembersChange::Want(new) => return want(change, &group, new),
        MembersChange::Restarted { on, address, run_id } => {
            planned_on(on)?;
            let known = membership.joining.get(address).ok_or(Rejection::Moved)?;
            let joining = JoiningInstance {
                run_id: run_id.clone(),
                may_discard: false,
                // Match older nodes, which clear this flag on a restart.
                copies: known.copies && change.level() >= SPLITS_LEVEL,
            };
            membership.joining.insert(*address, joining);
        }
        MembersChange::Joined { on, address, member } => {
            planned_on(on)?;
            let joining = membership.joining.remove(address).ok_or(Rejection::Moved)?;
            if is_failing_over(&group) || member.run_id.as_ref() != Some(&joining.run_id) {
                return Err(Rejection::Moved);
            }
            let mut group = group.as_ref().clone();
            group.members.insert(*address, member.as_ref().clone());
            if let Some(host) = membership.hosts.get(address) {
                hosts::name_member(&mut group, *address, host);
            }
            change.emit(id, EventKind::Replica(replica_of(&group, *address)));
            change.put(group);
        }
        MembersChange::Left { on, address } => {
            planned_on(on)?;
            let left = leave(change, &group, &membership, *address)?;
            membership.leaving.remove(address);
            let host = group.hosts.get(address).filter(|_| change.level() >= NAMES_LEVEL);
            membership.hosts.extend(host.map(|host| (*address, host.clone())));
            // Record the instance's other addresses too: its former primary may still list it under one of them.
            let others = group.other_addresses.iter().filter(|(_, its)| *its == address);
            let all = others.map(|(other, _)| *other).chain([*address]);
            membership.left.extend(all.map(|address| (address, left.clone())));
        }
        MembersChange::Hold { on, why, copying } => {
            planned_on(on)?;
            membership.held = Some(why.clone());
            let joining = membership.joining.iter_mut();
            joining.filter(|(address, _)| copying.contains(address)).for_each(|(_, joining)| joining.copies = true);
        }
        MembersChange::TakeBack { address, member } => return halves::take_back(change, &group, *address, member),
        MembersChange::Resume => {
            // Resuming a paused resync only retries it: the operator does not thereby accept a half's data loss.
            let was_held = membership.held.take().is_some();
            // While the former primary still has the half's data, discarding that data takes a separate command.
            if !was_held && change.state.former_primary(&group).is_none() {
                halves::accept(change, &group);
            }
        }
        MembersChange::Cancel => {
            if group.failover.as_ref().is_some_and(|open| open.twin.is_some() && open.is_undecided()) {
                return Err(Rejection::InProgress);
            }
            merges::cancel(change, &group.name);
            let parted = splits::cancel(change, &group);
            membership.leaving = parted.into_iter().filter(|address| group.members.contains_key(address)).collect();
            membership.held = None;
            let dropped = std::mem::take(&mut membership.joining);
            drop_joining(change, &mut membership, dropped);
        }
        MembersChange::Forget { address } => _ = membership.left.remove(address),
    }
    if membership != of(change, id) {
        change.put_membership(id, membership);
    }
    Ok(())
}

/// Whether a failover is open, which takes precedence over membership changes.
fn is_failing_over(group: &Group) -> bool {
    group.failover.is_some() && !defects::is_on(Mutation::JoinsInAFailover)
}

fn of(change: &ApplyContext<'_>, id: GroupId) -> Membership {
    let known = change.state.membership(id);
    known.map(|known| known.as_ref().clone()).unwrap_or_default()
}

pub(super) fn want(change: &mut ApplyContext<'_>, group: &Group, new: &DesiredMembers) -> Result<(), Rejection> {
    let id = group.id;
    let mut membership = of(change, id);
    let kept = group.members.keys().filter(|address| !new.leaving.contains(address));
    let copies = kept.count() + new.joining.len();
    let is_known = |address: &Address| group.members.contains_key(address);
    let is_possible = new.leaving.iter().all(is_known) && copies >= group.members.len().min(INSTANCES_MIN);
    if membership.version != new.on || !is_possible {
        return Err(Rejection::Moved);
    }
    let gives_up = |(address, joining): (&Address, &JoiningInstance)| {
        joining.may_discard && change.state.former_primary(group) == Some(*address)
    };
    if new.joining.iter().any(gives_up) {
        halves::accept(change, group);
    }
    for address in new.joining.keys() {
        if let Some(other) = change.state.group_at(*address) {
            return Err(match other.id == id {
                true => Rejection::Moved,
                false => Rejection::AddressTaken(other.name.clone()),
            });
        }
        let other = change.state.joining_or_left_group(*address).filter(|other| *other != id);
        if let Some(other) = other {
            let mut former = of(change, other);
            if former.left.remove(address).is_none() {
                let name = change.state.group(other).map(|group| group.name.clone());
                return Err(name.map_or(Rejection::Moved, Rejection::AddressTaken));
            }
            change.put_membership(other, former);
        }
        if membership.left.remove(address).is_some() {
            membership.hosts.remove(address);
        }
    }
    let mut dropped = std::mem::replace(&mut membership.joining, new.joining.clone());
    dropped.retain(|address, _| !new.joining.contains_key(address));
    drop_joining(change, &mut membership, dropped);
    membership.leaving.clone_from(&new.leaving);
    membership.held = None;
    membership.since = change.now();
    change.put_membership(id, membership);
    hosts::name_given(change, id, &new.hosts);
    Ok(())
}

/// Records cancelled joins as former members, so that an instance that is already replicating is
/// not discovered as a replica.
fn drop_joining(change: &ApplyContext<'_>, membership: &mut Membership, dropped: BTreeMap<Address, JoiningInstance>) {
    for (address, joining) in dropped {
        let former = FormerMember {
            run_id: Some(joining.run_id),
            lineage: None,
            was_member: false,
            was_merged: false,
            at: change.now(),
        };
        membership.left.insert(address, former);
    }
}

/// Removes a replica from its group, provided that a synced replica remains or the group should
/// have only one instance.
fn leave(
    change: &mut ApplyContext<'_>,
    group: &Group,
    membership: &Membership,
    address: Address,
) -> Result<FormerMember, Rejection> {
    let mut group = group.clone();
    let is_planned = membership.leaving.contains(&address) && membership.held.is_none();
    let is_ready = membership.joining.is_empty() && !membership.leaving.contains(&group.primary);
    if !is_planned || !is_ready || address == group.primary || is_failing_over(&group) {
        return Err(Rejection::Moved);
    }
    let member = group.members.remove(&address).ok_or(Rejection::Moved)?;
    let stays = |address: &Address| !membership.leaving.contains(address);
    let is_copy = |(address, member): (&Address, &Member)| {
        let is_there = stays(address) && !change.state.is_on_drained_host(&group, *address);
        is_there && member.has_current_data() && member.quarantine.is_none()
    };
    let has_copy = group.replicas().any(is_copy);
    // A group that shrinks to a single instance needs no healthy replica: only the primary remains.
    let is_single = group.members.keys().filter(|address| stays(address)).count() == 1;
    if !has_copy && !is_single {
        return Err(Rejection::Moved);
    }
    group.hosts.remove(&address);
    if let Some(abort) = &mut group.abort {
        abort.replicas.remove(&address);
    }
    change.put(group);
    Ok(FormerMember {
        run_id: member.run_id,
        lineage: member.lineage,
        was_member: true,
        was_merged: false,
        at: change.now(),
    })
}
