//! Fails over from a primary that has less data than a replica, as [`restarted_primary`] decides. The replicas would resync from it within
//! seconds, so neither down-after nor the *brake on flapping* delays this.

use cfgserver_model::{DurationMs, FailoverKind, Instant};

use crate::planner::case::{Case, Decision};
use crate::planner::durations::SHORT_GAP_MS;
use crate::planner::facts::names::may_have_moved;
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::restarted_primary::{Fate, Pending};
use crate::planner::rules::selection::choose;
use crate::planner::rules::{adoption, restarted_primary};
use crate::planner::state::watches::SuspectPrimary;
use crate::planner::steps::plan_builder::PlanBuilder;
use crate::planner::steps::{fail_over, record_members};

/// How long to wait for fresh INFO of the replicas.
const FRESH_WITHIN_MS: DurationMs = 500;

/// Opens a failover to the replica with the most data, if the primary came back with less. Returns
/// whether other planning has to wait for that decision.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) -> bool {
    let facts = builder.facts;
    let Some(suspect) = &facts.state.suspect_primary else {
        return false;
    };
    if awaits_info(builder, suspect.at) || adopts_promoted(builder, suspect) {
        return true;
    }
    let selection = choose(facts, SelectionPurpose::Returned { since: suspect.at });
    let Some((candidate, run_id)) = selection.chosen else {
        if suspect.is_restarted {
            note_why_it_stays(builder);
        }
        fail_over::wake_for_failed_candidates(builder);
        return false;
    };
    if let Some(replica) = facts.member(candidate) {
        builder.note(restarted_primary::compare(facts, replica).case);
    }
    match record_members::record_resync(builder, candidate) {
        Some(command) => builder.propose(command),
        None => fail_over::open(builder, FailoverKind::Emptied, candidate, run_id),
    }
    true
}

/// Reads all members. Returns whether the comparison has to wait for that.
fn awaits_info(builder: &mut PlanBuilder<'_>, since: Instant) -> bool {
    builder.open_links_early();
    builder.refresh_info_since(since);
    let deadline = since.plus(FRESH_WITHIN_MS);
    if fail_over::waits_for_info(builder, since, deadline) {
        return true;
    }
    // A new leader's INFO of the primary may predate its election, and show outdated key counts.
    let is_outdated = builder.primary().is_some_and(|primary| primary.read_at < builder.state.took_over_at);
    // The process may belong to another pod, while the real primary has moved to a new address.
    (is_outdated || may_have_moved(builder, builder.group.primary)) && !builder.is_due(deadline)
}

/// Adopts a replica that an operator has promoted meanwhile. Returns whether other planning has to wait.
fn adopts_promoted(builder: &mut PlanBuilder<'_>, suspect: &SuspectPrimary) -> bool {
    let Some(master) = restarted_primary::promoted_meanwhile(builder) else {
        return false;
    };
    if adoption::may_adopt(builder, master) {
        builder.note(Case::PromotedByHand);
        builder.adopt(master);
        return true;
    }
    // The votes that show which nodes reach it may be on their way.
    let until = suspect.replaceable_until.max(builder.state.took_over_at.plus(SHORT_GAP_MS));
    !builder.is_due(until)
}

fn note_why_it_stays(builder: &mut PlanBuilder<'_>) {
    let facts = builder.facts;
    if restarted_primary::pending(facts) != Pending::No {
        return builder.note(Case::ReplicaMayReturn);
    }
    builder.note(Case::RestartedPrimaryStays);
    for replica in facts.replicas() {
        let Decision { case, outcome } = restarted_primary::compare(facts, replica);
        builder.note(match outcome {
            Fate::Stays => case,
            Fate::Replaced => Case::NoEligibleReplica,
        });
    }
}
