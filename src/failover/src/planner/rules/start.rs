//! Decides in which role `cfgserver run` starts its instance. The parent knows, before Redis listens, that the previous process has ended
//! and what is on its disk, so a primary with less data is replaced before any replica can resync from it.

use cfgserver_model::{
    Address, DurationMs, Failover, Instant, Member, StartReport, StartRole, UnmanagedReason, Verdict,
};
use cfgserver_protocol::FailoverOptions;

use crate::planner::case::Case;
use crate::planner::durations::ROUNDING_MS;
use crate::planner::facts::age;
use crate::planner::facts::age::Gap;
use crate::planner::facts::group::Facts;
use crate::planner::facts::member::{Link, MemberFacts, Process};
use crate::planner::facts::restart::needs_recovery;
use crate::planner::input::PlannerInput;
use crate::planner::rules::eligibility::{DataGrade, Ineligible};
use crate::planner::rules::grade::grade_data;
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::selection::choose;
use crate::planner::rules::{confirmed_writes, home, restore, waiting};
use crate::planner::state::PlannerState;

/// Maximum age of the INFO by which replicas are ranked.
const FRESH_MS: DurationMs = 2_000;
/// How long a new leader may take to try each replica.
const PROBED_MS: DurationMs = 3_000;
/// How long the replicas of a group that was stopped entirely let its primary start first, which spares the group a failover.
const PRIMARY_FIRST_MS: DurationMs = 10_000;
/// How long a primary's start is delayed for a replica with newer data whose promotion has failed.
const RETRY_FAILED_MS: DurationMs = 10_000;

/// The leader's next step for an instance that asks for its role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartStep {
    Reply(StartRole),
    /// Read the INFO of all members, and let the instance ask again.
    RefreshInfo,
    /// Promote a replica. The instance starts as its replica when it asks again.
    FailOver(FailoverOptions, Case),
}

pub fn plan_start(input: &PlannerInput<'_>, memory: &PlannerState, report: &StartReport, now: Instant) -> StartStep {
    let (facts, group) = (Facts::new(input, memory, now), input.group);
    if group.failover.as_ref().is_some_and(Failover::is_undecided) {
        return wait("a failover is in progress");
    }
    if !report.is_member(group, group.primary) {
        return StartStep::Reply(role_of_replica(&facts, report));
    }
    let is_running = answers(&facts, group.primary);
    if is_running && report.has_address(group.primary) {
        return wait(format!("another process is running as the primary at {}", group.primary));
    }
    if replicas(&facts).any(|(address, _)| lacks_fresh_info(&facts, *address, report)) {
        return StartStep::RefreshInfo;
    }
    // After a restore, start as a replica of the successor: that is enough proof for the planner to adopt the switch.
    if group.unproven
        && let Some(successor) = restore::successor(&facts, None).and_then(|address| facts.member(address))
    {
        let (primary, run_id) = (successor.address, successor.info.run_id.clone());
        return StartStep::Reply(StartRole::Replica { primary, run_id });
    }
    let has_run = group.primary_member().is_some_and(|member| member.run_id.is_some());
    let starts_fenced = group.manages_minimum() && has_run;
    let step = match (report.saved_ms, group.config.unmanaged_reason(input.times.wall)) {
        _ if starts_fenced => instead_of_fenced_primary(&facts),
        // Do not fail over: an operator may have restored a backup on purpose.
        (_, Some(UnmanagedReason::Observed)) | (Some(_), Some(UnmanagedReason::FailoverOff(_))) => None,
        (Some(saved_ms), None) => {
            let newer = newer_replica(&facts, report, now.minus(saved_ms));
            newer.map(|to| fail_over(&facts, to, SelectionPurpose::Forced, Case::NewerThanFiles))
        }
        (None, _) => instead_of_empty_primary(&facts, report),
    };
    match step {
        Some(step) => step,
        None if is_running => wait(format!("the previous primary is still running at {}", group.primary)),
        None if starts_fenced => StartStep::Reply(StartRole::Detached),
        None => StartStep::Reply(StartRole::Primary { min_replicas: 0 }),
    }
}

