use std::collections::BTreeMap;

use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
use cfgserver_model::{FailoverStage, Group, LinkState, RunId, Sighting, Timestamp};

use super::*;
use crate::detection::Tally;
use crate::planner;
use crate::planner::input::PlannerInput;
use crate::planner::state::{OrderLinkError, OrderLinkState, PausedPrimary, PlannerState};
use crate::planner::steps::promote::fence::{EQUAL_OFFSETS_MS, EQUAL_OFFSETS_OUTAGE_MS, PAUSE_MS};
use crate::planner::testing::{OtherGroup, scene};

pub(crate) const NOW: Instant = Instant(1_000_000);
pub(crate) const PRIMARY: Address = ADDRESSES[0];
pub(crate) const CANDIDATE: Address = ADDRESSES[1];

/// An operator's failover that was just opened; the writes of the primary are paused at offset 200.
pub(crate) struct Scene {
    pub(crate) group: Group,
    sightings: BTreeMap<Address, Sighting>,
    tally: Tally,
    pub(crate) memory: PlannerState,
}

impl Scene {
    pub(crate) fn new() -> Self {
        let mut group = group();
        group.members.insert(CANDIDATE, member("b"));
        group.epoch = 1;
        group.failover = Some(Failover {
            by: None,
            epoch: 1,
            kind: FailoverKind::Operator,
            candidate: CANDIDATE,
            candidate_run_id: RunId::new("b"),
            old_primary: PRIMARY,
            old_run_id: Some(RunId::new("a")),
            opened_at: Timestamp(0),
            twin: None,
            stage: FailoverStage::Promote,
            check: Default::default(),
            gap_ms: None,
            cutoffs: BTreeMap::new(),
            why: None,
        });
        let mut memory = PlannerState::new(NOW);
        memory.attempt = Some(FailoverAttempt {
            epoch: 1,
            promoting: true,
            entered_at: NOW,
            mine: true,
            promote_sent: false,
            sent_before: false,
        });
        let mut case = Self { group, sightings: BTreeMap::new(), tally: Tally::default(), memory };
        case.memory.paused =
            Some(PausedPrimary { address: PRIMARY, run_id: RunId::new("a"), since: Some(NOW), offset: Some(200) });
        let primary = healthy_info("a", Role::Primary);
        case.answer(PRIMARY, "a", Order::Pause { ms: PAUSE_MS }, primary.clone());
        case.sees(PRIMARY, Verdict::Up, primary);
        case.sees(CANDIDATE, Verdict::Up, healthy_info("b", Role::Replica));
        case
    }

    pub(crate) fn sees(&mut self, address: Address, verdict: Verdict, info: InstanceInfo) {
        let sighting = Sighting {
            verdict,
            link: LinkState::Connected,
            last_info: Some(Arc::new(info)),
            last_info_at: Some(NOW),
            ..Sighting::default()
        };
        self.sightings.insert(address, sighting);
    }

    pub(crate) fn answer(&mut self, address: Address, run_id: &str, order: Order, info: InstanceInfo) {
        let info = Arc::new(info);
        let run_id = RunId::new(run_id);
        assert_eq!(info.run_id, run_id);
        let answered =
            SentOrder { run_id: run_id.clone(), order, at: NOW, epoch: Some(1), answer: Some(Ok(Some(info.clone()))) };
        self.memory.orders.insert(address, answered);
        self.link(address, info, NOW);
    }

    pub(crate) fn link(&mut self, address: Address, info: Arc<InstanceInfo>, facts_at: Instant) {
        let open = OrderLinkState::Open { info, facts_at, reading: false };
        self.memory.links.insert(address, open);
    }

    /// The candidate reported this offset at that time.
    pub(crate) fn candidate_has(&mut self, offset: u64, at: Instant) {
        let mut has = healthy_info("b", Role::Replica);
        has.replica_offset = offset;
        self.link(CANDIDATE, Arc::new(has), at);
    }

    pub(crate) fn plan(&self) -> Vec<Action> {
        self.plan_at(NOW.plus(10))
    }

    pub(crate) fn plan_at(&self, now: Instant) -> Vec<Action> {
        let input = PlannerInput {
            group: &self.group,
            sightings: &self.sightings,
            tally: &self.tally,
            fleet: &OtherGroup,
            ..scene()
        };
        planner::plan(&input, &self.memory, now).actions
    }

    fn promotes(&self) -> bool {
        self.promotes_at(NOW.plus(10))
    }

