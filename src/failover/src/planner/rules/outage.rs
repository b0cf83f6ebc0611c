//! Decides what happens when the primary is down, has ended or has become a replica. The first case that fits applies: those of
//! [`before_selection`], and then those of [`with_selection`].

use cfgserver_model::{Address, DurationMs, Group, Instant, RunId};

use crate::planner::case::{Case, Decision};
use crate::planner::facts::group::Facts;
use crate::planner::facts::member::Link;
use crate::planner::facts::succession::needs_unanimity;
use crate::planner::rules::reinstate::Reinstatement;
use crate::planner::rules::restore::Correction;
use crate::planner::rules::returning_link::awaits_primary_until;
use crate::planner::rules::selection::Selection;
use crate::planner::rules::{adoption, brake, reinstate, restore};

/// How long the Down votes of a minority wait for the other votes. Nodes report ten times a second, and repeat a lost
/// report after half a second.
const MINORITY_SETTLE_MS: DurationMs = 1_000;

/// What to do about a lost primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Fail over to this replica.
    Promote(Address, RunId),
    /// Make this process of the recorded primary a master again.
    Reinstate(RunId),
    /// Adopt the master from which the recorded primary replicates.
    AdoptSource(Address),
    /// Correct the record: another member already is the primary, or has the group's data.
    Correct(Correction),
    /// Only an operator can name the primary.
    AwaitOperator,
    /// Promote no replica for this long.
    BackOff(DurationMs),
    /// The primary may become reachable by then.
    AwaitPrimary(Instant),
    /// No replica may be promoted yet.
    AwaitCandidate,
}

/// Returns the decision in the cases that need no replica selection.
pub(crate) fn before_selection(facts: &Facts<'_>) -> Option<Decision<Remedy>> {
    let is_taken_over = facts.input.is_taken_over();
    if needs_unanimity(facts.group) && !is_taken_over {
        return Some(Case::RestoreUndecided.so(Remedy::AwaitOperator));
    }
    // Reinstating keeps the address, so the brake on flapping does not apply.
    if let Reinstatement::Now(run_id) = reinstate::stuck_in_failover(facts) {
        return Some(Case::StuckInFailover.so(Remedy::Reinstate(run_id)));
    }
    // After a restore, first look for a master that took writes since the backup: no candidate has them.
    if let Some(Decision { case, outcome }) = restore::with_demoted_primary(facts) {
        return Some(case.so(Remedy::Correct(outcome)));
    }
    if let Some(held_ms) = held_ms(facts).filter(|_| !is_taken_over) {
        return Some(under_backoff(facts, held_ms));
    }
    // The Down votes may predate a manual switch, so adopt that switch instead of failing over.
    let master = adoption::followed_by_primary(facts)?;
    Some(Case::FollowsMaster.so(Remedy::AdoptSource(master)))
}

fn under_backoff(facts: &Facts<'_>, held_ms: DurationMs) -> Decision<Remedy> {
    if let Reinstatement::Now(run_id) = reinstate::stepped_down(facts) {
        return Case::DemotedWithData.so(Remedy::Reinstate(run_id));
    }
    match adoption::copied_by_primary(facts) {
        Some(master) => Case::FollowsMaster.so(Remedy::AdoptSource(master)),
        None => Case::Backoff.so(Remedy::BackOff(held_ms)),
    }
}

/// Returns the decision once the replicas have been read and selected.
pub(crate) fn with_selection(facts: &Facts<'_>, selection: &Selection) -> Decision<Remedy> {
    // An operator can end the wait by promoting a replica. Adopt it even if there is a candidate: replicas that were
    // pointed at it are in sync again, and would be selected instead.
    if (selection.chosen.is_none() || has_waited(facts.group))
        && let Some(master) = adoption::promoted_by_hand(facts)
    {
        return Case::PromotedByHand.so(Remedy::Correct(Correction::Adopt(master)));
    }
    if let Some((candidate, run_id)) = &selection.chosen {
        let awaited_until = awaits_primary_until(facts.input, facts.state, *candidate, facts.now);
        return match awaited_until.or_else(|| awaits_votes_until(facts)) {
            Some(until) => Case::PrimaryMayReappear.so(Remedy::AwaitPrimary(until)),
            None => selection.case().so(Remedy::Promote(*candidate, run_id.clone())),
        };
    }
    if let Reinstatement::Now(run_id) = reinstate::demoted(facts) {
        return Case::DemotedWithData.so(Remedy::Reinstate(run_id));
    }
    match adoption::copied_by_primary(facts) {
        Some(master) => Case::FollowsMaster.so(Remedy::AdoptSource(master)),
        None => selection.case().so(Remedy::AwaitCandidate),
    }
}

