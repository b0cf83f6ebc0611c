//! Decides in which role `cfgserver run` starts its instance. The parent knows, before Redis listens, that the previous process has ended
//! and what is on its disk, so a primary with less data is replaced before any replica can resync from it.

use cfgserver_model::{
    Address, DurationMs, Failover, Instant, Member, Role, StartReport, StartRole, UnmanagedReason, Verdict,
};
use cfgserver_protocol::FailoverOptions;

use crate::planner::candidates::home;
use crate::planner::data::age::{self, Gap};
use crate::planner::data::{self, DataGrade, ObservedReplica, waiting};
use crate::planner::durability::{recovery, witnesses};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::{Ineligible, PlannerInput, PlannerState, SelectionPurpose, maintenance, proven, select};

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
    FailOver(FailoverOptions),
}

pub fn plan_start(input: &PlannerInput<'_>, memory: &PlannerState, report: &StartReport, now: Instant) -> StartStep {
    let (builder, group) = (PlanBuilder::new(input, memory, now), input.group);
    if group.failover.as_ref().is_some_and(Failover::is_undecided) {
        return wait("a failover is in progress");
    }
    if !report.is_member(group, group.primary) {
        return StartStep::Reply(role_of_replica(&builder, report));
    }
    let is_running = answers(&builder, group.primary);
    if is_running && report.has_address(group.primary) {
        return wait(format!(
            "another process is running as the primary at {}",
            group.primary
        ));
    }
    if replicas(&builder).any(|(address, _)| lacks_fresh_info(&builder, *address, report)) {
        return StartStep::RefreshInfo;
    }
    // After a restore, start as a replica of the successor: that is enough proof for the planner to adopt the switch.
    let successor = proven::successor(&builder, None).filter(|_| group.unproven);
    if let Some((primary, (info, _))) = successor.and_then(|address| Some((address, builder.info(address)?))) {
        let run_id = info.run_id.clone();
        return StartStep::Reply(StartRole::Replica { primary, run_id });
    }
    let has_run = group.primary_member().is_some_and(|member| member.run_id.is_some());
    let starts_fenced = group.manages_minimum() && has_run;
    let step = match (report.saved_ms, group.config.unmanaged_reason(input.times.wall)) {
        _ if starts_fenced => instead_of_fenced_primary(&builder),
        // Do not fail over: an operator may have restored a backup on purpose.
        (_, Some(UnmanagedReason::Observed)) | (Some(_), Some(UnmanagedReason::FailoverOff(_))) => None,
        (Some(saved_ms), None) => {
            let newer = newer_replica(&builder, report, now.minus(saved_ms));
            newer.map(|to| fail_over(&builder, to, SelectionPurpose::Forced))
        }
        (None, _) => instead_of_empty_primary(&builder, report),
    };
    match step {
        Some(step) => step,
        None if is_running => wait(format!("the previous primary is still running at {}", group.primary)),
        None if starts_fenced => StartStep::Reply(StartRole::Detached),
        None => StartStep::Reply(StartRole::Primary { min_replicas: 0 }),
    }
}

/// `purpose` is the one for which the replica was selected.
fn fail_over(builder: &PlanBuilder<'_>, to: Address, purpose: SelectionPurpose) -> StartStep {
    StartStep::FailOver(FailoverOptions {
        to: Some(to),
        allow_old_data: true,
        after_exit: Some(witnesses::check_for(builder, purpose)),
        ..FailoverOptions::default()
    })
}

fn wait(reason: impl Into<String>) -> StartStep {
    StartStep::Reply(StartRole::wait(reason))
}

fn answers(builder: &PlanBuilder<'_>, address: Address) -> bool {
    builder.is_connected(address) && builder.sees_up(address)
}

fn replicas<'a>(builder: &PlanBuilder<'a>) -> impl Iterator<Item = (&'a Address, &'a Member)> + use<'a> {
    builder
        .group
        .replicas()
        .filter(|(_, member)| member.quarantine.is_none())
}

/// Whether a replica may answer, and has not since the primary's process ended.
fn lacks_fresh_info(builder: &PlanBuilder<'_>, address: Address, report: &StartReport) -> bool {
    let since = builder.now.minus(report.waited_ms.min(FRESH_MS));
    let is_untried = builder.sighting(address).is_none_or(|seen| {
        seen.verdict == Verdict::Unknown && !seen.refused && builder.now.since(seen.watched_since) < PROBED_MS
    });
    is_untried || answers(builder, address) && builder.info(address).is_none_or(|(_, at)| at < since)
}

fn role_of_replica(builder: &PlanBuilder<'_>, report: &StartReport) -> StartRole {
    let (group, has_files) = (builder.group, report.saved_ms.is_some());
    if has_files
        && report.waited_ms < PRIMARY_FIRST_MS
        && !group.members.keys().any(|address| answers(builder, *address))
        && !recovery::is_due(builder)
    {
        return StartRole::wait("the whole group is down: waiting for its primary to start first");
    }
    // Only a known member's data is protected, so an unknown instance with files must not sync from an empty primary.
    let own = group
        .replicas()
        .map(|(address, _)| *address)
        .find(|address| report.is_member(group, *address));
    let is_known = own.is_some();
    // A member that was dropped from the confirmers must be recorded again first. A repair then attaches it.
    if own.is_some_and(|address| !group.may_attach(address)) {
        return StartRole::Detached;
    }
    // Check the run id: another server may have taken the address of a primary that is down.
    let recorded = group.primary_member().and_then(|primary| primary.run_id.as_ref());
    let primary = builder
        .info(group.primary)
        .filter(|(info, _)| builder.is_connected(group.primary) && recorded == Some(&info.run_id));
    match primary {
        Some((info, _)) if info.keys > 0 || is_known && builder.state.emptied_at().is_none() || !has_files => {
            StartRole::Replica {
                primary: group.primary,
                run_id: info.run_id.clone(),
            }
        }
        _ => StartRole::Detached,
    }
}