    fn promotes_at(&self, now: Instant) -> bool {
        self.orders_at(now).contains(&Order::Promote)
    }

    pub(crate) fn orders_at(&self, now: Instant) -> Vec<Order> {
        let orders = self.plan_at(now).into_iter().filter_map(|action| match action {
            Action::Order { order, .. } => Some(order),
            _ => None,
        });
        orders.collect()
    }

    /// This node sees the primary Down, and `votes` nodes do in all.
    pub(crate) fn primary_is_down(&mut self, votes: u32) {
        self.sees(PRIMARY, Verdict::Down { since: NOW }, healthy_info("a", Role::Primary));
        self.tally.electorate = 3;
        self.tally.down = votes;
    }

    /// Sets the reply to the order to pause writes.
    fn pause_is(&mut self, answer: Option<Result<Option<Arc<InstanceInfo>>, OrderFailure>>) {
        self.memory.paused.as_mut().unwrap().offset = None;
        self.memory.orders.get_mut(&PRIMARY).unwrap().answer = answer;
    }
}

#[test]
fn the_order_waits_until_the_candidate_has_all_writes() {
    let mut case = Scene::new();
    case.candidate_has(199, NOW);
    assert!(!case.promotes());
    case.candidate_has(200, NOW);
    assert!(case.promotes());
}

/// The leader may stall between commit 1 and the order.
#[test]
fn the_order_needs_fresh_info_of_the_candidate() {
    let mut case = Scene::new();
    case.candidate_has(200, NOW);
    assert!(case.promotes());
    let later = case.plan_at(NOW.plus(FRESH_MS + 1));
    assert_eq!(later, [Action::ReadInfo(CANDIDATE)]);
}

/// The candidate had been the primary before, with a higher offset.
#[test]
fn an_offset_from_before_the_failover_does_not_count() {
    let mut case = Scene::new();
    case.candidate_has(300, Instant(NOW.0 - 1));
    assert!(!case.promotes());
    assert!(case.plan().contains(&Action::ReadInfo(CANDIDATE)));
}

/// The primary may be restarting, and its replica only has to connect again.
#[test]
fn the_candidate_gets_time_for_the_last_writes_of_a_paused_primary_that_goes_down() {
    let mut case = Scene::new();
    case.sees(PRIMARY, Verdict::Down { since: NOW }, healthy_info("a", Role::Primary));
    case.candidate_has(199, NOW);
    assert!(!case.promotes());
    case.candidate_has(200, NOW);
    assert!(case.promotes());
    case.candidate_has(199, NOW);
    let refused = OrderLinkState::Failed { at: NOW, fault: OrderLinkError::Refused };
    case.memory.links.insert(PRIMARY, refused);
    assert!(case.promotes(), "the candidate can get no more data");
}

/// A single node may be mistaken, and an operator's failover has time.
#[test]
fn an_operators_failover_fences_a_primary_that_is_not_agreed_to_be_down() {
    let mut case = Scene::new();
    case.group.config.quorum = 2;
    case.memory.paused = None;
    case.memory.orders.clear();
    case.candidate_has(200, NOW);
    let pause = Order::Pause { ms: PAUSE_MS };
    let at_once = NOW.plus(10);
    case.primary_is_down(1);
    assert_eq!(case.orders_at(at_once), [pause]);
    assert!(case.promotes_at(NOW.plus(EQUAL_OFFSETS_MS)), "the time limit is over");
    case.memory.links.remove(&PRIMARY);
    assert_eq!(case.orders_at(at_once), []);
    assert!(case.plan().contains(&Action::OpenLink(PRIMARY)));
    case.primary_is_down(2);
    assert_eq!(case.orders_at(at_once), [Order::Promote], "the outage is agreed");
    case.primary_is_down(1);
    case.group.failover.as_mut().unwrap().kind = FailoverKind::Automatic;
    assert_eq!(case.orders_at(at_once), [Order::Promote], "an automatic failover begins with an agreed outage");
}

