//! Applies the stages of a failover. Only this module changes a group's primary address.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::pools::Split;
use cfgserver_model::{
    AbortedFailover, Address, Cutoff, DurabilityCheck, DurationMs, EventKind, Failover, FailoverAbortReason,
    FailoverKind, FailoverStage, Group, HostName, Outage, ReconfStep, RunId, SplitCandidate, StaleReason, Switch,
    SwitchReason, UnmanagedReason,
};

use crate::apply::{ApplyContext, primary_of, replica_of};
use crate::command::PROMOTED_IDS_LEVEL;
use crate::groups::STALE_DATA_LEVEL;
use crate::halves::HALVES_LEVEL;
use crate::{
    EVIDENCE_LEVEL, FORKS_LEVEL, IneligibleReason, REASONS_LEVEL, ReconfProgress, Regions, Rejection, SwitchProof,
    bridges, durability, planned, splits,
};

/// A group and its open failover.
type GroupInFailover = (Group, Failover);

/// The leader's evidence that a primary is down.
#[derive(Clone, Copy, Default)]
pub(super) struct NewOutage {
    pub(super) votes: u32,
    pub(super) silent_ms: Option<DurationMs>,
}

pub(super) fn outage(
    mut group: Group,
    change: &mut ApplyContext<'_>,
    outage: NewOutage,
    replicas: &BTreeMap<Address, IneligibleReason>,
) {
    begin_outage(change, &mut group, outage);
    if !replicas.is_empty() {
        let at = change.now();
        group.abort = Some(AbortedFailover {
            epoch: group.epoch,
            at,
            fault: FailoverAbortReason::NoGoodReplica,
            replicas: replicas.clone(),
        });
        change.emit(group.id, EventKind::TryFailover(primary_of(&group)));
        change.emit(group.id, EventKind::SelectReplica(primary_of(&group)));
        change.emit(group.id, EventKind::AbortNoGoodReplica(primary_of(&group)));
    }
    change.put(group);
}

fn begin_outage(change: &mut ApplyContext<'_>, group: &mut Group, new: NewOutage) {
    if group.outage.is_some() {
        return;
    }
    let NewOutage { votes, silent_ms } = new;
    group.outage = Some(Outage { since: change.now(), votes, silent_ms });
    let kind = EventKind::Outage { primary: primary_of(group), votes, quorum: group.config.quorum };
    change.emit(group.id, kind);
}

pub(super) fn outage_over(mut group: Group, change: &mut ApplyContext<'_>) {
    if group.outage.take().is_some() {
        change.emit(group.id, EventKind::OutageOver(primary_of(&group)));
        change.put(group);
    }
}

/// The parameters of a failover's first commit.
pub(super) struct FailoverOpening<'a> {
    pub(super) kind: FailoverKind,
    pub(super) outage: NewOutage,
    pub(super) candidate: Address,
    pub(super) run_id: &'a RunId,
    pub(super) twin: Option<&'a SplitCandidate>,
    pub(super) check: DurabilityCheck,
    pub(super) gap_ms: Option<DurationMs>,
    pub(super) cutoffs: BTreeMap<Address, Cutoff>,
    pub(super) why: Option<Arc<SwitchReason>>,
}

