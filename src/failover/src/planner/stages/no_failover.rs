//! Planning while no failover is open: opens one if needed, otherwise records member changes and
//! repairs replication.

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{
    AbortedFailover, Address, DurabilityCheck, DurationMs, FailoverAbortReason, FailoverKind, Instant, Role, RunId,
    UnmanagedReason,
};
use cfgserver_state::Command;

use crate::planner::candidates::selection::{Selection, SelectionPurpose, select};
use crate::planner::data::age;
use crate::planner::durability::{fencing, recovery, restored, start_fence, upkeep, witnesses};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::returning_link::awaits_primary_until;
use crate::planner::safety::{brake, ended_primary, returned_primary};
use crate::planner::{
    Action, Order, adopt, after_restore, bridges, first_primary, keepers, leader_handover, maintenance, proven,
    record_members, reinstate, repair, same_process,
};

/// How long the selection waits for fresh INFO of the replicas.
pub(crate) const FRESH_INFO_MS: DurationMs = 200;
/// INFO from this long before the outage still counts as fresh.
const FRESH_ENOUGH_MS: DurationMs = 100;
/// Maximum age of the INFO in which a primary reports `role:slave`; after a stall of the leader it
/// is read again.
const DEMOTED_FRESH_MS: DurationMs = 2_000;
/// How long a primary must report `role:slave` before that counts as an outage.
pub(crate) const DEMOTED_MS: DurationMs = 1_000;
/// How long the Down votes of a minority wait for the other votes. Nodes report ten times a second, and repeat a lost
/// report after half a second.
const MINORITY_SETTLE_MS: DurationMs = 1_000;
/// How long a new leader collects votes before it ends an outage.
const VOTES_SETTLE_MS: DurationMs = 1_000;

pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
    release_writes(builder);
    fencing::watch_links(builder);
    proven::plan(builder);
    same_process::plan(builder);
    first_primary::plan(builder);
    if builder.has_proposal() || recovery::plan(builder) {
        return;
    }
    match builder.group.config.unmanaged_reason(builder.input.times.wall) {
        Some(UnmanagedReason::Observed) => return observe(builder),
        Some(UnmanagedReason::FailoverOff(_)) => return maintenance::plan(builder),
        None => {}
    }
    if defects::is_on(Mutation::CarelessRepair) {
        repair::plan(builder);
    }
    if returned_primary::plan(builder) {
        return;
    }
    if builder.input.any_node_sees_down() {
        prepare(builder);
    }
    if builder.input.outage_agreed() {
        match others_may_disagree(builder) {
            Some(settled) => builder.wake_by(settled),
            None => outage(builder),
        }
        return;
    }
    match demoted(builder) {
        DemotionStatus::No => {}
        DemotionStatus::Wait => return,
        DemotionStatus::Yes => {
            if let Some(command) = adopt::followed_by_primary(builder) {
                builder.propose(command);
            } else {
                outage(builder);
            }
            return;
        }
    }
    if ended_primary::plan(builder) {
        return;
    }
    end_outage(builder);
    if !builder.has_proposal() {
        record_members::plan(builder);
    }
    bridges::plan(builder);
    keepers::plan(builder);
    start_fence::save_next(builder);
    repair::plan(builder);
    upkeep::plan(builder);
}

/// Mode `observe`: sends no orders, publishes outages, and adopts external switches.
fn observe(builder: &mut PlanBuilder<'_>) {
    if let Some(command) = adopt::made_by_others(builder) {
        builder.propose(command);
        return;
    }
    if builder.input.outage_agreed() {
        announce_outage(builder, &Selection::default());
    } else {
        end_outage(builder);
    }
    if !builder.has_proposal() {
        record_members::plan(builder);
    }
}

/// Opens connections and reads INFO while the first votes arrive, so that the failover does not wait for them.
fn prepare(builder: &mut PlanBuilder<'_>) {
    builder.open_links_early();
    if let Some(alarm_at) = builder.state.alarm_at {
        // The alarm can be hours old if one node was partitioned from the primary, so the outage's start counts too.
        let fresh_since = builder.state.agreed_at.map_or(Instant(0), fresh_since);
        builder.refresh_info_since(fresh_since.max(alarm_at));
    }
}

