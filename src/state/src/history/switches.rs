//! Derives switch records for the audit log by comparing the state before and after an entry.

use std::sync::Arc;

use cfgserver_model::text::format_duration;
use cfgserver_model::{
    AbortedFailover, Address, ConfirmedLoss, DurabilityCheck, Event, EventKind, Failover, FailoverAbortReason,
    FailoverStage, Group, LostWrites, ReconfStep, RequestedBy, Revision, Switch, Timestamp, WriteLoss,
};

use super::record::NewGroupPrimary;
use super::{HistoryEvent, HistoryRecord, SwitchKind, SwitchRecord};
use crate::lost_writes::is_further_loss;
use crate::{Command, DirtyRecords, REASONS_LEVEL, State};

/// Feature level from which a second instance that lost writes in the same switch gets its own
/// record.
const SECOND_LOSS_LEVEL: u32 = 5;
/// Maximum number of ineligible replicas listed in a record.
const FAULTS_NAMED: usize = 3;

/// Returns the switch that an entry completed or aborted, and the operator who requested it.
pub(super) fn detect(
    before: &State,
    after: &State,
    touched: &DirtyRecords,
    command: &Command,
) -> Option<(SwitchRecord, RequestedBy)> {
    let mut changed = touched.groups.iter().filter_map(|id| Some((before.group(*id)?, after.group(*id)?)));
    changed.find_map(|(old, new)| {
        let switched = switch(old, new, after).or_else(|| attempt(old, new))?;
        let by = old.failover.as_ref().and_then(|failover| failover.by.clone());
        let why = match command {
            Command::Adopt { why, .. } if after.header().level >= REASONS_LEVEL => why.as_deref(),
            _ => old.failover.as_ref().and_then(|failover| failover.why.as_deref()),
        };
        Some((switched.with_reason(why), by))
    })
}

/// Returns the record for a group whose primary this entry replaced or reinstated.
fn switch(old: &Group, new: &Group, after: &State) -> Option<SwitchRecord> {
    let last = new.switches.last().filter(|switch| switch.revision == after.revision())?;
    // Recognise a moved primary by its host name: another member may have taken its former address.
    let is_same_name = |host| new.member_named(host, last.from.port) == Some(last.to);
    let has_moved =
        last.from != last.to && (last.to.is_placeholder() || last.from_host.as_ref().is_some_and(is_same_name));
    let kind = match &old.failover {
        _ if has_moved => SwitchKind::Readdressed,
        Some(failover) => failover.kind.into(),
        None if new.members.contains_key(&last.from) => SwitchKind::Adopted,
        None => SwitchKind::Readdressed,
    };
    let lost = loss_by_switch(old, kind, last);
    let new_group = split_off(old, after);
    Some(SwitchRecord { lost: lost.map(Arc::new), new_group, ..with_phases(old, kind, Some(last.to), last.at) })
}

/// Returns the group that the completed failover of `old` has split off.
fn split_off(old: &Group, after: &State) -> Option<NewGroupPrimary> {
    if after.header().level < REASONS_LEVEL {
        return None;
    }
    let primary = old.failover.as_ref()?.twin.as_ref()?.address;
    let group = after.primaries_on(primary.ip).find(|group| group.primary == primary)?;
    Some(NewGroupPrimary { name: group.name.clone(), primary })
}

/// Returns the report on the writes that a switch gave up, or may have.
fn loss_by_switch(old: &Group, kind: SwitchKind, switch: &Switch) -> Option<LostWrites> {
    let failover = old.failover.as_ref().filter(|failover| failover.candidate == switch.to);
    let gap = failover.and_then(|failover| failover.gap_ms).map(format_duration);
    let gap = gap.map(|gap| format!("{} at least the last {gap}", WriteLoss::GAP));
    let doubt = missing_proof(old, kind, failover);
    let why = gap.or(doubt.map(str::to_owned))?;
    Some(LostWrites {
        instance: failover.map_or(switch.from, |failover| failover.old_primary),
        at: switch.at,
        loss: WriteLoss::Unknown { why: why.into(), bytes_max: None },
        saved: None,
        kept: None,
        switch: Some(switch.revision),
        run_id: None,
        confirmed: match doubt {
            Some(_) => Some(ConfirmedLoss::Possible),
            None => old.manages_minimum().then_some(ConfirmedLoss::None),
        },
    })
}

/// Returns why a switch in a group with `confirming-replicas` is not proven to keep every confirmed write.
fn missing_proof(old: &Group, kind: SwitchKind, failover: Option<&Failover>) -> Option<&'static str> {
    // A group that was added by the address of a replica has had no primary so far.
    let had_primary = old.primary_member().is_some_and(|member| member.synced);
    match failover {
        _ if !old.manages_minimum() || kind == SwitchKind::Readdressed => None,
        Some(failover) if failover.keeps_confirmed_writes() => None,
        Some(failover) if failover.check == DurabilityCheck::Recovery => Some("the primary had restarted"),
        Some(_) => Some("an operator accepted old data"),
        None => had_primary.then_some("these nodes did not make the switch"),
    }
}

