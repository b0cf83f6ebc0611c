//! Operator requests: plans SENTINEL FAILOVER, and selects the replicas that SENTINEL RESET
//! forgets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::{Address, FailoverKind, GroupMode, Instant, Role, RunId, SplitCandidate};
use cfgserver_protocol::FailoverOptions;
use cfgserver_state::Command;

use crate::planner::facts::group::Facts;
use crate::planner::facts::history::Extent;
use crate::planner::facts::missed_writes::accepted_gap_ms;
use crate::planner::facts::restart::needs_recovery;
use crate::planner::facts::succession::needs_unanimity;
use crate::planner::input::PlannerInput;
use crate::planner::order::Action;
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::selection::{check_candidate, choose};
use crate::planner::rules::{confirmed_writes, cutoffs, recovery};
use crate::planner::state::PlannerState;
use crate::planner::steps::record_members;

/// Why an operator's failover is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailoverRefusal {
    InProgress,
    /// The group is in mode `observe`.
    Observing,
    /// No replica can be promoted. Holds the reason for each.
    NoGoodReplica(BTreeMap<Address, Arc<str>>),
    /// COORDINATED: the primary is older than Redis 6.2.
    OldPrimary,
    /// COORDINATED: the primary cannot step down, for this reason.
    NoGoodPrimary(&'static str),
    /// TO: the group has no such instance.
    NoSuchReplica,
    IsPrimary,
}

/// Plans the log entry that opens an operator's failover, and the connections for its orders. Votes
/// and the *brake on flapping* do not block it. If the candidate has to be recorded first, that is
/// the only action, and the request must be planned again.
pub fn plan_manual_failover(
    input: &PlannerInput<'_>,
    memory: &PlannerState,
    mut options: FailoverOptions,
    now: Instant,
) -> Result<Vec<Action>, FailoverRefusal> {
    // Confirmed writes need a coordinated switchover: a plain one promotes after a second, even if writes are missing.
    options.coordinated |= input.group.manages_minimum() && purpose(input, options, now) == SelectionPurpose::Planned;
    if options.coordinated {
        check_primary(input, memory, now)?;
    }
    let facts = Facts::new(input, memory, now);
    if options.allow_old_data && options.to.is_none() {
        options.to = recovery::default_target(&facts);
    }
    let primary = memory.latest_info(input, input.group.primary);
    let reinstates = options.to == Some(input.group.primary);
    let is_demoted = primary.is_some_and(|(info, _)| info.role == Role::Replica);
    let is_out_of_service = is_demoted || needs_recovery(&facts) || needs_unanimity(input.group);
    if reinstates && !(options.allow_old_data && is_out_of_service) {
        return Err(FailoverRefusal::IsPrimary);
    }
    if options.to.is_some_and(|to| !input.group.members.contains_key(&to)) {
        return Err(FailoverRefusal::NoSuchReplica);
    }
    if input.group.failover.is_some() || input.group.is_closing {
        return Err(FailoverRefusal::InProgress);
    }
    if input.group.config.mode == GroupMode::Observe {
        return Err(FailoverRefusal::Observing);
    }
    let (candidate, run_id) = candidate_for(&facts, options)?;
    if let Some(command) = record_members::accept_as_candidate(&facts, candidate) {
        return Ok(vec![Action::Propose(command)]);
    }
    let mut actions: Vec<Action> = [candidate, input.group.primary]
        .into_iter()
        .filter(|address| memory.lacks_link(*address, now))
        .map(Action::OpenLink)
        .collect();
    if let Some(twin) = options.twin {
        let twin = SplitCandidate { address: twin, run_id: fit(&facts, SelectionPurpose::Twin, twin)? };
        actions.extend(memory.lacks_link(twin.address, now).then_some(Action::OpenLink(twin.address)));
        actions.push(Action::Propose(Command::OpenSplit {
            group: input.group.id,
            on: input.group.version,
            candidate,
            run_id,
            twin,
            why: None,
        }));
        return Ok(actions);
    }
    let kind = if options.coordinated {
        FailoverKind::Coordinated
    } else if options.after_exit.is_some() {
        FailoverKind::Exited
    } else {
        FailoverKind::Operator
    };
    actions.push(Action::Propose(Command::OpenFailover {
        group: input.group.id,
        on: input.group.version,
        kind,
        votes: input.tally.down,
        silent_ms: None,
        candidate,
        run_id,
        check: options.after_exit.unwrap_or_else(|| confirmed_writes::check_for(&facts, purpose(input, options, now))),
        gap_ms: accepted_gap_ms(&facts, candidate),
        cutoffs: cutoffs::of_failover(&facts, kind, candidate),
        why: None,
    }));
    Ok(actions)
}