#[test]
fn a_primary_that_goes_down_while_the_pause_is_being_ordered_is_waited_for() {
    for kind in [FailoverKind::Operator, FailoverKind::Automatic] {
        let mut case = Scene::new();
        case.group.failover.as_mut().unwrap().kind = kind;
        case.primary_is_down(3);
        case.candidate_has(200, NOW);
        let limit_ms = match kind {
            FailoverKind::Operator => EQUAL_OFFSETS_MS,
            _ => EQUAL_OFFSETS_OUTAGE_MS,
        };
        for answer in [None, Some(Err(OrderFailure::Unknown))] {
            case.pause_is(answer);
            assert!(!case.promotes());
            assert!(!case.promotes_at(NOW.plus(limit_ms - 1)));
            assert!(case.promotes_at(NOW.plus(limit_ms)));
        }
        case.pause_is(Some(Err(OrderFailure::Unreachable)));
        assert!(case.promotes(), "the candidate can get no more data");
    }
}

#[test]
fn a_candidate_that_is_still_a_replica_after_its_promotion_is_given_up() {
    let mut case = Scene::new();
    case.answer(CANDIDATE, "b", Order::Promote, healthy_info("b", Role::Replica));
    let reason = FailoverAbortReason::Candidate("stayed a replica".into());
    let aborts =
        |action: &Action| matches!(action, Action::Propose(Command::AbortFailover { fault, .. }) if *fault == reason);
    assert!(case.plan().iter().any(aborts));
}

/// The candidate had completed the copy of an empty primary just before the promotion.
#[test]
fn a_candidate_that_lost_its_data_just_before_its_promotion_is_given_up() {
    let proposed = |keys: u64, replid: &str, origin: Option<&str>| {
        let mut case = Scene::new();
        let mut promoted = healthy_info("b", Role::Primary);
        promoted.keys = keys;
        let lineage = promoted.lineage.as_mut().unwrap();
        (lineage.replid, lineage.replid2) = (replid.into(), origin.map(Into::into));
        case.answer(CANDIDATE, "b", Order::Promote, promoted);
        let mut commands = case.plan().into_iter().filter_map(|action| match action {
            Action::Propose(command) => Some(command),
            _ => None,
        });
        commands.next().unwrap()
    };
    let given_up = |command: &Command, why: &str| match command {
        Command::AbortFailover { fault, .. } => *fault == FailoverAbortReason::Candidate(why.into()),
        _ => false,
    };
    assert!(given_up(&proposed(0, "of nothing", None), "lost its data"));
    assert!(
        given_up(&proposed(3, "new", Some("of nothing")), "lost its data"),
        "clients had written to the empty primary"
    );
    assert!(given_up(&proposed(1, "their-data", None), "copied other data"), "data of another group");
    let complete = |command: &Command| matches!(command, Command::CompletePromotion { .. });
    assert!(complete(&proposed(0, "data", None)), "its keys were deleted");
    assert!(complete(&proposed(1, "data", None)));
    assert!(complete(&proposed(0, "new", Some("data"))));
    assert!(complete(&proposed(1, "new", Some("data"))));
    assert!(complete(&proposed(1, "new", None)), "it shows no origin");
}

/// The candidate had been the primary a second ago, and the last INFO on its connection still shows that.
#[test]
fn a_candidate_that_was_the_primary_before_this_stage_does_not_count_as_promoted() {
    let promotes = |read_at: Instant| {
        let mut case = Scene::new();
        case.link(CANDIDATE, Arc::new(healthy_info("b", Role::Primary)), read_at);
        let is_promote = |action: &Action| matches!(action, Action::Order { order, .. } if *order == Order::Promote);
        case.plan().iter().any(is_promote)
    };
    assert!(!promotes(Instant(NOW.0 - 1)));
    assert!(promotes(NOW), "a former leader has promoted the candidate");
}

/// The probe may get INFO from before the promotion of the primary after it. The order connection has newer INFO.
#[test]
fn an_operators_failover_reads_the_role_of_the_primary_on_its_order_connection() {
    let mut case = Scene::new();
    case.memory.paused = None;
    case.memory.orders.clear();
    case.candidate_has(200, NOW);
    case.sees(PRIMARY, Verdict::Up, healthy_info("a", Role::Replica));
    let pause = Order::Pause { ms: PAUSE_MS };
    let at_once = NOW.plus(10);
    case.link(PRIMARY, Arc::new(healthy_info("a", Role::Primary)), Instant(NOW.0 - 1));
    assert_eq!(case.orders_at(at_once), std::slice::from_ref(&pause));
    case.link(PRIMARY, Arc::new(healthy_info("a", Role::Replica)), Instant(NOW.0 - 1));
    assert_eq!(case.orders_at(at_once), [], "it may have been promoted since");
    assert!(case.plan().contains(&Action::ReadInfo(PRIMARY)));
    case.link(PRIMARY, Arc::new(healthy_info("a", Role::Replica)), NOW);
    assert_eq!(case.orders_at(at_once), [Order::Promote], "a replica has no writes to pause");
}

