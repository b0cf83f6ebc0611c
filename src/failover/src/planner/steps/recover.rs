//! Replaces the restarted primary of a group with `confirming-replicas`, as [`recovery`] decides.

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, Durability, DurabilityCheck, DurationMs, FailoverKind, Instant};

use crate::planner::case::{Case, Decision};
use crate::planner::facts::member::Link;
use crate::planner::facts::names::address_in_doubt;
use crate::planner::facts::restart::needs_recovery;
use crate::planner::rules::best_data::{best_data, is_promotable};
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::recovery::Recovery;
use crate::planner::rules::selection::{Selection, choose};
use crate::planner::rules::{confirmed_writes, recovery};
use crate::planner::steps::fail_over::FRESH_INFO_MS;
use crate::planner::steps::plan_builder::PlanBuilder;
use crate::planner::steps::{fail_over, fencing, record_members, start_fence};

/// How often the members are read while the group waits.
const READ_MS: DurationMs = 500;

/// Plans the next step for a group whose primary has restarted. Returns whether other planning has to wait.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) -> bool {
    let facts = builder.facts;
    let since = facts.state.durability.as_deref().and_then(|watch| watch.restarted_since);
    let Some((record, since)) = facts.group.active_durability().zip(since).filter(|_| needs_recovery(facts)) else {
        return false;
    };
    builder.open_links_early();
    builder.refresh_info_since(since.max(facts.now.minus(READ_MS - 1)));
    builder.wake_by(facts.now.plus(READ_MS));
    // An earlier INFO may be from before the primary's promotion, and of its process before that.
    let Some(primary) = facts.primary().filter(|primary| primary.read_at >= since && !address_in_doubt(facts, primary))
    else {
        return true;
    };
    if primary.link == Link::Master && !primary.info.loading && !recovery::may_stay(facts, primary) {
        fencing::is_disconnected(builder, primary.address);
    }
    if fail_over::waits_for_info(builder, since, since.plus(FRESH_INFO_MS)) {
        return true;
    }
    record_members::plan(builder);
    if builder.has_proposal() {
        return true;
    }
    let selection =
        if facts.input.is_failover_off() { Selection::default() } else { choose(facts, SelectionPurpose::Outage) };
    let Decision { case, outcome } = recovery::decide(facts, primary, &selection);
    let decision = match outcome {
        Recovery::Promote(candidate) => case.so(Some(candidate)),
        Recovery::Wait => case.so(None),
        Recovery::CompareMembers => compare_members(builder, record, since),
    };
    match builder.follow(decision) {
        Some(candidate) => open(builder, candidate),
        None => fail_over::wait_for_candidate(builder, &selection),
    }
    true
}

/// Disconnects all members. Returns the one to promote, once they have all shown their data.
fn compare_members(builder: &mut PlanBuilder<'_>, record: &Durability, since: Instant) -> Decision<Option<Address>> {
    let facts = builder.facts;
    let mut is_pending = false;
    for address in facts.unquarantined() {
        let is_known = address == facts.group.primary || facts.recorded_process(address).is_some();
        let is_ready = is_known && fencing::is_disconnected(builder, address);
        is_pending |= !is_ready && recovery::is_awaited(facts, record, address, since);
    }
    if is_pending {
        return Case::AwaitingMembers.so(None);
    }
    let best = best_data(facts, record).filter(|best| is_promotable(facts, *best));
    let Some(best) = best.and_then(|best| facts.answering(best)) else {
        return Case::NoEligibleReplica.so(None);
    };
    // The next best member may lack confirmed writes, so one whose promotion has failed is tried again.
    let has_failed = facts.excluded_candidate(best.address, &best.info.run_id).is_some();
    let is_ready = !has_failed && start_fence::save_while_disconnected(builder, best.address);
    Case::BestData.so(is_ready.then_some(best.address))
}

fn open(builder: &mut PlanBuilder<'_>, candidate: Address) {
    let Some((info, _)) = builder.info(candidate) else {
        return;
    };
    if builder.excluded_candidate(candidate, &info.run_id).is_some() {
        return;
    }
    if let Some(command) = record_members::accept_as_candidate(builder, candidate) {
        return builder.propose(command);
    }
    let is_proven = candidate != builder.group.primary && confirmed_writes::check(builder, candidate).is_ok();
    let check = if is_proven || defects::is_on(Mutation::RecoveryNotReported) && candidate == builder.group.primary {
        DurabilityCheck::All
    } else {
        DurabilityCheck::Recovery
    };
    // While automatic failover is off, it is the operator who has chosen the primary.
    let kind = if builder.input.is_failover_off() { FailoverKind::Operator } else { FailoverKind::Automatic };
    fail_over::open_with_check(builder, kind, (candidate, info.run_id.clone()), check);
}
