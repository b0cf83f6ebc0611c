use std::sync::Arc;

use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
use cfgserver_model::{Group, LinkState, RunId, ServerRelease, Sighting, Timestamp, Verdict};
use cfgserver_state::State;

use super::*;
use crate::planner;
use crate::planner::facts::group::Facts;
use crate::planner::fleet_lookup::FleetLookup;
use crate::planner::input::PlannerInput;
use crate::planner::state::{FailoverAttempt, OrderLinkState, PlannerState, SentOrder};
use crate::planner::testing::scene;

const NOW: Instant = Instant(1_000_000);
const ATTEMPT: FailoverAttempt =
    FailoverAttempt { epoch: 1, promoting: false, entered_at: NOW, mine: true, promote_sent: true, sent_before: true };

/// The replicas that get the order to follow, one at a time, `waited` after the order to the first of two ended like
/// this.
fn ordered_after(fault: OrderFailure, waited: DurationMs) -> Vec<Address> {
    ordered_beside(ReconfStep::Waiting, fault, waited)
}

/// The same while the second replica is at this step.
fn ordered_beside(second_is: ReconfStep, fault: OrderFailure, waited: DurationMs) -> Vec<Address> {
    let [primary, first, second] = ADDRESSES;
    let old_primary: Address = "10.0.0.9:6379".parse().unwrap();
    let mut group = group();
    group.config.parallel_syncs = 1;
    let mut memory = PlannerState::new(NOW);
    let mut sightings = BTreeMap::new();
    for (address, run_id) in [(primary, "a"), (first, "b"), (second, "c")] {
        let role = if address == primary { Role::Primary } else { Role::Replica };
        let mut info = healthy_info(run_id, role);
        info.primary = (address != primary).then_some(old_primary);
        let info = Arc::new(info);
        let sighting = Sighting {
            verdict: Verdict::Up,
            link: LinkState::Connected,
            last_info: Some(info.clone()),
            last_info_at: Some(NOW),
            ..Sighting::default()
        };
        let open = OrderLinkState::Open { info, facts_at: NOW, reading: false };
        group.members.insert(address, member(run_id));
        sightings.insert(address, sighting);
        memory.links.insert(address, open);
    }
    group.epoch = 1;
    group.failover = Some(Failover {
        by: None,
        epoch: 1,
        kind: FailoverKind::Automatic,
        candidate: primary,
        candidate_run_id: RunId::new("a"),
        old_primary,
        old_run_id: None,
        opened_at: Timestamp(0),
        twin: None,
        stage: FailoverStage::Reconfigure { steps: [(first, ReconfStep::Waiting), (second, second_is)].into() },
        check: Default::default(),
        gap_ms: None,
        cutoffs: Default::default(),
        why: None,
    });
    memory.attempt = Some(ATTEMPT);
    let order = SentOrder {
        run_id: cfgserver_model::RunId::new("a"),
        order: Order::ReplicaOf { host: None, primary, disconnect_clients: false },
        at: NOW,
        epoch: Some(1),
        answer: Some(Err(fault)),
    };
    memory.orders.insert(first, order);
    let input = PlannerInput { group: &group, sightings: &sightings, ..scene() };
    let actions = planner::plan(&input, &memory, NOW.plus(waited)).actions;
    let ordered = actions.into_iter().filter_map(|action| match action {
        Action::Order { address, .. } => Some(address),
        _ => None,
    });
    ordered.collect()
}

#[test]
fn a_replica_whose_reply_was_lost_keeps_its_slot() {
    assert_eq!(ordered_after(OrderFailure::Unknown, 10), []);
    assert_eq!(ordered_after(OrderFailure::Unknown, RETRY_MS), [ADDRESSES[1]]);
}

/// The first replica was out of reach for a while, and the second one got the slot.
#[test]
fn a_replica_whose_reply_was_lost_gets_no_order_while_another_has_its_slot() {
    assert_eq!(ordered_beside(ReconfStep::InProgress, OrderFailure::Unknown, RETRY_MS), []);
    assert_eq!(ordered_beside(ReconfStep::Done, OrderFailure::Unknown, RETRY_MS), [ADDRESSES[1]]);
}

#[test]
fn an_order_that_was_not_sent_keeps_no_slot() {
    assert_eq!(ordered_after(OrderFailure::Unreachable, 10), [ADDRESSES[2]]);
}