/// Returns the record for a failover that this entry aborted, or that could not be opened.
fn attempt(old: &Group, new: &Group) -> Option<SwitchRecord> {
    let last = old.abort.as_ref();
    let abort = new.abort.as_ref()?;
    if last.is_some_and(|last| (last.epoch, last.at) == (abort.epoch, abort.at)) {
        return None;
    }
    if let Some(failover) = old.failover.as_ref().filter(|_| new.failover.is_none()) {
        let attempt = with_phases(old, failover.kind.into(), Some(failover.candidate), abort.at);
        let fault = Some(reason(abort));
        return Some(SwitchRecord { fault, ..attempt });
    }
    // Record "no good replica" once per outage: the replicas' reasons can change many times.
    let since = old.outage.as_ref().map(|outage| outage.since);
    let is_known = last.is_some_and(|last| {
        last.fault == FailoverAbortReason::NoGoodReplica && since.is_some_and(|since| last.at >= since)
    });
    let fault = Some(reason(abort));
    let attempt = with_phases(old, SwitchKind::Automatic, None, abort.at);
    (!is_known).then_some(SwitchRecord { fault, ..attempt })
}

fn with_phases(old: &Group, kind: SwitchKind, to: Option<Address>, at: Timestamp) -> SwitchRecord {
    let since = |later: Timestamp, earlier: Timestamp| later.0.saturating_sub(earlier.0);
    let failover = old.failover.as_ref();
    let outage = old.outage.as_ref();
    SwitchRecord {
        group: old.name.clone(),
        kind,
        from: old.primary,
        to,
        outage_ms: outage.and_then(|outage| Some(since(at, outage.since) + outage.silent_ms?)),
        opened_ms: failover.and_then(|failover| Some(since(failover.opened_at, outage?.since))),
        promoted_ms: failover.map(|failover| since(at, failover.opened_at)),
        followed_ms: None,
        left_behind: 0,
        lost: None,
        fault: None,
        case: None,
        cause: None,
        new_group: None,
    }
}

fn reason(abort: &AbortedFailover) -> Arc<str> {
    match &abort.fault {
        FailoverAbortReason::NoGoodReplica => {
            let named = abort.replicas.iter().take(FAULTS_NAMED);
            let named: Vec<String> = named.map(|(address, fault)| format!("{address} {fault}")).collect();
            match named.len() {
                0 => "no replica may be promoted".into(),
                _ => format!("no replica may be promoted: {}", named.join("; ")).into(),
            }
        }
        FailoverAbortReason::Candidate(why) => format!("the candidate failed: {why}").into(),
        FailoverAbortReason::Primary(why) => format!("the primary failed: {why}").into(),
        FailoverAbortReason::PrimaryBack => "the primary was back".into(),
        FailoverAbortReason::Timeout => "failover-timeout ran out".into(),
    }
}

/// Returns the switch record updated with the lost writes that this entry reports, or a new record
/// if the instance was not the group's primary.
pub(super) fn lost(
    before: &State,
    after: &State,
    events: &[Event],
    touched: &DirtyRecords,
) -> Option<(Revision, HistoryRecord)> {
    let groups = touched.groups.iter().filter_map(|id| Some((before.group(*id)?, after.group(*id)?)));
    let (group, lost) =
        groups.filter(|(old, new)| old.lost != new.lost).find_map(|(_, new)| Some((new, new.lost.as_ref()?)))?;
    let known = lost.switch.and_then(|revision| {
        let record = after.history().get(revision)?;
        let is_of_other = record.lost().is_some_and(|other| other.instance != lost.instance);
        let is_further = record.lost().is_some_and(|earlier| is_further_loss(after, earlier, lost));
        if is_of_other && after.header().level >= SECOND_LOSS_LEVEL || is_further || has_unproven_switch(record) {
            return None;
        }
        Some((revision, record.with_switch(|switched| switched.lost = Some(lost.clone()))?))
    });
    if known.is_some() {
        return known;
    }
    let is_told = events.iter().any(|event| matches!(event.kind, EventKind::LostWrites { .. }));
    is_told.then(|| {
        let switched = SwitchRecord {
            from: lost.instance,
            lost: Some(lost.clone()),
            ..with_phases(group, SwitchKind::Stray, Some(group.primary), lost.at)
        };
        let record = HistoryRecord { at: lost.at, date: None, by: None, what: HistoryEvent::Switched(switched) };
        (after.revision(), record)
    })
}

/// Whether a record says that its switch may have lost confirmed writes. What one instance shows later does not disprove that.
fn has_unproven_switch(record: &HistoryRecord) -> bool {
    let own_report = record.lost().filter(|lost| lost.run_id.is_none());
    own_report.is_some_and(|lost| lost.confirmed == Some(ConfirmedLoss::Possible))
}

/// Feature level from which the old primary no longer counts among the replicas to reconfigure. All
/// nodes must count alike.
const FORMER_PRIMARY_LEVEL: u32 = 4;

/// Returns the record of a switch whose failover this entry ended, updated with the time taken to
/// reconfigure the replicas.
pub(super) fn completed(before: &State, after: &State, events: &[Event]) -> Option<(Revision, HistoryRecord)> {
    let ended = events.iter().filter(|event| matches!(event.kind, EventKind::FailoverEnd(_)));
    let mut ended = ended.filter_map(|event| before.group(event.group?));
    ended.find_map(|old| {
        let failover = old.failover.as_ref()?;
        let FailoverStage::Reconfigure { steps } = &failover.stage else {
            return None;
        };
        let switch = old.switches.last()?;
        let known = after.history().get(switch.revision)?;
        // Do not count the former primary as a late replica: it is usually down.
        let may_be_away = after.header().level >= FORMER_PRIMARY_LEVEL;
        let should_follow = steps.iter().filter(|(address, _)| !(may_be_away && **address == switch.from));
        let left_behind = should_follow.filter(|(_, step)| **step != ReconfStep::Done).count() as u64;
        let record = known.with_switch(|switched| {
            switched.followed_ms = Some(after.header().now.0.saturating_sub(switch.at.0));
            switched.left_behind = left_behind;
        })?;
        Some((switch.revision, record))
    })
}
