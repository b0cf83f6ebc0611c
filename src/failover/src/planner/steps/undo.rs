//! Stage Undo: rolls back an aborted coordinated failover. The failover ends only after the old
//! primary is a master and accepts writes again, so that a new leader continues the rollback if the
//! current one dies.

use cfgserver_model::{DurationMs, Failover, FailoverAbortReason, InstanceInfo, Role};
use cfgserver_state::Command;

use crate::planner::order::Order;
use crate::planner::state::OrderFailure;
use crate::planner::steps::plan_builder::{LastOrderStatus, OrderLinkStatus, PlanBuilder};
use crate::planner::steps::promote::fence::PAUSE_MS;

/// Timeout of this stage. Any write pause has expired by then, and an old primary that does not
/// reply is left to a repair or to the next failover.
const UNDO_MS: DurationMs = PAUSE_MS + 1_000;
/// Backoff before the order is repeated.
const RETRY_MS: DurationMs = 100;

pub(crate) fn plan(builder: &mut PlanBuilder<'_>, failover: &Failover, fault: &FailoverAbortReason) {
    match undo(builder, failover) {
        Undone::Yes => end(builder, failover, fault),
        Undone::NotYet => {
            let deadline = builder.attempt().entered_at.plus(UNDO_MS);
            if builder.now >= deadline {
                end(builder, failover, fault);
            } else {
                builder.wake_by(deadline);
            }
        }
    }
}

enum Undone {
    Yes,
    NotYet,
}

fn undo(builder: &mut PlanBuilder<'_>, failover: &Failover) -> Undone {
    let primary = failover.old_primary;
    let known = failover.old_run_id.clone();
    let Some(run_id) = known.filter(|_| builder.group.members.contains_key(&primary)) else {
        return Undone::Yes;
    };
    match builder.link(primary, &run_id) {
        OrderLinkStatus::Ready { .. } => {}
        // The old primary's process is gone, and its pause with it.
        OrderLinkStatus::Refused | OrderLinkStatus::OtherProcess => return Undone::Yes,
        // Do not make the next failover wait for an old primary that may be dead.
        OrderLinkStatus::NotYet if builder.input.outage_agreed() => return Undone::Yes,
        OrderLinkStatus::NotYet => return Undone::NotYet,
    }
    let is_take_back = |order: &Order| *order == Order::TakeBack;
    match builder.last_order(primary, builder.attempt().entered_at, is_take_back) {
        LastOrderStatus::InFlight => return Undone::NotYet,
        LastOrderStatus::Ended(memory) => match &memory.answer {
            Some(Ok(Some(info))) if accepts_writes(info) => return Undone::Yes,
            Some(Err(OrderFailure::OtherProcess | OrderFailure::Unreachable)) => return Undone::Yes,
            _ => {
                let retry_at = memory.at.plus(RETRY_MS);
                if builder.now < retry_at {
                    builder.wake_by(retry_at);
                    return Undone::NotYet;
                }
            }
        },
        LastOrderStatus::None => {}
    }
    if !builder.order_in_flight(primary) {
        builder.order(primary, &run_id, Order::TakeBack);
    }
    Undone::NotYet
}

fn accepts_writes(info: &InstanceInfo) -> bool {
    info.role == Role::Primary && info.failing_over != Some(true)
}

fn end(builder: &mut PlanBuilder<'_>, failover: &Failover, fault: &FailoverAbortReason) {
    let (group, on) = builder.target();
    builder.propose(Command::AbortFailover { group, on, epoch: failover.epoch, fault: fault.clone() });
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
    use cfgserver_model::{FailoverKind, FailoverStage, Group, Instant, RunId, Timestamp};

    use super::*;
    use crate::detection::Tally;
    use crate::planner;
    use crate::planner::input::PlannerInput;
    use crate::planner::order::Action;
    use crate::planner::state::{OrderLinkError, OrderLinkState, PlannerState, SentOrder};
    use crate::planner::testing::scene;

    const NOW: Instant = Instant(1_000_000);

    struct Scene {
        group: Group,
        tally: Tally,
        memory: PlannerState,
    }

    impl Scene {
        fn new() -> Self {
            let mut group = group();
            group.members.insert(ADDRESSES[1], member("b"));
            group.epoch = 1;
            group.failover = Some(Failover {
                by: None,
                epoch: 1,
                kind: FailoverKind::Coordinated,
                candidate: ADDRESSES[1],
                candidate_run_id: RunId::new("b"),
                old_primary: ADDRESSES[0],
                old_run_id: Some(RunId::new("a")),
                opened_at: Timestamp(0),
                twin: None,
                stage: FailoverStage::Undo { fault: FailoverAbortReason::Timeout },
                check: Default::default(),
                gap_ms: None,
                cutoffs: Default::default(),
                why: None,
            });
            Self { group, tally: Tally::default(), memory: PlannerState::new(NOW) }
        }

        fn plan_at(&mut self, now: Instant) -> Vec<Action> {
            let input = PlannerInput { group: &self.group, tally: &self.tally, ..scene() };
            self.memory.observe(&input, NOW);
            planner::plan(&input, &self.memory, now).actions
        }

        fn ends_at(&mut self, now: Instant) -> bool {
            let mut actions = self.plan_at(now).into_iter();
            actions.any(|action| {
                matches!(action, Action::Propose(Command::AbortFailover { fault: FailoverAbortReason::Timeout, .. }))
            })
        }

        fn open(&mut self, role: Role) {
            let open = OrderLinkState::Open { info: Arc::new(healthy_info("a", role)), facts_at: NOW, reading: false };
            self.memory.links.insert(ADDRESSES[0], open);
        }

        fn answered(&mut self, role: Role) {
            let answered = SentOrder {
                run_id: cfgserver_model::RunId::new("a"),
                order: Order::TakeBack,
                at: NOW,
                epoch: Some(1),
                answer: Some(Ok(Some(Arc::new(healthy_info("a", role))))),
            };
            self.memory.orders.insert(ADDRESSES[0], answered);
        }
    }

    #[test]
    fn the_failover_ends_when_the_old_primary_accepts_writes_again() {
        let mut case = Scene::new();
        assert_eq!(case.plan_at(NOW), [Action::OpenLink(ADDRESSES[0])]);
        case.open(Role::Replica);
        let ordered = |actions: &[Action]| matches!(actions, [Action::Order { address, order: Order::TakeBack, .. }] if *address == ADDRESSES[0]);
        assert!(ordered(&case.plan_at(NOW)));
        case.answered(Role::Replica);
        assert_eq!(case.plan_at(NOW), [], "the order is repeated after a pause");
        assert!(ordered(&case.plan_at(NOW.plus(RETRY_MS))), "the order is repeated");
        case.answered(Role::Primary);
        assert!(case.ends_at(NOW));
    }

    #[test]
    fn an_old_primary_without_a_reply_is_waited_for_until_its_pause_has_ended() {
        let mut case = Scene::new();
        case.memory.links.insert(ADDRESSES[0], OrderLinkState::Opening);
        assert!(!case.ends_at(NOW.plus(UNDO_MS - 1)));
        assert!(case.ends_at(NOW.plus(UNDO_MS)));
        case.tally.down = 1;
        assert!(case.ends_at(NOW), "the next failover must begin");
    }

    #[test]
    fn the_failover_ends_when_the_process_of_the_old_primary_is_gone() {
        let mut case = Scene::new();
        let refused = OrderLinkState::Failed { at: NOW, fault: OrderLinkError::Refused };
        case.memory.links.insert(ADDRESSES[0], refused);
        assert!(case.ends_at(NOW));
    }
}
