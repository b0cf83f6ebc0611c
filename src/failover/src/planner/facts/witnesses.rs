//! Determines who may have confirmed writes, and what each of those instances still shows of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, Durability, InstanceInfo, ReplicationPosition};

use crate::planner::facts::group::Facts;
use crate::planner::facts::history::Extent;
use crate::planner::facts::member::Link;

/// How far an instance has got in the group's history.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    #[default]
    Nothing,
    /// An offset in the stream of a former primary. Later streams have higher numbers.
    Earlier { stream: usize, offset: u64 },
    /// An offset in the primary's stream.
    Present(u64),
}

/// What an instance shows about the primary's stream.
#[derive(Clone, Copy)]
pub(crate) struct Witness {
    /// `None` for data of unknown age, as from an append-only file.
    pub(crate) progress: Option<Progress>,
    /// What it showed before a full resync that broke off. Without keys, that resync may or may not have flushed it.
    pub(crate) before_resync: Progress,
    /// The instance still has all that it has confirmed.
    pub(crate) vouches: bool,
}

/// Returns how much of the primary's stream an instance has, if that is its present stream.
pub(crate) fn offset_in_stream(record: &Durability, info: &InstanceInfo) -> Option<u64> {
    let at = info.position()?;
    (Some(&at.replid) == record.stream.as_ref() && !is_flushed(info)).then_some(at.offset)
}

/// Whether a full resync that broke off may have left the old offset without the data.
fn is_flushed(info: &InstanceInfo) -> bool {
    info.keys == 0 && Extent::of(info).bytes() != info.offset()
}

pub(crate) fn witness(facts: &Facts<'_>, record: &Durability, address: Address) -> Option<Witness> {
    let info = facts.answer(address)?;
    // A replica that was dropped from the confirmers can have confirmed writes only as its current process.
    let is_recorded = record.confirmers.get(&address).is_none_or(|process| process.as_ref() == Some(&info.run_id));
    let is_recorded = is_recorded || defects::is_on(Mutation::RestartedConfirmerVouches);
    if let Some(offset) = offset_in_stream(record, &info) {
        return Some(Witness {
            progress: Some(Progress::Present(offset)),
            before_resync: Progress::Nothing,
            vouches: is_recorded,
        });
    }
    let own = info.position().and_then(|at| place(facts, record, at));
    let fork = info.fork_position().map(|at| place(facts, record, at));
    let earlier = own.filter(|own| matches!(own, Progress::Earlier { .. }));
    // A sync with another process of the primary has replaced the replica's earlier data.
    let is_replaced = Link::of(&info).has_replicated() && earlier.is_none();
    // Until the first barrier, a former primary may have writes from before the switch even though it is no confirmer.
    let is_accounted_for = is_recorded && (record.required > 0 || record.confirmers.contains_key(&address));
    // After two promotions in vain, a confirmer still has its writes, but no id that shows them.
    let was_promoted = !is_replaced && fork.is_some();
    let has_none = is_accounted_for && !was_promoted || is_replaced || info.keys == 0;
    let progress = match (fork.flatten(), earlier) {
        (Some(fork @ Progress::Present(_)), _) => Some(fork),
        (_, Some(_)) if is_flushed(&info) => Some(Progress::Nothing),
        (_, Some(progress)) | (Some(progress), None) => Some(progress),
        (None, None) => has_none.then_some(Progress::Nothing),
    };
    Some(Witness { progress, before_resync: own.unwrap_or_default(), vouches: is_recorded && !is_replaced })
}

/// Returns the place of a position in the group's history.
fn place(facts: &Facts<'_>, record: &Durability, at: ReplicationPosition) -> Option<Progress> {
    let is_present = |replid: &Arc<str>| Some(replid) == record.stream.as_ref();
    if is_present(&at.replid) {
        return Some(Progress::Present(at.offset));
    }
    let histories = &facts.group.histories;
    let present = facts.group.primary_lineage().filter(|ids| is_present(&ids.replid));
    let is_last = present.is_some_and(|ids| ids.replid2.as_ref() == Some(&at.replid));
    // `histories` also lists the streams of restarted primaries, which may be newer than the record's: skip those.
    let mut earlier = histories.iter().take_while(|known| !is_present(known));
    let stream = earlier.position(|known| *known == at.replid).or(is_last.then_some(histories.len()))?;
    Some(Progress::Earlier { stream, offset: at.offset })
}

/// Returns how far an instance has got in the group's history, if its data shows that.
pub(crate) fn progress_in_history(facts: &Facts<'_>, record: &Durability, info: &InstanceInfo) -> Option<Progress> {
    let place = |at| place(facts, record, at);
    let own = info.position().filter(|_| !is_flushed(info))?;
    let parent = info.fork_position();
    // A repointed replica shows the new id at once, but below the fork its offset belongs to the parent's stream.
    let mut forks = facts.group.switches.iter().rev().filter_map(|switch| switch.fork.as_ref());
    let fork = forks.find(|fork| parent.as_ref().is_some_and(|parent| parent.replid == fork.replid));
    let below_fork = fork
        .filter(|fork| own.offset < fork.first)
        .map(|fork| ReplicationPosition { offset: own.offset, ..fork.position() });
    // The primary draws a new id when it saves its start fence, and may fail before that is on record. Offsets continue.
    let continued = parent.map(|parent| ReplicationPosition { offset: own.offset, ..parent });
    below_fork.and_then(place).or_else(|| place(own)).or_else(|| place(continued?))
}

/// Returns the instances whose acknowledgements may count for the primary: the confirmers, and any other replica that answers.
pub(crate) fn possible_confirmers(facts: &Facts<'_>, record: &Durability) -> BTreeSet<Address> {
    let others = facts.group.replicas().filter(|(address, member)| {
        let points_at_primary =
            |info: Arc<InstanceInfo>| info.primary == Some(facts.group.primary) || info.has_stepped_down();
        // Until the first barrier, the writes from before a switch may be on the former primary alone.
        let may_have_writes = record.required == 0 || facts.answer(**address).is_some_and(points_at_primary);
        // If that one seems unrelated, it is either absent or has moved its files, so it still counts.
        let is_former_primary = facts.group.last_promotion().is_some_and(|last| last.from == **address);
        may_have_writes && (member.quarantine.is_none() || record.required == 0 && is_former_primary)
    });
    let is_counted =
        |address: &&Address| !defects::is_on(Mutation::AbsentConfirmerIgnored) || facts.answer(**address).is_some();
    record.confirmers.keys().filter(is_counted).chain(others.map(|(address, _)| address)).copied().collect()
}