pub(super) fn open(
    mut group: Group,
    change: &mut ApplyContext<'_>,
    opening: &FailoverOpening<'_>,
) -> Result<(), Rejection> {
    let may_open = match group.config.unmanaged_reason(change.now()) {
        Some(UnmanagedReason::Observed) => false,
        Some(UnmanagedReason::FailoverOff(_)) => opening.kind.is_requested(),
        None => true,
    };
    if !may_open {
        return Err(Rejection::Invalid);
    }
    // A primary that was demoted from outside may be reinstated, but a switchover cannot target the current primary.
    let may_reinstate = match opening.kind {
        FailoverKind::Automatic => true,
        FailoverKind::Operator => change.level() >= EVIDENCE_LEVEL,
        FailoverKind::Emptied | FailoverKind::Coordinated | FailoverKind::Exited => false,
    };
    check_candidate(&group, may_reinstate, opening.candidate, opening.run_id)?;
    if let Some(twin) = opening.twin {
        check_candidate(&group, false, twin.address, &twin.run_id)?;
        if !splits::is_still_desired(change.state, &group, opening.candidate, twin) {
            return Err(Rejection::Moved);
        }
    }
    if opening.kind == FailoverKind::Automatic {
        begin_outage(change, &mut group, opening.outage);
    }
    group.epoch += 1;
    let candidate = opening.candidate;
    let why = if change.level() >= REASONS_LEVEL { opening.why.clone() } else { None };
    group.failover = Some(Failover {
        why,
        by: change.author().filter(|_| opening.kind != FailoverKind::Exited),
        epoch: group.epoch,
        kind: opening.kind,
        candidate,
        candidate_run_id: opening.run_id.clone(),
        old_primary: group.primary,
        old_run_id: group.primary_member().and_then(|member| member.run_id.clone()),
        opened_at: change.now(),
        twin: opening.twin.cloned(),
        check: opening.check,
        gap_ms: opening.gap_ms,
        cutoffs: opening.cutoffs.clone(),
        stage: FailoverStage::Promote,
    });
    change.emit(group.id, EventKind::NewEpoch(group.epoch));
    change.emit(group.id, EventKind::TryFailover(primary_of(&group)));
    if opening.kind == FailoverKind::Coordinated {
        change.emit(group.id, EventKind::CoordinatedFailover(primary_of(&group)));
    }
    change.emit(group.id, EventKind::ElectedLeader(primary_of(&group)));
    change.emit(group.id, EventKind::SelectReplica(primary_of(&group)));
    change.emit(group.id, EventKind::SelectedReplica(replica_of(&group, candidate)));
    change.emit(group.id, EventKind::SendPromote(replica_of(&group, candidate)));
    change.emit(group.id, EventKind::WaitPromotion(replica_of(&group, candidate)));
    change.put(group);
    Ok(())
}

/// *Proven data*: rejects a candidate that was not in sync, is quarantined, or has a different run
/// id than planned.
fn check_candidate(group: &Group, may_reinstate: bool, candidate: Address, run_id: &RunId) -> Result<(), Rejection> {
    let member = group.members.get(&candidate).ok_or(Rejection::NotACandidate)?;
    let good = (candidate != group.primary || may_reinstate)
        && member.synced
        && member.quarantine.is_none()
        && member.run_id.as_ref() == Some(run_id);
    if good { Ok(()) } else { Err(Rejection::NotACandidate) }
}

