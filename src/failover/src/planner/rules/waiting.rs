//! The one rule for waiting: a failover waits as many seconds as its best candidate is known to lack, for a named instance that may still
//! have them. `accept-loss-after-milliseconds` limits the wait, and is its length if the gap is unknown. A replica that was away when the primary
//! failed may lack more than is known, so it can also give a primary with files the time to start.
//!
//! Unless a user has set that limit, no timer gives up a write that is known to be on a disk.

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::settings::ACCEPT_LOSS_AFTER;
use cfgserver_model::{Address, DurationMs, GroupConfig, Instant, Member, Timestamp, Verdict};

use crate::planner::case::{Case, Decision};
use crate::planner::durations::SIMULTANEOUS_MS;
use crate::planner::facts::age;
use crate::planner::facts::age::Gap;
use crate::planner::facts::group::Facts;
use crate::planner::facts::member::{Link, MemberFacts, Process};
use crate::planner::facts::missed_writes::{lacks_write_of, would_overwrite_primary};
use crate::planner::rules::eligibility::DataGrade;
use crate::planner::rules::freshness;
use crate::planner::rules::purpose::SelectionPurpose;

/// A node sees instances that end at the same moment up to this far apart.
const AT_ONCE_MS: DurationMs = 20;

/// A promotion waits for an instance that may have more data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) on: Address,
    /// `None`: until an operator decides.
    pub(crate) until: Option<Timestamp>,
}

/// Decides whether the promotion of this replica has to wait.
pub(crate) fn decide(
    facts: &Facts<'_>,
    purpose: SelectionPurpose,
    replica: &MemberFacts<'_>,
    grade: DataGrade,
) -> Decision<Option<Wait>> {
    if grade == DataGrade::Current {
        return Case::ConnectedToTheEnd.so(None);
    }
    if purpose.accepts_old_data() {
        return Case::Requested.so(None);
    }
    let is_automatic = purpose == SelectionPurpose::Outage && !facts.input.is_taken_over();
    if is_automatic && let Some(on) = holder_of_missing_write(facts, purpose, replica, grade) {
        return Case::WritesOnDisk.so(Some(Wait { on, until: None }));
    }
    let lack = lacking_writes(facts, purpose, replica, grade);
    let on = lack.outcome.map_or(facts.group.primary, |lack| lack.on);
    let may_restart = is_automatic && may_restart_with_more(facts);
    let Some(limit_ms) = facts.group.config.accept_loss_after_ms else {
        if lack.outcome.is_some() || may_restart && replica.is_from_files() {
            return Case::LossNeverAccepted.so(Some(Wait { on, until: None }));
        }
        return lack.case.so(None);
    };
    // The time to restart comes first, and then the gap.
    let since = wait_start(facts, replica);
    let restart_ms = match restart_end(facts, replica) {
        Some(end) if may_restart => end.since(since),
        _ => 0,
    };
    let gap_ms = lack.outcome.map_or(0, |lack| lack.gap_ms.unwrap_or(limit_ms));
    let wait_ms = restart_ms.saturating_add(gap_ms).min(limit_ms);
    let left_ms = wait_ms.saturating_sub(facts.now.since(since));
    let until = Some(Timestamp(facts.input.times.log.0.saturating_add(left_ms)));
    match lack.outcome {
        None if left_ms == 0 => lack.case.so(None),
        None => Case::PrimaryMayRestart.so(Some(Wait { on, until })),
        Some(_) if left_ms == 0 => Case::WaitIsOver.so(None),
        Some(_) if facts.now < since.plus(restart_ms) => Case::PrimaryMayRestart.so(Some(Wait { on, until })),
        Some(_) => lack.case.so(Some(Wait { on, until })),
    }
}

/// Whether only an operator may give up writes that are on a disk. `member` is any of the group, and shows whether that is a cache.
///
/// With `confirming-replicas`, the application has said which writes must survive.
pub(crate) fn keeps_writes_on_disks(facts: &Facts<'_>, member: &MemberFacts<'_>) -> bool {
    let group = facts.group;
    let has_own_limit = match group.config.accept_loss_after_ms {
        Some(GroupConfig::ACCEPT_LOSS_AFTER_MS) => facts.input.fleet.is_set(group, &ACCEPT_LOSS_AFTER),
        limit => limit.is_some(),
    };
    !has_own_limit && !group.manages_minimum() && !facts.primary().unwrap_or(member).info.is_cache()
}

