use cfgserver_model::testing::healthy_info;
use cfgserver_model::{FailoverKind, Verdict};
use cfgserver_state::Command;

use super::*;
use crate::planner::state::PlannerState;
use crate::planner::steps::promote::tests::{CANDIDATE, NOW, PRIMARY, Scene};
use crate::planner::testing::scene;

const SOON: Instant = Instant(NOW.0 + 10);
const STEP_DOWN: Order = Order::StepDown { to: CANDIDATE };
const PAUSE: Order = Order::Pause { ms: PAUSE_MS };
const YIELD: Order = Order::Yield { to: CANDIDATE, host: None, ms: PAUSE_MS };

/// A coordinated failover that was just opened; the writes of the primary are paused at offset 200.
fn case() -> Scene {
    let mut case = Scene::new();
    case.group.failover.as_mut().unwrap().kind = FailoverKind::Coordinated;
    case
}

/// Sets the last INFO on the connection of the old primary.
fn primary_reports(case: &mut Scene, at: Instant, change: impl FnOnce(&mut InstanceInfo)) {
    let mut reported = healthy_info("a", Role::Primary);
    change(&mut reported);
    case.link(PRIMARY, Arc::new(reported), at);
}

fn stepped_down(written: u64) -> impl FnOnce(&mut InstanceInfo) {
    move |reported| {
        reported.role = Role::Replica;
        (reported.primary_host, reported.primary_port) = (InstanceInfo::NO_PRIMARY.to_owned(), 0);
        reported.primary_offset = written;
    }
}

fn last_order(case: &mut Scene, order: Order, answer: Result<Option<Arc<InstanceInfo>>, OrderFailure>) {
    let ended =
        SentOrder { run_id: cfgserver_model::RunId::new("a"), order, at: NOW, epoch: Some(1), answer: Some(answer) };
    case.memory.orders.insert(PRIMARY, ended);
}

/// Why the failover is given up, if it is.
fn given_up(case: &Scene, now: Instant) -> Option<FailoverAbortReason> {
    case.plan_at(now).into_iter().find_map(|action| match action {
        Action::Propose(Command::UndoFailover { fault, .. }) => Some(fault),
        Action::Propose(other) => panic!("{other:?}"),
        _ => None,
    })
}

fn primary_fault(why: &str) -> Option<FailoverAbortReason> {
    Some(FailoverAbortReason::Primary(why.into()))
}

#[test]
fn the_primary_is_paused_first_and_steps_down_when_its_candidate_has_all_writes() {
    let mut case = self::case();
    case.memory.orders.clear();
    case.memory.paused = None;
    case.candidate_has(200, NOW);
    assert_eq!(case.orders_at(SOON), [PAUSE]);
    let mut case = self::case();
    case.candidate_has(199, NOW);
    assert_eq!(case.orders_at(SOON), []);
    case.candidate_has(200, NOW);
    assert_eq!(case.orders_at(SOON), [STEP_DOWN], "the old primary steps down before the promotion");
}

#[test]
fn writes_are_not_paused_for_an_unreachable_candidate() {
    let mut case = self::case();
    case.memory.orders.clear();
    case.memory.paused = None;
    case.memory.links.remove(&CANDIDATE);
    assert_eq!(case.orders_at(SOON), []);
}

#[test]
fn the_candidate_is_promoted_when_the_primary_has_stepped_down_with_the_same_offset() {
    let mut case = self::case();
    case.candidate_has(200, NOW);
    last_order(&mut case, STEP_DOWN, Ok(None));
    primary_reports(&mut case, NOW, stepped_down(201));
    assert_eq!(case.orders_at(SOON), [], "it wrote one more byte after the pause");
    let deadline = NOW.plus(STEP_DOWN_MS);
    primary_reports(&mut case, deadline, stepped_down(201));
    case.candidate_has(200, deadline);
    assert_eq!(given_up(&case, deadline), primary_fault("did not step down in time"));
    primary_reports(&mut case, NOW, stepped_down(200));
    case.candidate_has(200, NOW);
    assert_eq!(case.orders_at(SOON), [Order::Promote]);
}