/// The next step of a replica, `waited` after the switch.
fn step_of(group: &Group, elsewhere: &dyn FleetLookup, replica: Seen<'_>, waited: DurationMs) -> ReconfStep {
    let primary = ADDRESSES[0];
    let with = |run_id, (role, version, follows): (Role, &str, Option<Address>)| {
        let mut info = healthy_info(run_id, role);
        info.release = ServerRelease::redis(version);
        (info.primary, info.primary_link_up) = (follows, replica.is_linked);
        Sighting {
            verdict: Verdict::Up,
            link: LinkState::Connected,
            last_info: Some(Arc::new(info)),
            last_info_at: Some(NOW),
            ..Sighting::default()
        }
    };
    let sightings = BTreeMap::from([
        (primary, with("a", (Role::Primary, "8.2.3", None))),
        (ADDRESSES[1], with("b", (Role::Replica, "8.2.3", Some(primary)))),
        (replica.address, with("c", (Role::Replica, replica.version, Some(replica.follows)))),
    ]);
    let mut memory = PlannerState::new(NOW);
    memory.attempt = Some(ATTEMPT);
    let order = SentOrder {
        run_id: cfgserver_model::RunId::new("a"),
        order: Order::ReplicaOf { host: None, primary, disconnect_clients: false },
        at: NOW,
        epoch: Some(1),
        answer: None,
    };
    memory.orders.extend(replica.is_ordered.then_some((replica.address, order)));
    let input = PlannerInput { group, sightings: &sightings, fleet: elsewhere, ..scene() };
    let facts = Facts::new(&input, &memory, NOW.plus(waited));
    let builder = PlanBuilder::new(&facts);
    next_step(&builder, replica.address, ReconfStep::InProgress)
}

struct Seen<'a> {
    address: Address,
    version: &'a str,
    follows: Address,
    is_linked: bool,
    /// The order to follow the new primary is under way.
    is_ordered: bool,
}

/// It copies again and again what it cannot load, and planned work would wait for the end of the failover.
#[test]
fn a_replica_that_needs_its_upgrade_does_not_keep_the_failover_open() {
    let [primary, replica, _] = ADDRESSES;
    let mut group = group();
    group.members.insert(replica, member("c"));
    let step = |version, waited| {
        let replica = Seen { address: replica, version, follows: primary, is_linked: false, is_ordered: false };
        step_of(&group, &State::default(), replica, waited)
    };
    assert_eq!(step("7.0.15", TOO_OLD_MS - 1), ReconfStep::InProgress, "what it lacks may be in the backlog");
    assert_eq!(step("7.0.15", TOO_OLD_MS), ReconfStep::GivenUp);
    assert_eq!(step("8.2.3", TOO_OLD_MS), ReconfStep::InProgress);
}

/// The primary in one region, the others in another.
struct Regions;

impl FleetLookup for Regions {
    fn region(&self, address: Address) -> &str {
        if address == ADDRESSES[0] { "east" } else { "west" }
    }
}

/// The next step of a replica that follows the bridge of its region.
fn step_behind_bridge(is_linked: bool, is_ordered: bool, waited: DurationMs) -> ReconfStep {
    let [_, bridge, replica] = ADDRESSES;
    let mut group = group();
    group.members.insert(bridge, member("b"));
    group.members.insert(replica, member("c"));
    group.bridges.insert(bridge);
    let replica = Seen { address: replica, version: "8.2.3", follows: bridge, is_linked, is_ordered };
    step_of(&group, &Regions, replica, waited)
}

/// Nothing is repaired before the failover ends.
#[test]
fn a_replica_that_cannot_load_the_copy_of_its_bridge_does_not_keep_the_failover_open() {
    let step = |waited| step_behind_bridge(false, false, waited);
    assert_eq!(step(SENT_MS_MAX - 1), ReconfStep::InProgress);
    assert_eq!(step(SENT_MS_MAX), ReconfStep::GivenUp);
}

/// Without its slot, a second replica would begin a full copy at the same time.
#[test]
fn a_replica_that_is_being_taken_away_from_its_bridge_keeps_its_slot() {
    let step = |is_ordered| step_behind_bridge(true, is_ordered, 10);
    assert_eq!(step(false), ReconfStep::Done);
    assert_eq!(step(true), ReconfStep::InProgress);
}

/// The new primary is back without its data, and a client has written to the old one after its restart.
#[test]
fn a_failover_does_not_stay_open_for_a_member_that_alone_has_keys() {
    let mut group = group();
    let [primary, former, _] = ADDRESSES;
    group.members.insert(former, member("b"));
    let step = |primary_keys, waited| {
        let seen = |run_id, keys| {
            let mut info = healthy_info(run_id, Role::Primary);
            info.keys = keys;
            info.lineage.as_mut().unwrap().replid = run_id.into();
            cfgserver_model::testing::up_sighting(info, NOW.plus(waited))
        };
        let sightings = BTreeMap::from([(primary, seen("a", primary_keys)), (former, seen("b", 1))]);
        let mut memory = PlannerState::new(NOW);
        memory.attempt = Some(ATTEMPT);
        let input = PlannerInput { group: &group, sightings: &sightings, ..scene() };
        let facts = Facts::new(&input, &memory, NOW.plus(waited));
        let builder = PlanBuilder::new(&facts);
        next_step(&builder, former, ReconfStep::Waiting)
    };
    assert_eq!(step(0, SENT_MS_MAX), ReconfStep::GivenUp);
    assert_eq!(step(0, SENT_MS_MAX - 1), ReconfStep::Waiting);
    assert_eq!(step(1, SENT_MS_MAX), ReconfStep::Waiting, "it gets the order");
}