/// Whether a member must stop being a master, so that the primary cannot resync from it when it returns.
pub(crate) fn endangers_primary(facts: &Facts<'_>, member: &MemberFacts<'_>) -> bool {
    !facts.input.is_failover_off() && would_overwrite_primary(facts, member) && keeps_writes_on_disks(facts, member)
}

/// Returns a member that may return, and has a write on its disk that the replica is known to lack.
fn holder_of_missing_write(
    facts: &Facts<'_>,
    purpose: SelectionPurpose,
    replica: &MemberFacts<'_>,
    grade: DataGrade,
) -> Option<Address> {
    if !keeps_writes_on_disks(facts, replica) || defects::is_on(Mutation::DiskNotAwaited) {
        return None;
    }
    let mut awaited = instances_with_more(facts, purpose, replica, grade).into_iter();
    awaited.find(|holder| lacks_write_of(facts, replica, *holder))
}

/// Writes that a replica lacks, and an instance that may have them.
#[derive(Clone, Copy)]
struct Lack {
    on: Address,
    /// `None` if unknown.
    gap_ms: Option<DurationMs>,
}

fn lacking_writes(
    facts: &Facts<'_>,
    purpose: SelectionPurpose,
    replica: &MemberFacts<'_>,
    grade: DataGrade,
) -> Decision<Option<Lack>> {
    if grade < DataGrade::Behind {
        return Case::LacksNoKnownWrite.so(None);
    }
    let awaited = instances_with_more(facts, purpose, replica, grade);
    let Some(&on) = awaited.first() else {
        return Case::NobodyHasMore.so(None);
    };
    let unknown = Case::UnknownGap.so(Some(Lack { on, gap_ms: None }));
    // An operator who forces a failover or gives up a region accepts as much lag as Sentinel would.
    let is_asked = purpose == SelectionPurpose::Forced || facts.input.is_taken_over();
    match (grade, age::gap(facts, replica)) {
        (DataGrade::Empty, _) | (_, Gap::Unknown) => unknown,
        (DataGrade::Unverified, _) if awaited != [facts.group.primary] => unknown,
        (_, Gap::Known(ms)) if is_asked && ms <= freshness::max_lag_ms(&facts.group.config) => Case::Requested.so(None),
        (_, Gap::Known(ms)) => Case::KnownGap.so(Some(Lack { on, gap_ms: Some(ms) })),
        (_, Gap::None | Gap::Idle) => Case::LacksNoKnownWrite.so(None),
    }
}

/// Returns the members that may have more than a replica of this grade, the primary first.
fn instances_with_more(
    facts: &Facts<'_>,
    purpose: SelectionPurpose,
    replica: &MemberFacts<'_>,
    grade: DataGrade,
) -> Vec<Address> {
    let primary = facts.group.primary;
    let may_have_more = |other: &Address| match grade {
        _ if *other == primary && purpose == SelectionPurpose::Emptied => false,
        _ if may_return_with_more(facts, *other) => true,
        // Also wait for a replica that left earlier: old keys on its disk beat none.
        DataGrade::Empty => may_return_with_keys(facts, *other),
        DataGrade::Behind => is_complete_replica(facts, *other),
        _ => false,
    };
    let others = facts.unquarantined().filter(|other| *other != replica.address);
    let mut awaited = Vec::from_iter(others.filter(may_have_more));
    awaited.sort_by_key(|address| *address != primary);
    awaited
}