pub(super) fn complete(
    (mut group, mut failover): GroupInFailover,
    change: &mut ApplyContext<'_>,
    proof: &SwitchProof,
    twin: Option<&SwitchProof>,
) -> Result<(), Rejection> {
    let other_process = failover.candidate_run_id != proof.run_id && !defects::is_on(Mutation::AnyProcessCompletes);
    let other_twin = failover.twin.as_ref().map(|twin| &twin.run_id) != twin.map(|proof| &proof.run_id);
    if failover.stage != FailoverStage::Promote || other_process || other_twin {
        return Err(Rejection::NoSuchFailover);
    }
    if let Some(twin) = &failover.twin
        && !splits::is_still_desired(change.state, &group, failover.candidate, twin)
    {
        // An operator has cancelled the split since the failover was opened.
        return undo((group, failover), change, &FailoverAbortReason::Candidate("the group stays one".into()));
    }
    change.emit(group.id, EventKind::Promoted(replica_of(&group, failover.candidate)));
    change.emit(group.id, EventKind::ReconfReplicas(primary_of(&group)));
    let automatic = !failover.kind.is_planned();
    // After a coordinated failover the old primary already replicates from the new one, so its data is not stale.
    if failover.kind != FailoverKind::Coordinated {
        primary_becomes_old(change, &mut group);
    }
    // The successor of an emptied primary keeps its stale mark: a replica that is still down may have newer data.
    let candidate = group.members.get(&failover.candidate);
    let old = candidate.and_then(|member| member.old);
    let old = old.filter(|_| failover.kind == FailoverKind::Emptied);
    for (address, cutoff) in std::mem::take(&mut failover.cutoffs) {
        if let Some(member) = group.members.get_mut(&address) {
            member.cutoff = Some(cutoff.after(member.cutoff));
        }
    }
    record(&mut group, failover.candidate, proof, old);
    let from_host = group.hosts.get(&group.primary).cloned();
    switch(change, &mut group, (failover.candidate, from_host), automatic);
    leave_history(change, &mut group, proof, failover.kind);
    // Redis's FAILOVER command makes the old primary a replica without an order, so it may already confirm writes.
    let attached = (failover.kind == FailoverKind::Coordinated).then_some(failover.old_primary);
    durability::restart(&mut group, attached);
    if !failover.keeps_confirmed_writes() {
        durability::doubt_members(&mut group);
    }
    if failover.kind == FailoverKind::Coordinated {
        bridges::update_after_switchover(change, &mut group, failover.old_primary);
    }
    if let Some(twin) = twin {
        splits::cut_over(change, &mut group, &failover, twin)?;
    }
    let step = |quarantined: bool| {
        if quarantined { ReconfStep::GivenUp } else { ReconfStep::Waiting }
    };
    let steps = group
        .replicas()
        .map(|(address, member)| (*address, step(member.quarantine.is_some())))
        .collect::<BTreeMap<_, _>>();
    failover.stage = FailoverStage::Reconfigure { steps };
    group.failover = Some(failover);
    change.put(group);
    Ok(())
}

/// Stores the observed run id and replication history of a newly promoted primary.
pub(super) fn record(group: &mut Group, primary: Address, proof: &SwitchProof, old: Option<StaleReason>) {
    if let Some(member) = group.members.get_mut(&primary) {
        member.run_id = Some(proof.run_id.clone());
        member.lineage.clone_from(&proof.lineage);
        member.synced = true;
        member.old = old;
        member.missed = None;
        member.cutoff = None;
    }
}

/// Marks the outgoing primary's data as stale: it lacks the new primary's writes until it has
/// resynchronised.
fn primary_becomes_old(change: &ApplyContext<'_>, group: &mut Group) {
    let since = group.outage.as_ref().map_or(change.now(), |outage| outage.since);
    let marks = change.level() >= STALE_DATA_LEVEL;
    if let Some(member) = group.members.get_mut(&group.primary).filter(|_| marks) {
        member.old.get_or_insert(StaleReason::Since(since));
    }
}

/// Records where the new primary diverged from the old one's replication history, because Redis
/// overwrites that at the next switch.
fn leave_history(change: &ApplyContext<'_>, group: &mut Group, proof: &SwitchProof, kind: FailoverKind) {
    if change.level() >= FORKS_LEVEL
        && let Some(switch) = group.switches.last_mut()
    {
        switch.fork.clone_from(&proof.fork);
        // Omit the old run id after a coordinated failover: no writes were lost, even if that process restarts.
        let former = group.members.get(&switch.from).filter(|_| kind != FailoverKind::Coordinated);
        switch.from_run_id = former.and_then(|member| member.run_id.clone());
        switch.to_run_id = (change.level() >= EVIDENCE_LEVEL).then(|| proof.run_id.clone());
        let lineage = proof.lineage.as_ref().filter(|_| change.level() >= PROMOTED_IDS_LEVEL);
        switch.to_replid = lineage.map(|lineage| lineage.replid.clone());
    }
}