/// The old primary may have been made a master again since.
#[test]
fn the_promotion_needs_fresh_info_of_the_old_primary() {
    let mut case = self::case();
    primary_reports(&mut case, NOW, stepped_down(200));
    let later = NOW.plus(FRESH_MS + 1);
    case.candidate_has(200, later);
    assert_eq!(case.plan_at(later), [Action::ReadInfo(PRIMARY)]);
}

/// A new leader knows from the log that writes may be paused, and reads the offset of the primary.
#[test]
fn a_new_leader_continues_from_the_state_of_the_primary() {
    let mut case = self::case();
    case.candidate_has(200, NOW);
    case.memory.orders.clear();
    let attempt = case.memory.attempt.as_mut().unwrap();
    attempt.mine = false;
    case.memory.paused.as_mut().unwrap().offset = None;
    primary_reports(&mut case, NOW, |_| {});
    assert_eq!(case.orders_at(SOON), [PAUSE]);
    primary_reports(&mut case, NOW, stepped_down(200));
    assert_eq!(case.orders_at(SOON), [Order::Promote]);
    let before = Instant(NOW.0 - 1);
    primary_reports(&mut case, before, stepped_down(200));
    assert_eq!(case.orders_at(SOON), [], "INFO from before the new leader");
}

#[test]
fn a_new_leader_assumes_a_pause_in_a_coordinated_failover() {
    let case = case();
    for (kind, paused) in [(FailoverKind::Coordinated, true), (FailoverKind::Operator, false)] {
        let mut group = case.group.clone();
        group.failover.as_mut().unwrap().kind = kind;
        let input = crate::planner::PlannerInput { group: &group, ..scene() };
        let mut memory = PlannerState::new(NOW);
        memory.observe(&input, NOW);
        assert_eq!(memory.paused.is_some_and(|paused| paused.address == PRIMARY), paused);
    }
}

#[test]
fn a_primary_that_refuses_gets_its_own_failover_command_and_then_the_failover_is_given_up() {
    let refused = || Err(OrderFailure::Refused("NOPERM".into()));
    for order in [PAUSE, STEP_DOWN] {
        let mut case = self::case();
        case.candidate_has(200, NOW);
        last_order(&mut case, order, refused());
        assert_eq!(case.orders_at(SOON), [YIELD]);
        primary_reports(&mut case, NOW, |reported| reported.failing_over = None);
        assert!(given_up(&case, SOON).is_some(), "it has no FAILOVER");
        primary_reports(&mut case, NOW, |_| {});
        last_order(&mut case, YIELD, refused());
        assert_eq!(given_up(&case, SOON), primary_fault("NOPERM"));
    }
}

#[test]
fn no_order_is_sent_while_the_primarys_own_failover_runs() {
    let mut case = self::case();
    case.candidate_has(200, NOW);
    last_order(&mut case, YIELD, Ok(None));
    for role in [Role::Primary, Role::Replica] {
        primary_reports(&mut case, NOW, |reported| {
            stepped_down(200)(reported);
            reported.role = role;
            reported.failing_over = Some(true);
        });
        assert_eq!(case.orders_at(SOON), []);
    }
    primary_reports(&mut case, NOW, stepped_down(200));
    case.link(CANDIDATE, Arc::new(healthy_info("b", Role::Primary)), NOW);
    assert_eq!(case.orders_at(SOON), [Order::Promote], "closes client connections and writes the configuration file");
    primary_reports(&mut case, NOW, |_| {});
    case.candidate_has(200, NOW);
    assert_eq!(given_up(&case, SOON), primary_fault("gave up its own FAILOVER"));
}

/// The candidate was promoted by hand: it does not get writes that the primary acknowledges afterwards.
#[test]
fn a_candidate_that_is_a_master_beside_the_primary_is_not_promoted() {
    let mut case = self::case();
    case.link(CANDIDATE, Arc::new(healthy_info("b", Role::Primary)), NOW);
    assert_eq!(given_up(&case, SOON), primary_fault("is still a master, and the candidate was promoted by hand"));
    let refused = OrderLinkState::Failed { at: NOW, fault: crate::planner::OrderLinkError::Refused };
    case.memory.links.insert(PRIMARY, refused);
    assert_eq!(given_up(&case, SOON), primary_fault("connection refused"));
    case.memory.attempt.as_mut().unwrap().mine = false;
    assert_eq!(case.orders_at(SOON), [Order::Promote], "a former leader may have promoted the candidate");
    case.candidate_has(200, NOW);
    assert_eq!(given_up(&case, SOON), primary_fault("connection refused"));
}

