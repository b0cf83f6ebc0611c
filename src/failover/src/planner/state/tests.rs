use cfgserver_model::testing::{ADDRESSES, healthy_info, up_sighting};
use cfgserver_model::{Lineage, Role};

use super::*;
use crate::planner::testing::scene;

/// The first order was lost on its way and the second was not sent for want of the lease: the first one may still
/// take effect, so the failover must not be cancelled.
#[test]
fn an_order_that_was_not_sent_does_not_hide_an_earlier_one_that_was() {
    let now = Instant(1);
    let mut memory = PlannerState::new(now);
    memory.attempt = Some(FailoverAttempt {
        epoch: 1,
        promoting: true,
        entered_at: now,
        mine: true,
        promote_sent: false,
        sent_before: false,
    });
    let run_id = RunId::new("b");
    let sent = |memory: &PlannerState| memory.attempt.unwrap().promote_sent;
    let give = |memory: &mut PlannerState, fault| {
        memory.ordered(ADDRESSES[1], &run_id, &Order::Promote, now);
        memory.on_order_reply(ADDRESSES[1], Err(fault), now);
    };
    give(&mut memory, OrderFailure::LeaseLost);
    assert!(!sent(&memory), "nothing was ever sent");
    give(&mut memory, OrderFailure::Unknown);
    give(&mut memory, OrderFailure::LeaseLost);
    assert!(sent(&memory));
}

/// The deadline of a coordinated failover counts from the pause.
#[test]
fn a_late_answer_to_an_unpause_does_not_hide_the_pause_of_another_primary() {
    let mut memory = PlannerState::new(Instant(1));
    let run_id = RunId::new("a");
    memory.ordered(ADDRESSES[1], &run_id, &Order::Unpause, Instant(1));
    memory.ordered(ADDRESSES[0], &run_id, &Order::Pause { ms: 3_000 }, Instant(2));
    memory.on_order_reply(ADDRESSES[1], Err(OrderFailure::Unknown), Instant(3));
    assert_eq!(memory.paused.unwrap().since, Some(Instant(2)));
}

/// The loss of the data was recorded as normal, because the probe had not connected to the new process yet.
#[test]
fn a_primary_that_lost_its_data_is_noticed_on_its_order_connection() {
    let seen = BTreeMap::from([(ADDRESSES[0], up_sighting(healthy_info("a", Role::Primary), Instant(1)))]);
    let input = PlannerInput { sightings: &seen, ..scene() };
    let mut emptied = healthy_info("restarted", Role::Primary);
    emptied.keys = 0;
    emptied.lineage = Some(Lineage { replid: "fresh".into(), replid2: None });
    let mut memory = PlannerState::new(Instant(0));
    memory.observe(&input, Instant(1));
    assert_eq!(memory.emptied_at(), None);
    memory.link_opened(ADDRESSES[0], Ok(emptied), Instant(2));
    memory.observe(&input, Instant(2));
    assert_eq!(memory.emptied_at(), Some(Instant(2)));
}

/// Two KeyDB servers may follow each other: INFO on an order connection must not make the recorded primary an
/// outage.
#[test]
fn an_active_replica_that_is_the_recorded_primary_was_not_demoted() {
    let demoted = |takes_writes| {
        let mut memory = PlannerState::new(Instant(0));
        let read = InstanceInfo { is_active_replica: takes_writes, ..healthy_info("a", Role::Replica) };
        memory.link_opened(ADDRESSES[0], Ok(read), Instant(1));
        memory.observe(&scene(), Instant(1));
        memory.demoted.is_some()
    };
    assert!(!demoted(true));
    assert!(demoted(false));
}