/// Makes `to` the group's primary, and records and publishes the switch. No other function changes
/// a group's address.
pub(super) fn switch(
    change: &mut ApplyContext<'_>,
    group: &mut Group,
    (to, from_host): (Address, Option<HostName>),
    automatic: bool,
) {
    let from = group.primary;
    group.primary = to;
    group.config_epoch = group.epoch;
    group.outage = None;
    group.abort = None;
    group.unproven = false;
    let switch = Switch {
        revision: change.revision,
        from,
        from_host,
        to,
        epoch: group.epoch,
        at: change.now(),
        automatic,
        fork: None,
        from_run_id: None,
        to_run_id: None,
        to_replid: None,
    };
    group.switches.push(switch);
    let excess = group.switches.len().saturating_sub(Group::SWITCHES_MAX);
    group.switches.drain(..excess);
    if from == to {
        // The primary was reinstated: the switch counts for *brake on flapping*, but clients need no event.
        return;
    }
    group.wish = None;
    if change.level() < HALVES_LEVEL {
        // Match older nodes, which forget aborted candidates here although a late order may still promote one.
        group.given_up.clear();
    }
    group.given_up.remove(&to);
    if Regions::of(change.state).is_none_or(|regions| regions.of_ip(from.ip) != regions.of_ip(group.primary.ip)) {
        // The keeper must be in the primary's region.
        group.keeper = None;
    }
    planned::primary_moved(change, group.id, from, to, automatic);
    change.emit(group.id, EventKind::Switch { group: group.name.clone(), from, to });
    let twin = group.failover.as_ref().and_then(|open| open.twin.as_ref());
    let leaves = |split: &Split| twin.is_some_and(|twin| split.instances.contains(&twin.address));
    // Announce neither the instances that leave with a split nor the former primary, which then serves neither half.
    let parting = change.state.splits().find(|(_, _, split)| leaves(split));
    let parting: Vec<Address> = parting.map_or_else(Vec::new, |(_, _, split)| split.instances.clone());
    let stays = |address: &Address| twin.is_none() || *address != from && !parting.contains(address);
    for (address, _) in group.replicas().filter(|(address, _)| stays(address)) {
        change.emit(group.id, EventKind::Replica(replica_of(group, *address)));
    }
    // Publish the switch under the new names of pending splits too: clients may already use them for this group.
    let is_still_part = |split: &Split| split.is_pending() && split.from == group.name && !leaves(split);
    let parts = change.state.splits().filter(|(_, _, split)| is_still_part(split));
    // An alias gets its event with the pool's.
    let names = parts.filter(|(pool, name, _)| !pool.aliases.contains_key(*name)).map(|(_, name, _)| name.clone());
    for name in names.collect::<Vec<_>>() {
        change.emit(group.id, EventKind::Switch { group: name, from, to });
    }
}

pub(super) fn abort(
    (mut group, failover): GroupInFailover,
    change: &mut ApplyContext<'_>,
    fault: &FailoverAbortReason,
) -> Result<(), Rejection> {
    if !failover.is_undecided() {
        return Err(Rejection::NoSuchFailover);
    }
    group.failover = None;
    // Record the candidate even without regions: they may be declared before it is reachable again.
    if Regions::of(change.state).is_some() || change.level() >= super::EVIDENCE_LEVEL {
        group.given_up.insert(failover.candidate, change.now());
        if matches!(failover.stage, FailoverStage::Undo { .. }) && change.level() >= HALVES_LEVEL {
            group.given_up.insert(failover.old_primary, change.now());
        }
    }
    group.abort = Some(AbortedFailover {
        epoch: failover.epoch,
        at: change.now(),
        fault: fault.clone(),
        replicas: BTreeMap::new(),
    });
    match fault {
        FailoverAbortReason::PrimaryBack => {
            group.outage = None;
            change.emit(group.id, EventKind::OutageOver(primary_of(&group)));
        }
        FailoverAbortReason::NoGoodReplica => change.emit(group.id, EventKind::AbortNoGoodReplica(primary_of(&group))),
        FailoverAbortReason::Candidate(_) | FailoverAbortReason::Timeout => {
            change.emit(group.id, EventKind::AbortReplicaTimeout(primary_of(&group)))
        }
        FailoverAbortReason::Primary(_) => change.emit(group.id, EventKind::AbortPrimaryTimeout(primary_of(&group))),
    }
    change.put(group);
    Ok(())
}