/// The candidate was made a master by hand, and the old primary hung.
#[test]
fn a_candidate_that_was_promoted_by_hand_does_not_prove_that_the_primary_stepped_down() {
    let mut case = self::case();
    case.memory.orders.clear();
    case.link(CANDIDATE, Arc::new(healthy_info("b", Role::Primary)), NOW);
    case.memory.links.remove(&PRIMARY);
    case.primary_is_down(3);
    assert_eq!(case.orders_at(SOON), []);
    for (answer, may_be_ours) in
        [(OrderFailure::LeaseLost, false), (OrderFailure::Refused("no".into()), false), (OrderFailure::Unknown, true)]
    {
        last_order(&mut case, YIELD, Err(answer.clone()));
        assert_eq!(case.orders_at(SOON) == [Order::Promote], may_be_ours, "{answer:?}");
    }
    case.memory.orders.clear();
    case.memory.attempt.as_mut().unwrap().mine = false;
    assert_eq!(case.orders_at(SOON), [Order::Promote], "a former leader may have promoted the candidate");
}

#[test]
fn the_failover_is_given_up_when_the_candidate_is_lost() {
    let mut case = self::case();
    case.sees(CANDIDATE, Verdict::Down { since: NOW }, healthy_info("b", Role::Replica));
    let fault = given_up(&case, SOON);
    assert_eq!(fault, Some(FailoverAbortReason::Candidate("down".into())));
}

#[test]
fn the_failover_is_given_up_at_its_time_limit_unless_the_promotion_was_sent() {
    let mut case = self::case();
    let deadline = NOW.plus(STEP_DOWN_MS);
    case.candidate_has(199, deadline);
    assert_eq!(given_up(&case, Instant(deadline.0 - 1)), None);
    assert_eq!(given_up(&case, deadline), primary_fault("did not step down in time"));
    const { assert!(PAUSE_MS > STEP_DOWN_MS, "the pause outlasts the waiting") };
    case.memory.attempt.as_mut().unwrap().promote_sent = true;
    assert_eq!(given_up(&case, deadline), None);
}

#[test]
fn a_candidate_that_hangs_is_named_when_the_failover_is_given_up() {
    let mut case = self::case();
    case.memory.links.insert(CANDIDATE, OrderLinkState::Opening);
    let fault = given_up(&case, NOW.plus(STEP_DOWN_MS));
    let why = format!("its candidate {CANDIDATE} does not answer");
    assert_eq!(fault, primary_fault(&why));
}

/// The end of the failover was proposed in time, but committed later.
#[test]
fn writes_are_not_paused_after_the_time_limit_to_step_down() {
    let mut case = self::case();
    let fault = Err(OrderFailure::Unknown);
    last_order(&mut case, STEP_DOWN, fault);
    let late = NOW.plus(STEP_DOWN_MS);
    primary_reports(&mut case, late, |_| {});
    case.candidate_has(150, late);
    assert_eq!(case.orders_at(Instant(late.0 - 1)), [PAUSE]);
    assert_eq!(case.orders_at(late), []);
    assert_eq!(given_up(&case, late), primary_fault("did not step down in time"));
    // The old primary had stepped down, and was made a master again while the order to promote was sent.
    last_order(&mut case, STEP_DOWN, Ok(None));
    case.memory.attempt.as_mut().unwrap().promote_sent = true;
    assert_eq!(given_up(&case, late), primary_fault("is a master again"));
}

/// The same before the pause: the primary has offset `written`, its candidate `has`.
fn not_paused(written: u64, has: u64) -> Scene {
    let mut case = self::case();
    case.memory.orders.clear();
    case.memory.paused = None;
    primary_reports(&mut case, NOW, |reported| reported.primary_offset = written);
    case.candidate_has(has, NOW);
    case
}

