//! Whether the halves of a group that was split still have the data that each got when they parted.
//!
//! Keys that clients write to an emptied primary say nothing about the lost ones. Its replication ids do: each change of the primary
//! of a half is compared with the one before, so that any number of failovers and restarts can lie between.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::pools::{Pool, Split, SplitStage};
use cfgserver_model::{Address, FailoverKind, Group, GroupName, Lineage, Member, Membership};

use crate::apply::Change;
use crate::{Rejection, State, failover};

/// From this level on nodes keep the histories of halves, and take former primaries back.
pub(super) const HALVES_LEVEL: u32 = 5;

/// What the primary of a half has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HalfData {
    /// The data that the half got, and what was written since.
    Kept,
    /// Another history: it was restarted without that data, or with older data.
    Lost,
}

impl State {
    /// What the primary of a group has that takes part in a split; `None` if that is not on record.
    pub fn half_data(&self, group: &Group) -> Option<HalfData> {
        let mut splits = self.splits();
        let own = splits.find_map(|(_, _, split)| split.histories.get(&group.name))?;
        let present = &group.primary_member()?.lineage.as_ref()?.replid;
        Some(match own == present {
            true => HalfData::Kept,
            false => HalfData::Lost,
        })
    }

    /// The former primary of a group that was split, while it is no member yet: it has the data of both halves as they parted.
    pub fn former_primary(&self, group: &Group) -> Option<Address> {
        let former = self.splits_of(group).find_map(|split| match split.stage {
            SplitStage::Copying => None,
            SplitStage::Following { former } => Some(former),
            SplitStage::Cleaning { .. } => {
                let whole = self.group_named(split.from.as_str())?;
                let mut joining = self.membership(whole.id)?.joining.iter();
                joining.find(|(_, joining)| joining.copies).map(|(address, _)| *address)
            }
        });
        former.filter(|address| self.outsider(*address).is_some())
    }

    /// Whether nothing is under way in a group but the end of a split, from which there is no way back.
    pub fn is_only_parted(&self, group: &Group) -> bool {
        let mut splits = self.splits_of(group).peekable();
        let has_parted = splits.peek().is_some() && !splits.any(Split::is_pending);
        let former = self.former_primary(group);
        let can_stop = |membership: &Membership| {
            let mut joining = membership.joining.keys();
            let joins = joining.any(|address| Some(*address) != former);
            joins || !membership.leaving.is_empty() || membership.held.is_some()
        };
        let membership = self.membership(group.id);
        has_parted && !membership.is_some_and(|membership| can_stop(membership))
    }

    /// The splits that a group takes part in, as the old group or as a new one.
    fn splits_of(&self, group: &Group) -> impl Iterator<Item = &Split> {
        let splits = self.splits();
        let is_part = |name: &GroupName, split: &Split| *name == group.name || split.from == group.name;
        splits.filter_map(move |(_, name, split)| is_part(name, split).then_some(split))
    }
}

/// The histories of both halves as they part.
pub(super) fn begin(change: &Change<'_>, halves: [&GroupName; 2]) -> BTreeMap<GroupName, Arc<str>> {
    if change.level() < HALVES_LEVEL {
        return BTreeMap::new();
    }
    let history = |name: &GroupName| {
        let group = change.state.group_named(name.as_str())?;
        Some((name.clone(), present(group)?.replid.clone()))
    };
    halves.into_iter().filter_map(history).collect()
}

fn present(group: &Group) -> Option<&Lineage> {
    group.primary_member()?.lineage.as_ref()
}

/// The record of a group changes: its half goes on with the history of its primary, if that descends from the last one.
pub(super) fn follow(change: &mut Change<'_>, group: &Group) {
    let Some(next) = present(group) else { return };
    let known = change.state.group(group.id).and_then(|before| before.primary_member());
    // A primary without replicas draws a new id after an hour.
    let run_id = |member: &Member| member.run_id.clone();
    let same_process = known.and_then(run_id) == group.primary_member().and_then(run_id);
    let before = known.and_then(|member| Some(member.lineage.as_ref()?.replid.clone()));
    let is_own = |id: &Arc<str>| next.replid == *id || next.replid2.as_ref() == Some(id);
    // The process has copied the former primary since: somebody gave the half back what it had.
    let shared = group.switches.last().and_then(|switch| switch.fork.as_ref());
    let is_whole = before.as_ref() != Some(&next.replid) && shared.is_some_and(|fork| is_own(&fork.replid));
    let descends =
        |history: &Arc<str>| is_own(history) || same_process && (is_whole || before.as_ref() == Some(history));
    set(change, group, &next.replid, descends);
}

/// An operator makes the former primary the primary of a half, with what it had when the halves parted. It is a member only together
/// with this failover: otherwise it would copy a primary that has lost its data.
pub(super) fn take_back(
    change: &mut Change<'_>,
    group: &Group,
    address: Address,
    member: &Member,
) -> Result<(), Rejection> {
    let outside = change
        .state
        .outsider(address)
        .and_then(|id| Some((id, change.state.membership(id)?)));
    let is_former = change.state.former_primary(group) == Some(address);
    let (Some((whole, membership)), Some(run_id), true) = (outside, &member.run_id, is_former) else {
        return Err(Rejection::Moved);
    };
    let mut membership = membership.as_ref().clone();
    membership.left.remove(&address);
    membership.joining.remove(&address);
    change.put_membership(whole, membership);
    let mut group = group.clone();
    group.members.insert(address, member.clone());
    change.put(group.clone());
    forget(change, &group);
    let opening = failover::Opening {
        kind: FailoverKind::Operator,
        outage: failover::NewOutage::default(),
        candidate: address,
        run_id,
        twin: None,
    };
    failover::open(change.idle(group.id, change.revision)?, change, &opening)
}

/// From now on the data of a half is what its next primary has.
fn forget(change: &mut Change<'_>, group: &Group) {
    edit(change, group, |split| _ = split.histories.remove(&group.name));
}

/// An operator goes on with what the primary of a half has now.
pub(super) fn accept(change: &mut Change<'_>, group: &Group) {
    if let Some(next) = present(group) {
        set(change, group, &next.replid, |_| true);
    }
}

/// Replaces the history of a group where `is_meant`.
fn set(change: &mut Change<'_>, group: &Group, next: &Arc<str>, is_meant: impl Fn(&Arc<str>) -> bool) {
    edit(change, group, |split| {
        if let Some(known) = split.histories.get_mut(&group.name).filter(|known| is_meant(known)) {
            known.clone_from(next);
        }
    });
}

/// Changes what is on record of the splits in which a group takes part.
fn edit(change: &mut Change<'_>, group: &Group, one: impl Fn(&mut Split)) {
    let is_known = |split: &Split| split.histories.contains_key(&group.name);
    let pools = change.state.splits().filter(|(_, _, split)| is_known(split));
    // A group has keys of one pool while it is split.
    let Some(before) = pools.map(|(pool, ..)| pool.clone()).next() else {
        return;
    };
    let mut pool = Pool::clone(&before);
    Arc::make_mut(&mut pool.splits).values_mut().for_each(one);
    if pool.splits != before.splits {
        change.replace_pool(pool);
    }
}