/// Returns until when the other nodes may not have noticed that the primary is back, after a failover has waited for it.
fn awaits_votes_until(facts: &Facts<'_>) -> Option<Instant> {
    let primary = facts.primary().filter(|primary| primary.link == Link::Master && facts.sees_up(primary.address))?;
    let until = facts.sighting(primary.address)?.continuity.ready_at.plus(MINORITY_SETTLE_MS);
    (has_waited(facts.group) && facts.now < until).then_some(until)
}

/// Whether an attempt to fail over has already ended without a switch in this outage.
fn has_waited(group: &Group) -> bool {
    let both = group.outage.as_ref().zip(group.abort.as_ref());
    both.is_some_and(|(outage, abort)| abort.at >= outage.since)
}

/// Returns how much longer the *brake on flapping* blocks an automatic failover.
fn held_ms(facts: &Facts<'_>) -> Option<DurationMs> {
    if facts.input.primary_is_gone() {
        return None;
    }
    let now = facts.input.times.log;
    brake::braked_until(facts.group, now).map(|until| until.0 - now.0)
}

/// Returns until when a minority of Down votes must wait for a majority that may see the primary
/// Up. This applies when vote collection for this primary began recently (a new leader or process),
/// or when the votes of an Up majority have just expired.
pub(crate) fn others_may_disagree(facts: &Facts<'_>) -> Option<Instant> {
    let tally = facts.input.tally;
    if tally.down.saturating_mul(2) > tally.electorate || tally.down + tally.not_down() >= tally.electorate {
        return None;
    }
    let (_, collected_at) = facts.state.collected.as_ref()?;
    let since = facts.state.undisputed_at.map_or(*collected_at, |at| at.max(*collected_at));
    let settled = since.plus(MINORITY_SETTLE_MS);
    (facts.now < settled).then_some(settled)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::group;

    use super::*;
    use crate::detection::Tally;
    use crate::planner::input::PlannerInput;
    use crate::planner::state::PlannerState;
    use crate::planner::testing::scene;

    /// Until when a single Down vote of three nodes waits, if `up` others saw the primary Up, and only one from
    /// `EXPIRED_AT` on.
    fn waits_until(up: u32, now: Instant) -> Option<Instant> {
        let group = group();
        let mut memory = PlannerState::new(Instant(0));
        let mut waits = None;
        for (up, at) in [(up, Instant(0)), (1, EXPIRED_AT), (1, now)] {
            let tally = Tally { down: 1, up, electorate: 3, ..Tally::default() };
            let input = PlannerInput { group: &group, tally: &tally, ..scene() };
            memory.observe(&input, at);
            waits = others_may_disagree(&Facts::new(&input, &memory, at));
        }
        waits
    }

    const EXPIRED_AT: Instant = Instant(100_000);

    /// Three lost reports in a row must not let one vote open a failover of a primary that both other nodes see Up.
    #[test]
    fn a_minority_waits_when_the_votes_of_a_majority_that_saw_the_primary_up_expire() {
        let settled = EXPIRED_AT.plus(MINORITY_SETTLE_MS);
        assert_eq!(waits_until(2, EXPIRED_AT), Some(settled));
        assert_eq!(waits_until(2, settled), None, "the wait is over");
        assert_eq!(waits_until(1, EXPIRED_AT), None, "no majority saw the primary up");
    }
}