/// Returns until when a minority of Down votes must wait for a majority that may see the primary
/// Up. This applies when vote collection for this primary began recently (a new leader or process),
/// or when the votes of an Up majority have just expired.
pub(crate) fn others_may_disagree(builder: &PlanBuilder<'_>) -> Option<Instant> {
    let tally = builder.input.tally;
    if tally.down.saturating_mul(2) > tally.electorate || tally.down + tally.not_down() >= tally.electorate {
        return None;
    }
    let (_, collected_at) = builder.state.collected.as_ref()?;
    let since = builder
        .state
        .undisputed_at
        .map_or(*collected_at, |at| at.max(*collected_at));
    let settled = since.plus(MINORITY_SETTLE_MS);
    (builder.now < settled).then_some(settled)
}

/// Handles a primary that is down: opens a failover, or commits the outage with the reason why each
/// replica is ineligible.
pub(crate) fn outage(builder: &mut PlanBuilder<'_>) {
    if restored::is_unproven(builder) && !builder.input.is_taken_over() {
        record_members::plan(builder);
        if !builder.has_proposal() {
            announce_outage(builder, &Selection::default());
        }
        return;
    }
    // Reinstating keeps the address, so it needs neither the brake on flapping nor a replica selection.
    if let Some((candidate, run_id)) = reinstate::primary_stuck_in_failover(builder) {
        return open(builder, FailoverKind::Automatic, candidate, run_id);
    }
    // After a restore, first look for a master that took writes since the backup: no candidate has them.
    if let Some(command) = builder.group.unproven.then(|| after_restore::plan(builder)).flatten() {
        return builder.propose(command);
    }
    if let Some(held_ms) = held_ms(builder).filter(|_| !builder.input.is_taken_over()) {
        if let Some((candidate, run_id)) = reinstate::stepped_down_primary(builder) {
            return open(builder, FailoverKind::Automatic, candidate, run_id);
        }
        find_present_primary(builder);
        if !builder.has_proposal() {
            announce_outage(builder, &Selection::default());
        }
        builder.wake_by(builder.now.plus(held_ms));
        return;
    }
    // The Down votes may predate a manual switch, so adopt that switch instead of failing over.
    if let Some(command) = adopt::followed_by_primary(builder) {
        return builder.propose(command);
    }
    // A demoted primary has no `agreed_at`, and needs no wait: the replicas' INFO was read when its role changed.
    let agreed_at = builder.state.agreed_at;
    if agreed_at.is_some_and(|at| waits_for_info(builder, fresh_since(at), at.plus(FRESH_INFO_MS))) {
        return;
    }
    record_members::plan_new_copies(builder);
    if builder.has_proposal() {
        return;
    }
    let selection = select(builder.input, builder.state, SelectionPurpose::Outage, builder.now);
    // An operator can end the wait by promoting a replica. Adopt it even if there is a candidate: replicas that were
    // pointed at it are in sync again, and would be selected instead.
    let has_waited = |abort: &AbortedFailover| {
        builder
            .group
            .outage
            .as_ref()
            .is_some_and(|outage| abort.at >= outage.since)
    };
    if (selection.chosen.is_none() || builder.group.abort.as_ref().is_some_and(has_waited))
        && let Some(command) = adopt::promoted_by_hand(builder)
    {
        return builder.propose(command);
    }
    let awaits =
        |(candidate, _): &(Address, RunId)| awaits_primary_until(builder.input, builder.state, *candidate, builder.now);
    if let Some(until) = selection.chosen.as_ref().and_then(awaits) {
        return builder.wake_by(until);
    }
    let chosen = selection.chosen.clone().or_else(|| reinstate::demoted_primary(builder));
    if let Some((candidate, run_id)) = chosen {
        return match record_members::accept_as_candidate(builder, candidate).filter(|_| selection.chosen.is_some()) {
            Some(command) => builder.propose(command),
            None => open(builder, FailoverKind::Automatic, candidate, run_id),
        };
    }
    if let Some(command) = after_restore::plan(builder) {
        return builder.propose(command);
    }
    record_members::plan(builder);
    if builder.has_proposal() {
        return;
    }
    if same_process::primary_elsewhere(builder) {
        return;
    }
    wait_for_candidate(builder, &selection);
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

/// Looks for the current primary while the brake blocks promotions. The recorded primary may be a
/// replica of a master that clients should get now, and whose new run id may have to be recorded
/// first.
fn find_present_primary(builder: &mut PlanBuilder<'_>) {
    let primary = builder.group.primary;
    let info = builder.info(primary).filter(|_| builder.is_connected(primary));
    if info.is_none_or(|(info, _)| info.role != Role::Replica) {
        return;
    }
    match after_restore::plan(builder) {
        Some(command) => builder.propose(command),
        None => record_members::plan(builder),
    }
}

/// Opens a failover to this process.
pub(crate) fn open(builder: &mut PlanBuilder<'_>, kind: FailoverKind, candidate: Address, run_id: RunId) {
    let check = witnesses::check_for(builder, SelectionPurpose::Outage);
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
        gap_ms: age::accepted_gap_ms(builder, candidate),
        group,
        on,
        kind,
        votes: builder.input.tally.failing(),
        silent_ms: builder.input.silent_ms(builder.now),
        candidate,
        run_id,
    });
}