/// Returns when the replica could first have been promoted.
fn wait_start(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> Instant {
    // Count from the log's time, so that a new leader continues the wait, but no earlier than this node's own verdict,
    // so that a clock jump cannot end it.
    let agreed_at = age::lost_at(facts);
    let judged_at = facts.sighting(facts.group.primary).and_then(|seen| match seen.verdict {
        Verdict::Down { since } => seen.continuity.served_at.and(Some(since)),
        // The primary is back, and the other nodes' votes may not show that yet, so restart the wait.
        Verdict::Up => Some(seen.continuity.ready_at),
        Verdict::Unknown => None,
    });
    let ready_at = facts.sighting(replica.address).map(|seen| seen.continuity.ready_at);
    agreed_at.max(judged_at.max(ready_at).unwrap_or_default())
}

/// Whether the primary persists its data, and may be available with it soon.
fn may_restart_with_more(facts: &Facts<'_>) -> bool {
    let primary = facts.group.primary;
    !facts.is_ephemeral(primary) && may_return_with_more(facts, primary)
}

/// Returns until when the primary has to start again, if this replica was stopped or away when the primary failed.
///
/// The short timings that come with refused-after are meant for a complete replica. They would otherwise turn the restart of a primary
/// into a loss, above all when a whole group is stopped: the role then moves on, and the last instance alone has the last writes.
fn restart_end(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> Option<Instant> {
    let ready_at = facts.sighting(replica.address)?.continuity.ready_at;
    let stopped_at = facts.sighting(facts.group.primary)?.continuity.served_until;
    let was_away = match stopped_at {
        Some(stopped_at) => {
            let has_left_first = age::current_until(facts, replica).is_none_or(|at| at.plus(AT_ONCE_MS) < stopped_at);
            has_left_first && ready_at > stopped_at || age::was_absent_at_the_end(facts, replica)
        }
        // This node was restarted along with the group, and has not seen the order in which the instances stopped.
        None => replica.is_from_files(),
    };
    if !was_away || facts.group.config.refused_after_ms == 0 {
        return None;
    }
    Some(ready_at.max(stopped_at.unwrap_or_default()).plus(SIMULTANEOUS_MS))
}

/// Whether the keys that an empty replica lacks exist on a disk or on a running member, which would be overwritten as its replica.
pub(crate) fn do_keys_exist(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    let group = facts.group;
    let had_keys = group.primary_member().is_none_or(|primary| primary.non_empty || !primary.synced);
    let runs_with_more = |other: &MemberFacts<'_>| {
        let is_ours = other.record.synced || other.address == group.primary;
        is_ours && facts.accepts_commands(other.address) && other.info.keys > replica.info.keys
    };
    let mut others = facts.unquarantined().filter(|other| *other != replica.address);
    others.any(|other| {
        let has_them_on_disk = had_keys && may_return_with_more(facts, other) && !facts.is_ephemeral(other);
        has_them_on_disk || facts.member(other).is_some_and(runs_with_more)
    })
}

/// Whether a member that does not answer has the group's keys on its disk.
pub(crate) fn may_return_with_keys(facts: &Facts<'_>, address: Address) -> bool {
    let answers = facts.accepts_commands(address) && facts.is_connected(address);
    let record = facts.group.members.get(&address);
    let had_keys = record.is_some_and(|record| record.synced && record.non_empty);
    had_keys && !answers && !facts.is_ephemeral(address)
}

/// Whether a replica answers and lacks no known write, although it may not be promoted.
fn is_complete_replica(facts: &Facts<'_>, address: Address) -> bool {
    if address == facts.group.primary || !facts.accepts_commands(address) {
        return false;
    }
    let replica = facts.member(address);
    replica
        .is_some_and(|replica| replica.record.synced && replica.info.keys > 0 && age::gap(facts, replica) <= Gap::Idle)
}

/// Whether a member had the latest data, and may be available with it soon.
fn may_return_with_more(facts: &Facts<'_>, address: Address) -> bool {
    let is_primary = address == facts.group.primary;
    if !facts.accepts_commands(address) {
        let was_current = facts.group.members.get(&address).is_some_and(Member::has_current_data);
        let had_it = was_current && facts.state.was_lost_with_primary(facts.input, address, age::lost_at(facts));
        return (is_primary || had_it) && !facts.is_gone_with_its_data(address);
    }
    let Some(member) = facts.member(address).filter(|member| !member.info.loading) else {
        return true;
    };
    let has_keys = member.info.keys > 0;
    match member.link {
        _ if !is_primary => has_keys && member.process == Process::Restarted,
        Link::Master => has_keys || facts.sees_up(address),
        // The demoted primary may replicate from a successor that is not a known member.
        _ => has_keys || member.info.primary.is_none_or(|source| !facts.group.has_address(source)),
    }
}