fn purpose(input: &PlannerInput<'_>, options: FailoverOptions, now: Instant) -> SelectionPurpose {
    // Down votes below the quorum do not count as an outage: they do not speed up INFO polling, so the replicas' INFO
    // would be too old for a forced failover.
    let own = input.sightings.get(&input.group.primary);
    // Only automatic failovers give a busy primary more time than down-after.
    let busy_since = own.and_then(|own| own.busy_since);
    let is_overdue = busy_since.is_some_and(|since| now.since(since) >= input.group.config.effective_down_after_ms());
    let down = input.outage_agreed() || is_overdue || own.is_some_and(|own| own.verdict.is_down());
    match down {
        _ if options.coordinated => SelectionPurpose::Coordinated,
        _ if options.allow_old_data && options.to.is_some() => SelectionPurpose::Override,
        _ if options.allow_old_data => SelectionPurpose::OldData,
        true => SelectionPurpose::Forced,
        false => SelectionPurpose::Planned,
    }
}

fn candidate_for(facts: &Facts<'_>, options: FailoverOptions) -> Result<(Address, RunId), FailoverRefusal> {
    let purpose = purpose(facts.input, options, facts.now);
    let Some(to) = options.to else {
        let selection = choose(facts, purpose);
        let reasons = selection.reasons();
        return selection.chosen.ok_or(FailoverRefusal::NoGoodReplica(reasons));
    };
    Ok((to, fit(facts, purpose, to)?))
}

/// Returns the run id of the instance at `to`, if it can be promoted.
fn fit(facts: &Facts<'_>, purpose: SelectionPurpose, to: Address) -> Result<RunId, FailoverRefusal> {
    check_candidate(facts, purpose, to)
        .map_err(|unfit| FailoverRefusal::NoGoodReplica(BTreeMap::from([(to, unfit.to_string().into())])))
}

/// Checks that the primary can step down. Before Redis 6.2 it cannot: CLIENT PAUSE blocks every
/// command there, including the one to step down, and releases waiting writes ahead of it.
fn check_primary(input: &PlannerInput<'_>, memory: &PlannerState, now: Instant) -> Result<(), FailoverRefusal> {
    let primary = input.group.primary;
    let there = input.accepts_commands(primary, now);
    let Some((info, _)) = memory.latest_info(input, primary).filter(|_| there) else {
        return Err(FailoverRefusal::NoGoodPrimary("the leader does not reach it"));
    };
    if !info.release.supports_write_pause() {
        return Err(FailoverRefusal::OldPrimary);
    }
    let known = input.group.primary_member().and_then(|member| member.run_id.as_ref());
    if info.role != Role::Primary || known != Some(&info.run_id) {
        return Err(FailoverRefusal::NoGoodPrimary("it was restarted or is not a master"));
    }
    // A switchover would lift the fence of a primary that may have been replaced since the backup.
    if input.group.unproven && input.group.manages_minimum() {
        return Err(FailoverRefusal::NoGoodPrimary(
            "the nodes were restored, and it may have been replaced since the backup: see cfgserver status",
        ));
    }
    if info.loading {
        return Err(FailoverRefusal::NoGoodPrimary("it is loading its data"));
    }
    if info.failing_over == Some(true) {
        return Err(FailoverRefusal::NoGoodPrimary("its own FAILOVER is in progress"));
    }
    if Extent::of(&info) == Extent::default() && !info.run_id.is_real() {
        // Dragonfly reports no offset, so every replica would seem to have caught up.
        return Err(FailoverRefusal::NoGoodPrimary(
            "it reports no replication offset: use FAILOVER without COORDINATED",
        ));
    }
    Ok(())
}

/// Returns the replicas that SENTINEL RESET forgets: those that are quarantined, or Down for this
/// node and not responding to commands.
pub fn replicas_to_forget(input: &PlannerInput<'_>, now: Instant) -> BTreeSet<Address> {
    let is_down = |address: &Address| input.sightings.get(address).is_some_and(|seen| seen.verdict.is_down());
    let down = |address: &Address| is_down(address) && !input.accepts_commands(*address, now);
    input
        .group
        .replicas()
        .filter(|(address, member)| down(address) || member.quarantine.is_some())
        .map(|(address, _)| *address)
        .collect()
}