pub(super) fn undo(
    (mut group, mut failover): GroupInFailover,
    change: &mut ApplyContext<'_>,
    fault: &FailoverAbortReason,
) -> Result<(), Rejection> {
    if failover.stage != FailoverStage::Promote || failover.kind != FailoverKind::Coordinated {
        return Err(Rejection::NoSuchFailover);
    }
    failover.stage = FailoverStage::Undo { fault: fault.clone() };
    group.failover = Some(failover);
    change.put(group);
    Ok(())
}

pub(super) fn reconfigured(
    (mut group, mut failover): GroupInFailover,
    change: &mut ApplyContext<'_>,
    reached: &BTreeMap<Address, ReconfProgress>,
) -> Result<(), Rejection> {
    let FailoverStage::Reconfigure { steps } = &mut failover.stage else {
        return Err(Rejection::NoSuchFailover);
    };
    for (address, step) in reached {
        let Some(current) = steps.get_mut(address) else {
            continue;
        };
        let from = std::mem::replace(current, (*step).max(*current));
        tell_steps(change, &group, *address, from, *current);
    }
    group.failover = Some(failover);
    change.put(group);
    Ok(())
}

/// Emits an event for every step after `from` up to `to`, so that subscribers never see a replica
/// finish without having started.
fn tell_steps(change: &mut ApplyContext<'_>, group: &Group, address: Address, from: ReconfStep, to: ReconfStep) {
    let replica = || replica_of(group, address);
    if to == ReconfStep::GivenUp {
        if from != to {
            change.emit(group.id, EventKind::ReconfTimeout(replica()));
        }
        return;
    }
    for step in [ReconfStep::Sent, ReconfStep::InProgress, ReconfStep::Done] {
        if step <= from || step > to {
            continue;
        }
        let kind = match step {
            ReconfStep::Sent => EventKind::ReconfSent(replica()),
            ReconfStep::InProgress => EventKind::ReconfInProgress(replica()),
            _ => EventKind::ReconfDone(replica()),
        };
        change.emit(group.id, kind);
    }
}

pub(super) fn end(
    (mut group, failover): GroupInFailover,
    change: &mut ApplyContext<'_>,
    timed_out: bool,
) -> Result<(), Rejection> {
    if failover.is_undecided() {
        return Err(Rejection::NoSuchFailover);
    }
    group.failover = None;
    if timed_out {
        change.emit(group.id, EventKind::FailoverEndForTimeout(primary_of(&group)));
    }
    change.emit(group.id, EventKind::FailoverEnd(primary_of(&group)));
    change.put(group);
    Ok(())
}

pub(super) fn adopt(
    mut group: Group,
    change: &mut ApplyContext<'_>,
    primary: Address,
    proof: &SwitchProof,
) -> Result<(), Rejection> {
    if primary == group.primary || !group.members.contains_key(&primary) {
        return Err(Rejection::NotACandidate);
    }
    group.epoch += 1;
    change.emit(group.id, EventKind::NewEpoch(group.epoch));
    primary_becomes_old(change, &mut group);
    record(&mut group, primary, proof, None);
    let from_host = group.hosts.get(&group.primary).cloned();
    switch(change, &mut group, (primary, from_host), false);
    leave_history(change, &mut group, proof, FailoverKind::Operator);
    durability::assume_nothing(&mut group);
    change.put(group);
    Ok(())
}

pub(super) fn repaired(mut group: Group, change: &mut ApplyContext<'_>, member: Address, was_primary: bool) {
    let replica = replica_of(&group, member);
    let kind = if was_primary { EventKind::ConvertToReplica(replica) } else { EventKind::FixReplica(replica) };
    change.emit(group.id, kind);
    change.mark_changed();
    // If the member restarts before it is seen in sync, its files may have the primary's data, to which the cutoff does not apply.
    if group.members.get_mut(&member).is_some_and(|record| record.cutoff.take().is_some()) {
        change.put_unversioned(group);
    }
}