/// Returns how much longer the *brake on flapping* blocks an automatic failover.
fn held_ms(builder: &PlanBuilder<'_>) -> Option<DurationMs> {
    if builder.input.primary_is_gone() {
        return None;
    }
    let known_at = if defects::is_on(Mutation::BrakeOfLeader) {
        builder.state.took_over_at
    } else {
        builder.state.switch_known.map_or(builder.now, |(_, at)| at)
    };
    brake::braked_for_ms(builder.group, builder.input.times.log, builder.now.since(known_at))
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
/// recorded.
pub(crate) fn announce_outage(builder: &mut PlanBuilder<'_>, selection: &Selection) {
    let replicas = selection.reasons();
    let known = builder
        .group
        .abort
        .as_ref()
        .filter(|abort| abort.fault == FailoverAbortReason::NoGoodReplica)
        .map(|abort| &abort.replicas);
    let recorded = builder.group.outage.is_some() && (replicas.is_empty() || known == Some(&replicas));
    if recorded {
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
pub(crate) fn demoted(builder: &mut PlanBuilder<'_>) -> DemotionStatus {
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
    builder.propose(Command::OutageOver { group, on });
}

/// Releases writes that were paused for a failover that ended without a switch.
fn release_writes(builder: &mut PlanBuilder<'_>) {
    let Some(paused) = &builder.state.paused else { return };
    let member = builder.group.members.contains_key(&paused.address);
    if member && !builder.order_in_flight(paused.address) {
        builder.order(paused.address, &paused.run_id, Order::Unpause);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {

    use cfgserver_model::testing::group;

    use super::*;
    use crate::detection::Tally;
    use crate::planner::testing::scene;
    use crate::planner::{PlannerInput, PlannerState};

    /// Until when a single Down vote of three nodes waits, if `up` others saw the primary Up, and only one from
    /// `EXPIRED_AT` on.
    fn waits_until(up: u32, now: Instant) -> Option<Instant> {
        let group = group();
        let mut memory = PlannerState::new(Instant(0));
        let mut waits = None;
        for (up, at) in [(up, Instant(0)), (1, EXPIRED_AT), (1, now)] {
            let tally = Tally {
                down: 1,
                up,
                electorate: 3,
                ..Tally::default()
            };
            let input = PlannerInput {
                group: &group,
                tally: &tally,
                ..scene()
            };
            memory.observe(&input, at);
            waits = others_may_disagree(&PlanBuilder::new(&input, &memory, at));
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