/// The primary may have been down a second ago, and be up again.
#[test]
fn an_old_refused_connection_does_not_prevent_fencing() {
    let mut case = Scene::new();
    case.memory.paused = None;
    case.memory.orders.clear();
    case.candidate_has(200, NOW);
    let mut refused_at = |at: Instant| {
        let fault = OrderLinkError::Refused;
        case.memory.links.insert(PRIMARY, OrderLinkState::Failed { at, fault });
        case.plan()
    };
    let before = refused_at(Instant(NOW.0 - 700));
    assert_eq!(before, [Action::OpenLink(PRIMARY)], "the connection is tried again");
    let promote = Action::Order { address: CANDIDATE, run_id: RunId::new("b"), order: Order::Promote };
    assert!(refused_at(NOW).contains(&promote), "refused just now");
}

/// The candidate may still have to reply to the end of a pause from when it was the primary. That reply must not be
/// taken for the reply to the promotion.
#[test]
fn a_candidate_with_an_outstanding_order_is_not_promoted_yet() {
    let mut case = Scene::new();
    case.candidate_has(200, NOW);
    let unpause = SentOrder {
        run_id: RunId::new("a"),
        order: Order::Unpause,
        at: Instant(NOW.0 - 10),
        epoch: None,
        answer: None,
    };
    case.memory.orders.insert(CANDIDATE, unpause);
    assert_eq!(case.plan(), []);
    case.memory.on_order_reply(CANDIDATE, Ok(Some(healthy_info("b", Role::Replica))), NOW.plus(5));
    // The primary does not reply, and the time to wait for it is over.
    case.candidate_has(200, NOW.plus(1_100));
    assert!(case.promotes_at(NOW.plus(1_200)));
}

/// The candidate was repaired or was loading, and no INFO was read on its connection since: that would hold the order
/// back.
#[test]
fn outdated_info_on_the_connection_of_the_candidate_is_read_again() {
    let others: fn(&mut InstanceInfo) = |before| before.lineage.as_mut().unwrap().replid = "other".into();
    let loading: fn(&mut InstanceInfo) = |before| before.loading = true;
    for change in [others, loading] {
        let mut case = Scene::new();
        let mut before = healthy_info("b", Role::Replica);
        before.replica_offset = 200;
        change(&mut before);
        case.link(CANDIDATE, Arc::new(before), Instant(NOW.0 - 1));
        case.sees(CANDIDATE, Verdict::Up, healthy_info("b", Role::Replica));
        assert!(case.plan().contains(&Action::ReadInfo(CANDIDATE)));
        assert!(!case.promotes());
        case.candidate_has(200, NOW.plus(1_100));
        assert!(case.promotes_at(NOW.plus(1_200)));
    }
}

/// INFO on the connection still shows that the candidate is loading: that must not hold the order back for ever.
#[test]
fn info_of_the_candidate_is_read_again_after_its_order_was_held_back() {
    let mut case = Scene::new();
    case.candidate_has(200, NOW);
    let held_back = SentOrder {
        run_id: RunId::new("a"),
        order: Order::Promote,
        at: NOW.plus(5),
        epoch: Some(1),
        answer: Some(Err(OrderFailure::LeaseLost)),
    };
    case.memory.orders.insert(CANDIDATE, held_back);
    let retry = NOW.plus(5 + RETRY_MS);
    assert_eq!(case.plan_at(retry), [Action::ReadInfo(CANDIDATE)]);
    case.candidate_has(200, retry);
    assert!(case.promotes_at(retry.plus(1)));
}

/// The candidate of an emptied primary is loading the empty copy, and still shows its former lineage.
#[test]
fn a_candidate_that_is_loading_a_copy_is_given_up() {
    let mut case = Scene::new();
    let mut loads = healthy_info("b", Role::Replica);
    (loads.loading, loads.keys) = (true, 0);
    case.sees(CANDIDATE, Verdict::Up, loads.clone());
    case.link(CANDIDATE, Arc::new(loads), NOW);
    let lost = case.plan().into_iter().any(|action| {
        let fault = FailoverAbortReason::Candidate("loading its data".into());
        matches!(action, Action::Propose(Command::AbortFailover { fault: why, .. }) if why == fault)
    });
    assert!(lost, "{:?}", case.plan());
}