/// `purpose` is the one for which the replica was selected.
fn fail_over(facts: &Facts<'_>, to: Address, purpose: SelectionPurpose, case: Case) -> StartStep {
    let options = FailoverOptions {
        to: Some(to),
        allow_old_data: true,
        after_exit: Some(confirmed_writes::check_for(facts, purpose)),
        ..FailoverOptions::default()
    };
    StartStep::FailOver(options, case)
}

fn wait(reason: impl Into<String>) -> StartStep {
    StartStep::Reply(StartRole::wait(reason))
}

fn answers(facts: &Facts<'_>, address: Address) -> bool {
    facts.is_connected(address) && facts.sees_up(address)
}

fn replicas<'a>(facts: &Facts<'a>) -> impl Iterator<Item = (&'a Address, &'a Member)> + use<'a> {
    facts.group.replicas().filter(|(_, member)| member.quarantine.is_none())
}

/// Whether a replica may answer, and has not since the primary's process ended.
fn lacks_fresh_info(facts: &Facts<'_>, address: Address, report: &StartReport) -> bool {
    let since = facts.now.minus(report.waited_ms.min(FRESH_MS));
    let is_untried = facts.sighting(address).is_none_or(|seen| {
        seen.verdict == Verdict::Unknown && !seen.refused && facts.now.since(seen.watched_since) < PROBED_MS
    });
    is_untried || answers(facts, address) && facts.member(address).is_none_or(|replica| replica.read_at < since)
}

fn role_of_replica(facts: &Facts<'_>, report: &StartReport) -> StartRole {
    let (group, has_files) = (facts.group, report.saved_ms.is_some());
    if has_files
        && report.waited_ms < PRIMARY_FIRST_MS
        && !group.members.keys().any(|address| answers(facts, *address))
        && !needs_recovery(facts)
    {
        return StartRole::wait("the whole group is down: waiting for its primary to start first");
    }
    // Only a known member's data is protected, so an unknown instance with files must not sync from an empty primary.
    let own = group.replicas().map(|(address, _)| *address).find(|address| report.is_member(group, *address));
    let is_known = own.is_some();
    // A member that was dropped from the confirmers must be recorded again first. A repair then attaches it.
    if own.is_some_and(|address| !group.may_attach(address)) {
        return StartRole::Detached;
    }
    // Only Redis can tell what the files hold, so the instance is judged once it has loaded them.
    let record = own.and_then(|address| group.members.get(&address));
    if has_files && record.is_some_and(|record| record.cutoff.is_some()) {
        return StartRole::Detached;
    }
    // Check the run id: another server may have taken the address of a primary that is down.
    let Some(primary) = facts.primary().filter(|primary| primary.process == Process::Recorded) else {
        return StartRole::Detached;
    };
    let is_protected = is_known && facts.state.emptied_at().is_none();
    let may_sync = primary.info.keys > 0 || is_protected || !has_files;
    if !may_sync || !facts.is_connected(primary.address) {
        return StartRole::Detached;
    }
    StartRole::Replica { primary: primary.address, run_id: primary.info.run_id.clone() }
}

/// Returns the replica that kept running, if it was connected to the end or past the time at which the primary last saved. Replicas that
/// restarted are compared by their offsets once the primary runs.
fn newer_replica(facts: &Facts<'_>, report: &StartReport, saved_at: Instant) -> Option<Address> {
    let purpose = SelectionPurpose::Forced;
    let selection = choose(facts, purpose);
    // A replica that has just failed as a candidate gets another try.
    let failed = selection.ineligible.iter().filter(|(address, why)| {
        matches!(why, Ineligible::Failed(_)) && answers(facts, **address) && report.waited_ms < RETRY_FAILED_MS
    });
    let mut candidates = selection.eligible.iter().chain(failed.map(|(address, _)| address)).copied();
    candidates.find(|address| facts.member(*address).is_some_and(|replica| is_newer(facts, replica, saved_at)))
}