#[test]
fn writes_go_on_while_the_candidate_is_far_behind() {
    let case = not_paused(BEHIND_BYTES_MAX + 201, 200);
    assert_eq!(case.orders_at(SOON), []);
    let later = NOW.plus(POLL_MS);
    let reads = [Action::ReadInfo(PRIMARY), Action::ReadInfo(CANDIDATE)];
    assert_eq!(case.plan_at(later), reads, "both offsets are read again");
    assert_eq!(not_paused(BEHIND_BYTES_MAX + 200, 200).orders_at(SOON), [PAUSE]);
    let limit = NOW.plus(CATCH_UP_MS);
    let mut case = not_paused(BEHIND_BYTES_MAX + 201, 200);
    case.candidate_has(200, limit);
    assert_eq!(given_up(&case, Instant(limit.0 - 1)), None);
    assert_eq!(case.orders_at(limit), [PAUSE], "without writes it may catch up");
}

#[test]
fn the_time_limit_to_step_down_begins_with_the_pause() {
    let mut case = self::case();
    let paused_at = NOW.plus(CATCH_UP_MS);
    case.memory.paused.as_mut().unwrap().since = Some(paused_at);
    let deadline = paused_at.plus(STEP_DOWN_MS);
    case.candidate_has(199, deadline);
    assert_eq!(given_up(&case, Instant(deadline.0 - 1)), None);
    assert_eq!(given_up(&case, deadline), primary_fault("did not step down in time"));
}

/// Repeating an order without a reply does not restart its time limit.
#[test]
fn the_pause_began_with_its_first_order() {
    let case = not_paused(200, 200);
    let mut memory = case.memory.clone();
    let pause = Action::Order { address: PRIMARY, run_id: RunId::new("a"), order: PAUSE };
    let input = crate::planner::PlannerInput { group: &case.group, ..scene() };
    for at in [SOON, SOON.plus(100)] {
        memory.on_action_started(&input, &pause, at);
        assert_eq!(memory.paused.as_ref().unwrap().since, Some(SOON));
    }
}

/// Writes that were acknowledged after the pause had run out exist only on the old primary: it must not copy the
/// candidate.
#[test]
fn a_primary_that_wrote_more_than_its_candidate_can_get_gets_its_role_back_at_once() {
    let mut case = self::case();
    last_order(&mut case, STEP_DOWN, Ok(None));
    primary_reports(&mut case, NOW, stepped_down(201));
    case.candidate_has(200, SOON);
    assert_eq!(given_up(&case, SOON), None, "the last byte may still arrive");
    let mut cut = healthy_info("b", Role::Replica);
    (cut.replica_offset, cut.primary_link_up) = (200, false);
    case.link(CANDIDATE, Arc::new(cut.clone()), NOW);
    assert_eq!(given_up(&case, SOON), None, "INFO from before the old primary stepped down");
    case.link(CANDIDATE, Arc::new(cut.clone()), SOON);
    assert_eq!(given_up(&case, SOON), primary_fault("wrote more than its candidate has"));
    cut.replica_offset = 201;
    case.link(CANDIDATE, Arc::new(cut), SOON);
    assert_eq!(case.orders_at(SOON), [Order::Promote]);
}

#[test]
fn the_own_failover_of_the_primary_names_the_candidate_as_announced() {
    let mut case = self::case();
    let name = HostName::new("redis-b").unwrap();
    case.group.hosts.insert(CANDIDATE, name.clone());
    case.candidate_has(200, NOW);
    last_order(&mut case, PAUSE, Err(OrderFailure::Refused("NOPERM".into())));
    let line = NamedReplica { host: name.clone(), port: CANDIDATE.port, offset: 200 };
    primary_reports(&mut case, NOW, |reported| reported.named_replicas = vec![line]);
    let by_name = Order::Yield { to: CANDIDATE, host: Some(name), ms: PAUSE_MS };
    assert_eq!(case.orders_at(SOON), [by_name]);
    // The old primary then reports the candidate by that name.
    primary_reports(&mut case, NOW, |reported| {
        stepped_down(200)(reported);
        reported.primary = None;
        (reported.primary_host, reported.primary_port) = ("redis-b".to_owned(), CANDIDATE.port);
    });
    assert_eq!(case.orders_at(SOON), [Order::Promote]);
}
