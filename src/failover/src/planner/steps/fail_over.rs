//! Opens a failover, or commits the outage with the reasons why there is none, as the [outage rule](outage) decides.

use cfgserver_model::{Address, DurabilityCheck, DurationMs, FailoverAbortReason, FailoverKind, Instant, RunId};
use cfgserver_state::Command;

use crate::planner::case::{Case, Decision};
use crate::planner::durations::DEMOTED_MS;
use crate::planner::facts::member::Link;
use crate::planner::facts::missed_writes::accepted_gap_ms;
use crate::planner::order::Action;
use crate::planner::rules::outage::Remedy;
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::reinstate::{REINSTATE_FRESH_MS, Reinstatement};
use crate::planner::rules::selection::{Selection, choose};
use crate::planner::rules::{adoption, confirmed_writes, cutoffs, leader_handover, outage, reinstate};
use crate::planner::steps::loss_reports;
use crate::planner::steps::plan_builder::PlanBuilder;
use crate::planner::steps::{after_restore, record_members, same_process};

/// How long the selection waits for fresh INFO of the replicas.
pub(crate) const FRESH_INFO_MS: DurationMs = 200;
/// INFO from this long before the outage still counts as fresh.
const FRESH_ENOUGH_MS: DurationMs = 100;
/// Maximum age of the INFO in which a primary reports `role:slave`; after a stall of the leader it
/// is read again.
const DEMOTED_FRESH_MS: DurationMs = 2_000;
/// How long a new leader collects votes before it ends an outage.
const VOTES_SETTLE_MS: DurationMs = 1_000;

/// Handles a primary that is lost. `cause` says how.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>, cause: Case) {
    let early = outage::before_selection(builder);
    if early.as_ref().is_none_or(|early| early.outcome != Remedy::AwaitOperator) {
        prepare_reinstatement(builder, reinstate::stuck_in_failover(builder));
    }
    if let Some(decision) = early {
        builder.note(cause);
        return carry_out(builder, decision, &Selection::default());
    }
    // A demoted primary has no `agreed_at`, and needs no wait: the replicas' INFO was read when its role changed.
    if let Some(at) = builder.state.agreed_at
        && waits_for_info(builder, fresh_since(at), at.plus(FRESH_INFO_MS))
    {
        return;
    }
    record_members::plan_new_copies(builder);
    if builder.has_proposal() {
        return;
    }
    let selection = choose(builder, SelectionPurpose::Outage);
    builder.note(cause);
    carry_out(builder, outage::with_selection(builder, &selection), &selection);
}

fn carry_out(builder: &mut PlanBuilder<'_>, decision: Decision<Remedy>, selection: &Selection) {
    match builder.follow(decision) {
        Remedy::Promote(candidate, run_id) => match record_members::accept_as_candidate(builder, candidate) {
            Some(command) => builder.propose(command),
            None => open(builder, FailoverKind::Automatic, candidate, run_id),
        },
        Remedy::Reinstate(run_id) => open(builder, FailoverKind::Automatic, builder.group.primary, run_id),
        Remedy::AdoptSource(master) => adopt_source(builder, master),
        Remedy::Correct(correction) => after_restore::correct(builder, correction),
        Remedy::AwaitOperator => {
            record_members::plan(builder);
            announce_outage(builder, selection);
        }
        Remedy::BackOff(held_ms) => {
            prepare_reinstatement(builder, reinstate::stepped_down(builder));
            // The primary may be a replica of a master whose new run id has to be recorded before it can be adopted.
            let is_replica = builder.primary().is_some_and(|primary| primary.link != Link::Master);
            if is_replica && builder.is_connected(builder.group.primary) {
                record_members::plan(builder);
            }
            announce_outage(builder, selection);
            builder.wake_by(builder.now.plus(held_ms));
        }
        Remedy::AwaitPrimary(until) => builder.wake_by(until),
        Remedy::AwaitCandidate => {
            prepare_reinstatement(builder, reinstate::demoted(builder));
            record_members::plan(builder);
            if !builder.has_proposal() && !same_process::primary_elsewhere(builder) {
                wait_for_candidate(builder, selection);
            }
        }
    }
}

/// Arranges for what a reinstatement still lacks.
fn prepare_reinstatement(builder: &mut PlanBuilder<'_>, reinstatement: Reinstatement) {
    match reinstatement {
        Reinstatement::NotBefore(at) => builder.wake_by(at),
        Reinstatement::NeedsInfo(since) => {
            builder.refresh_info_since(since);
            builder.wake_by(builder.now.plus(REINSTATE_FRESH_MS));
        }
        Reinstatement::No | Reinstatement::Now(_) => {}
    }
}

/// Opens connections and reads INFO while the first votes arrive, so that the failover does not wait for them.
pub(crate) fn prepare(builder: &mut PlanBuilder<'_>) {
    builder.open_links_early();
    if let Some(alarm_at) = builder.state.alarm_at {
        // The alarm can be hours old if one node was partitioned from the primary, so the outage's start counts too.
        let fresh_since = builder.state.agreed_at.map_or(Instant(0), fresh_since);
        builder.refresh_info_since(fresh_since.max(alarm_at));
    }
}

/// Commits an outage that has no candidate yet, and passes leadership to a node that has one.
pub(crate) fn wait_for_candidate(builder: &mut PlanBuilder<'_>, selection: &Selection) {
    wake_for_failed_candidates(builder);
    if let Some((_, Some(until))) = selection.wait() {
        builder.wake_by(builder.now.plus(until.0.saturating_sub(builder.input.times.log.0)));
    }
    // Commit the outage before any leadership transfer: only then do other nodes report their candidates.
    announce_outage(builder, selection);
    if builder.has_proposal() {
        return;
    }
    match leader_handover::node_with_candidates(builder, selection) {
        leader_handover::Handover::Node(node) => builder.act(Action::HandOver(node)),
        leader_handover::Handover::NotBefore(at) => builder.wake_by(at),
        leader_handover::Handover::None => {}
    }
}