fn is_newer(facts: &Facts<'_>, replica: &MemberFacts<'_>, saved_at: Instant) -> bool {
    if replica.link == Link::Master || replica.is_from_files() || home::check(facts, replica.address).is_err() {
        return false;
    }
    // The leader disconnects the replicas of a primary whose process has ended.
    let has_followed_primary = replica.info.primary == Some(facts.group.primary) || replica.info.has_stepped_down();
    match grade_data(facts, SelectionPurpose::Forced, replica) {
        Ok(DataGrade::Current) => true,
        // The replica synced from a process that no node saw. At the primary's address, that process also wrote
        // the primary's files; any other source proves nothing about them.
        Ok(DataGrade::Unverified) if !has_followed_primary => false,
        Ok(DataGrade::Unverified) if age::gap(facts, replica) == Gap::None => true,
        Ok(DataGrade::Recent | DataGrade::Incomplete | DataGrade::Behind | DataGrade::Unverified) => {
            age::current_until(facts, replica).is_some_and(|until| until > saved_at.plus(ROUNDING_MS))
        }
        _ => false,
    }
}

/// With `confirming-replicas`, a restarted primary does not serve. A replica that is proven to have every confirmed write replaces it at
/// once; otherwise it starts as a replica of nobody, and shows its data to the recovery.
fn instead_of_fenced_primary(facts: &Facts<'_>) -> Option<StartStep> {
    if facts.input.is_failover_off() {
        return None;
    }
    let purpose = SelectionPurpose::Outage;
    let (to, _) = choose(facts, purpose).chosen?;
    Some(fail_over(facts, to, purpose, Case::HasEveryConfirmedWrite))
}

/// Returns what to do while any replica has keys, or may return with them.
fn instead_of_empty_primary(facts: &Facts<'_>, report: &StartReport) -> Option<StartStep> {
    let group = facts.group;
    let selection = choose(facts, SelectionPurpose::Emptied);
    let has_keys =
        |address: &Address| facts.member(*address).is_some_and(|replica| replica.info.keys > 0 || replica.info.loading);
    if let Some(address) = selection.eligible.iter().copied().find(has_keys) {
        return Some(fail_over(facts, address, SelectionPurpose::Emptied, Case::AboutToStartEmpty));
    }
    let mut ineligible = selection.ineligible.iter().filter(|(address, why)| {
        facts.is_connected(**address) && !matches!(why, Ineligible::Quarantined(_) | Ineligible::StaleSyncFile)
    });
    if let Some((address, why)) = ineligible.find(|(address, _)| has_keys(address)) {
        return Some(wait(format!(
            "this primary has no data, and {address} cannot be promoted yet: {why}; `cfgserver failover {} --allow-old-data --to {address}` promotes it",
            group.name
        )));
    }
    let is_overdue = group.config.accept_loss_after_ms.is_some_and(|ms| report.waited_ms >= ms);
    let (address, _) = replicas(facts).find(|(address, _)| waiting::may_return_with_keys(facts, **address))?;
    (!is_overdue).then(|| {
        wait(format!("this primary has no data: waiting for the replicas, which may have it, such as {address} (accept-loss-after-milliseconds)"))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
    use cfgserver_model::{Lineage, Role};

    use super::*;
    use crate::planner::testing::scene;

    #[test]
    fn after_a_restore_the_recorded_primary_starts_as_a_replica_of_its_successor() {
        let step = |unproven| {
            let (mut group, now) = (group(), Instant(1_000_000));
            group.unproven = unproven;
            group.members.insert(ADDRESSES[1], member("b"));
            let mut promoted = healthy_info("b", Role::Primary);
            promoted.lineage = Some(Lineage { replid: "later".into(), replid2: Some("data".into()) });
            let input = PlannerInput {
                group: &group,
                sightings: &BTreeMap::from([(ADDRESSES[1], up_sighting(promoted, now))]),
                ..scene()
            };
            let report = StartReport {
                host: ADDRESSES[0].ip.to_string(),
                port: ADDRESSES[0].port,
                ips: vec![ADDRESSES[0].ip],
                saved_ms: Some(0),
                waited_ms: 0,
                ended: None,
            };
            plan_start(&input, &PlannerState::new(now), &report, now)
        };
        let follows =
            |step| matches!(step, StartStep::Reply(StartRole::Replica { primary, .. }) if primary == ADDRESSES[1]);
        assert!(follows(step(true)));
        assert_eq!(step(false), StartStep::Reply(StartRole::Primary { min_replicas: 0 }), "a stray master is repaired");
    }
}
