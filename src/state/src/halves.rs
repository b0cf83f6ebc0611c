//! Tracks whether both halves of a split group still have the data they had at the cutover.
//!
//! Key counts cannot show this, because clients keep writing to an emptied primary. Replication ids
//! can: each change of a half's primary is compared with the previous one, so the check survives
//! any number of failovers and restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::pools::{Pool, Split, SplitStage};
use cfgserver_model::{
    Address, DurabilityCheck, FailoverKind, Group, GroupName, Lineage, Member, Membership, SwitchReason,
};

use crate::apply::ApplyContext;
use crate::{Rejection, State, failover};

/// Feature level from which nodes record the replication ids of split halves, and can promote the
/// former primary again.
pub(super) const HALVES_LEVEL: u32 = 5;

/// Whether the primary of one half of a split still has that half's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HalfData {
    /// The primary has the data from the cutover, and later writes.
    Kept,
    /// The primary has a different replication history: it restarted empty or with older data.
    Lost,
}

impl State {
    /// Returns whether the primary of a group in a split still has its data. `None` if nothing is
    /// recorded.
    pub fn half_data(&self, group: &Group) -> Option<HalfData> {
        let mut splits = self.splits();
        let own = splits.find_map(|(_, _, split)| split.histories.get(&group.name))?;
        let present = &group.primary_member()?.lineage.as_ref()?.replid;
        Some(match own == present {
            true => HalfData::Kept,
            false => HalfData::Lost,
        })
    }

    /// Returns the pre-split primary of a group, until it becomes a member again. It has the data
    /// of both halves as of the cutover.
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
        former.filter(|address| self.joining_or_left_group(*address).is_some())
    }

    /// Whether the only work in progress on a group is a split past its cutover, which cannot be
    /// cancelled.
    pub fn is_only_finishing_split(&self, group: &Group) -> bool {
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

    /// Returns the splits in which a group takes part, as the source or as a new group.
    fn splits_of(&self, group: &Group) -> impl Iterator<Item = &Split> {
        let splits = self.splits();
        let is_part = |name: &GroupName, split: &Split| *name == group.name || split.from == group.name;
        splits.filter_map(move |(_, name, split)| is_part(name, split).then_some(split))
    }
}

/// Returns the replication ids of both halves at the cutover.
pub(super) fn begin(change: &ApplyContext<'_>, halves: [&GroupName; 2]) -> BTreeMap<GroupName, Arc<str>> {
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

/// Updates a half's recorded replication id when its group changes, if the primary's history
/// descends from the recorded one.
pub(super) fn track_history(change: &mut ApplyContext<'_>, group: &Group) {
    let Some(next) = present(group) else { return };
    let known = change.state.group(group.id).and_then(|before| before.primary_member());
    // Compare run ids too: Redis gives a primary without replicas a new replication id after an hour.
    let run_id = |member: &Member| member.run_id.clone();
    let same_process = known.and_then(run_id) == group.primary_member().and_then(run_id);
    let before = known.and_then(|member| Some(member.lineage.as_ref()?.replid.clone()));
    let is_own = |id: &Arc<str>| next.replid == *id || next.replid2.as_ref() == Some(id);
    // A process that returns to the history from before the last switch has resynced from the former primary, which
    // restores the half's data.
    let shared = group.switches.last().and_then(|switch| switch.fork.as_ref());
    let is_whole = before.as_ref() != Some(&next.replid) && shared.is_some_and(|fork| is_own(&fork.replid));
    let descends =
        |history: &Arc<str>| is_own(history) || same_process && (is_whole || before.as_ref() == Some(history));
    set(change, group, &next.replid, descends);
}

/// Promotes the pre-split primary in one half, at an operator's request and with its data from the
/// cutover. It becomes a member only together with this failover; otherwise it would resync from a
/// primary that has lost its data.
pub(super) fn take_back(
    change: &mut ApplyContext<'_>,
    group: &Group,
    address: Address,
    member: &Member,
) -> Result<(), Rejection> {
    let outside = change.state.joining_or_left_group(address).and_then(|id| Some((id, change.state.membership(id)?)));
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
    let opening = failover::FailoverOpening {
        // The operator accepts the data as of the cutover, so later confirmed writes need no proof.
        check: if group.manages_minimum() { DurabilityCheck::Waived } else { DurabilityCheck::default() },
        kind: FailoverKind::Operator,
        gap_ms: None,
        cutoffs: BTreeMap::new(),
        outage: failover::NewOutage::default(),
        candidate: address,
        run_id,
        twin: None,
        why: Some(Arc::new(SwitchReason {
            case: None,
            cause: "a request to return a half to its data from before the split".into(),
        })),
    };
    failover::open(change.idle_group(group.id, change.revision)?, change, &opening)
}

/// Drops a half's recorded replication id, so that the data of its next primary is accepted.
fn forget(change: &mut ApplyContext<'_>, group: &Group) {
    edit(change, group, |split| _ = split.histories.remove(&group.name));
}

/// Accepts the current data of a half's primary, at an operator's request.
pub(super) fn accept(change: &mut ApplyContext<'_>, group: &Group) {
    if let Some(next) = present(group) {
        set(change, group, &next.replid, |_| true);
    }
}

/// Replaces a group's recorded replication id if `is_meant` accepts the old one.
fn set(change: &mut ApplyContext<'_>, group: &Group, next: &Arc<str>, is_meant: impl Fn(&Arc<str>) -> bool) {
    edit(change, group, |split| {
        if let Some(known) = split.histories.get_mut(&group.name).filter(|known| is_meant(known)) {
            known.clone_from(next);
        }
    });
}

/// Applies `one` to the split records of the pool in which the group is being split.
fn edit(change: &mut ApplyContext<'_>, group: &Group, one: impl Fn(&mut Split)) {
    let is_known = |split: &Split| split.histories.contains_key(&group.name);
    let pools = change.state.splits().filter(|(_, _, split)| is_known(split));
    // The first pool is the only one: a group belongs to a single pool while it is being split.
    let Some(before) = pools.map(|(pool, ..)| pool.clone()).next() else {
        return;
    };
    let mut pool = Pool::clone(&before);
    Arc::make_mut(&mut pool.splits).values_mut().for_each(one);
    if pool.splits != before.splits {
        change.replace_pool(pool);
    }
}