/// Opens a failover to this process.
pub(crate) fn open(builder: &mut PlanBuilder<'_>, kind: FailoverKind, candidate: Address, run_id: RunId) {
    let check = confirmed_writes::check_for(builder, SelectionPurpose::Outage);
    open_with_check(builder, kind, (candidate, run_id), check);
}

pub(crate) fn open_with_check(
    builder: &mut PlanBuilder<'_>,
    kind: FailoverKind,
    (candidate, run_id): (Address, RunId),
    check: DurabilityCheck,
) {
    let (group, on) = builder.target();
    builder.propose(Command::OpenFailover {
        check,
        gap_ms: accepted_gap_ms(builder, candidate),
        cutoffs: cutoffs::of_failover(builder, kind, candidate),
        group,
        on,
        kind,
        votes: builder.input.tally.failing(),
        silent_ms: builder.input.silent_ms(builder.now),
        candidate,
        run_id,
        why: None,
    });
}

/// Returns the earliest time of INFO that counts as fresh for an outage agreed at `agreed_at`.
fn fresh_since(agreed_at: Instant) -> Instant {
    agreed_at.minus(FRESH_ENOUGH_MS)
}

/// Whether to keep waiting, until `deadline` at most, for every replica that is Up to report INFO
/// from `since` or later.
pub(crate) fn waits_for_info(builder: &mut PlanBuilder<'_>, since: Instant, deadline: Instant) -> bool {
    if builder.now >= deadline {
        return false;
    }
    let fresh = |address: Address| builder.info(address).is_some_and(|(_, at)| at >= since);
    let stale = builder
        .group
        .replicas()
        .any(|(address, member)| member.quarantine.is_none() && builder.sees_up(*address) && !fresh(*address));
    if stale {
        builder.wake_by(deadline);
    }
    stale
}

/// Commits the outage with the reason why each replica is ineligible, unless that is already
/// recorded, or the plan has another proposal.
pub(crate) fn announce_outage(builder: &mut PlanBuilder<'_>, selection: &Selection) {
    let replicas = selection.reasons();
    let known = builder
        .group
        .abort
        .as_ref()
        .filter(|abort| abort.fault == FailoverAbortReason::NoGoodReplica)
        .map(|abort| &abort.replicas);
    let recorded = builder.group.outage.is_some() && (replicas.is_empty() || known == Some(&replicas));
    if recorded || builder.has_proposal() {
        return;
    }
    let (group, on) = builder.target();
    builder.propose(Command::Outage {
        group,
        on,
        votes: builder.input.tally.down,
        silent_ms: builder.input.silent_ms(builder.now),
        replicas,
    });
}

pub(crate) fn wake_for_failed_candidates(builder: &mut PlanBuilder<'_>) {
    let now = builder.now;
    let ends = builder.state.failed_candidates.values().map(|failed| failed.until);
    if let Some(next) = ends.filter(|until| *until > now).min() {
        builder.wake_by(next);
    }
}

/// Whether the committed primary is confirmed to be a replica; `Wait` while confirmation is
/// pending.
pub(crate) enum DemotionStatus {
    No,
    Wait,
    Yes,
}

/// Whether the committed primary keeps reporting `role:slave`, after a delayed order of a former leader or by hand.
pub(crate) fn demotion(builder: &mut PlanBuilder<'_>) -> DemotionStatus {
    let primary = builder.group.primary;
    let (Some((_, since)), true) = (builder.state.demoted, builder.sees_up(primary)) else {
        return DemotionStatus::No;
    };
    let due = since.plus(DEMOTED_MS);
    if builder.now < due {
        builder.wake_by(due);
        return DemotionStatus::Wait;
    }
    // Confirm the demotion with recent INFO from after the wait, and read the replicas' INFO at the same time.
    let fresh = due.max(builder.now.minus(DEMOTED_FRESH_MS));
    builder.open_links_early();
    builder.refresh_info_since(fresh);
    let reported_again = builder.info(primary).is_some_and(|(_, at)| at >= fresh);
    if reported_again {
        return DemotionStatus::Yes;
    }
    builder.wake_by(builder.now.plus(DEMOTED_FRESH_MS));
    DemotionStatus::Wait
}

/// Commits the end of an outage when the primary is Up again.
pub(crate) fn end_outage(builder: &mut PlanBuilder<'_>) {
    if builder.group.outage.is_none() || !builder.sees_up(builder.group.primary) {
        return;
    }
    if builder.input.tally.down >= builder.group.config.quorum {
        return;
    }
    let settled = builder.state.took_over_at.plus(VOTES_SETTLE_MS);
    if builder.now < settled {
        builder.wake_by(settled);
        return;
    }
    let (group, on) = builder.target();
    builder.note(Case::PrimaryIsBack);
    builder.propose(Command::OutageOver { group, on });
}

/// Adopts the master from which a demoted primary replicates. Returns whether there is one.
pub(crate) fn adopts_source_of_primary(builder: &mut PlanBuilder<'_>) -> bool {
    let Some(master) = adoption::followed_by_primary(builder) else {
        return false;
    };
    builder.note(Case::PrimaryDemoted);
    builder.note(Case::FollowsMaster);
    adopt_source(builder, master);
    true
}

/// A report comes first: after the switch, nothing shows that the member was the primary when it restarted.
fn adopt_source(builder: &mut PlanBuilder<'_>, master: Address) {
    match loss_reports::primary_restarted_as_replica(builder, master) {
        Some(report) => builder.propose(report),
        None => builder.adopt(master),
    }
}