/// Returns the replica that kept running, if it was connected to the end or past the time at which the primary last saved. Replicas that
/// restarted are compared by their offsets once the primary runs.
fn newer_replica(builder: &PlanBuilder<'_>, report: &StartReport, saved_at: Instant) -> Option<Address> {
    let purpose = SelectionPurpose::Forced;
    let selection = select(builder.input, builder.state, purpose, builder.now);
    // A replica that has just failed as a candidate gets another try.
    let failed = selection.ineligible.iter().filter(|(address, why)| {
        matches!(why, Ineligible::Failed(_)) && answers(builder, **address) && report.waited_ms < RETRY_FAILED_MS
    });
    let mut candidates = selection
        .eligible
        .iter()
        .chain(failed.map(|(address, _)| address))
        .copied();
    candidates.find(|address| {
        judge_replica(builder, *address, |replica| {
            let info = replica.info;
            let is_newer = match data::grade_data(builder, purpose, replica) {
                Ok(DataGrade::Current) => true,
                // The replica synced from a process that no node saw. At the primary's address, that process also wrote
                // the primary's files; any other source proves nothing about them.
                Ok(DataGrade::Unverified) if info.primary != Some(builder.group.primary) => false,
                Ok(DataGrade::Unverified) if age::gap(builder, replica) == Gap::None => true,
                Ok(DataGrade::Recent | DataGrade::Incomplete | DataGrade::Behind | DataGrade::Unverified) => {
                    age::current_until(builder, replica).is_some_and(|until| until > saved_at.plus(age::ROUNDING_MS))
                }
                _ => false,
            };
            is_newer
                && info.role == Role::Replica
                && !age::is_from_files(builder, replica)
                && home::check(builder, *address).is_ok()
        })
    })
}

/// Whether a replica has reported its INFO, and passes a test.
fn judge_replica(builder: &PlanBuilder<'_>, address: Address, test: impl FnOnce(ObservedReplica<'_>) -> bool) -> bool {
    let seen = builder.group.members.get(&address).zip(builder.info(address));
    seen.is_some_and(|(member, (info, _))| {
        test(ObservedReplica {
            address,
            member,
            info: &info,
        })
    })
}

/// With `confirming-replicas`, a restarted primary does not serve. A replica that is proven to have every confirmed write replaces it at
/// once; otherwise it starts as a replica of nobody, and shows its data to the recovery.
fn instead_of_fenced_primary(builder: &PlanBuilder<'_>) -> Option<StartStep> {
    if maintenance::is_on(builder.input) {
        return None;
    }
    let purpose = SelectionPurpose::Outage;
    let (to, _) = select(builder.input, builder.state, purpose, builder.now).chosen?;
    Some(fail_over(builder, to, purpose))
}

/// Returns what to do while any replica has keys, or may return with them.
fn instead_of_empty_primary(builder: &PlanBuilder<'_>, report: &StartReport) -> Option<StartStep> {
    let group = builder.group;
    let selection = select(builder.input, builder.state, SelectionPurpose::Emptied, builder.now);
    let has_keys = |address: &Address| {
        builder
            .info(*address)
            .is_some_and(|(info, _)| info.keys > 0 || info.loading)
    };
    if let Some(address) = selection.eligible.iter().copied().find(has_keys) {
        return Some(fail_over(builder, address, SelectionPurpose::Emptied));
    }
    let mut ineligible = selection.ineligible.iter().filter(|(address, why)| {
        builder.is_connected(**address) && !matches!(why, Ineligible::Quarantined(_) | Ineligible::StaleSyncFile)
    });
    if let Some((address, why)) = ineligible.find(|(address, _)| has_keys(address)) {
        return Some(wait(format!(
            "this primary has no data, and {address} cannot be promoted yet: {why}; `cfgserver failover {} --allow-old-data --to {address}` promotes it",
            group.name
        )));
    }
    let is_overdue = group
        .config
        .accept_loss_after_ms
        .is_some_and(|ms| report.waited_ms >= ms);
    let (address, _) =
        replicas(builder).find(|(address, member)| waiting::may_return_with_keys(builder, **address, member))?;
    (!is_overdue).then(|| {
        wait(format!("this primary has no data: waiting for the replicas, which may have it, such as {address} (accept-loss-after-milliseconds)"))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use cfgserver_model::Lineage;
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};

    use super::*;
    use crate::planner::testing::scene;

    #[test]
    fn after_a_restore_the_recorded_primary_starts_as_a_replica_of_its_successor() {
        let step = |unproven| {
            let (mut group, now) = (group(), Instant(1_000_000));
            group.unproven = unproven;
            group.members.insert(ADDRESSES[1], member("b"));
            let mut promoted = healthy_info("b", Role::Primary);
            promoted.lineage = Some(Lineage {
                replid: "later".into(),
                replid2: Some("data".into()),
            });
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
        assert_eq!(
            step(false),
            StartStep::Reply(StartRole::Primary { min_replicas: 0 }),
            "a stray master is repaired"
        );
    }
}
