//! Failovers in the replicated state: one candidate for each epoch, and what is known of those that were given up.

use std::collections::BTreeMap;

use cfgserver_model::{EventKind, FailoverAbortReason, FailoverKind, FailoverStage, Group, Member, ReconfStep, RunId};
use cfgserver_state::{AppliedFile, Command, FleetChange, LEVEL, Rejection};

use super::{TestedState, at, kinds, member, proof};

#[test]
fn a_failover_goes_through_its_stages_and_tells_them_in_order() {
    let mut world = TestedState::with_group();
    let opened = world.done(world.open(2));
    assert_eq!(
        kinds(&opened),
        [
            "Outage",
            "NewEpoch",
            "TryFailover",
            "ElectedLeader",
            "SelectReplica",
            "SelectedReplica",
            "SendPromote",
            "WaitPromotion"
        ]
    );
    assert_eq!(world.group("g").primary, at(1), "the address does not change before the promotion is complete");
    let switched = world.done(world.complete(2));
    assert_eq!(kinds(&switched), ["Promoted", "ReconfReplicas", "Switch", "Replica", "Replica"]);
    let group = world.group("g");
    assert_eq!((group.primary, group.config_epoch, group.outage.clone()), (at(2), 1, None));
    assert!(group.members.contains_key(&at(1)), "the old primary stays a member");

    let steps = BTreeMap::from([(at(3), ReconfStep::Done)]);
    let Group { id, version: on, epoch, .. } = group;
    let events = world.done(Command::Reconfigured { group: id, on, epoch, steps });
    assert_eq!(kinds(&events), ["ReconfSent", "ReconfInProgress", "ReconfDone"]);
    let on = world.group("g").version;
    let events = world.done(Command::EndFailover { group: id, on, epoch, timed_out: true });
    assert_eq!(kinds(&events), ["FailoverEndForTimeout", "FailoverEnd"]);
    assert_eq!(world.group("g").failover, None);
}

#[test]
fn one_candidate_per_epoch_for_ever() {
    let mut world = TestedState::with_group();
    world.done(world.open(2));
    assert_eq!(world.refused(world.open(3)), Rejection::InProgress);
    let group = world.group("g").id;
    world.done(world.abort(FailoverAbortReason::from("refused")));
    world.done(world.open(3));
    let failover = world.group("g").failover.unwrap();
    assert_eq!((failover.epoch, failover.candidate), (2, at(3)), "an abort burns its epoch");
    let (late, on) = (proof(2), world.group("g").version);
    let stale = Command::CompletePromotion { group, on, epoch: 1, proof: late.clone() };
    assert_eq!(world.refused(stale), Rejection::NoSuchFailover);
    let wrong = Command::CompletePromotion { group, on, epoch: 2, proof: late };
    assert_eq!(world.refused(wrong), Rejection::NoSuchFailover);
}

/// An instance that people promote in another region keeps its writes. A late order of a failover that was given up must not be taken for
/// such a promotion.
#[test]
fn orders_of_a_failover_that_was_given_up_are_known_over_the_next_switch() {
    let mut world = TestedState::with_group();
    world.done(Command::Raise { level: LEVEL });
    let file = AppliedFile {
        zones: BTreeMap::from([("a".to_owned(), vec!["0.0.0.0/0".to_owned()])]),
        regions: BTreeMap::from([("bj".to_owned(), vec!["a".to_owned()])]),
        ..AppliedFile::default()
    };
    let change = FleetChange { file: Some(file), ..FleetChange::default() };
    world.done(Command::ApplyFleet { change: change.into() });
    let mut open = world.open(2);
    if let Command::OpenFailover { kind, .. } = &mut open {
        *kind = FailoverKind::Coordinated;
    }
    world.done(open);
    let fault = FailoverAbortReason::from("down");
    let Group { id: group, version: on, epoch, .. } = world.group("g");
    world.done(Command::UndoFailover { group, on, epoch, fault: fault.clone() });
    world.done(world.abort(fault));
    let given_up = |world: &TestedState| world.group("g").given_up.into_keys().collect::<Vec<_>>();
    assert_eq!(given_up(&world), [at(1), at(2)]);
    world.done(world.open(2));
    world.done(world.complete(2));
    assert_eq!(given_up(&world), [at(1)], "the other one is the primary");
}

#[test]
fn only_a_synced_unquarantined_known_process_is_a_candidate() {
    let mut world = TestedState::with_group();
    let spoil = |world: &mut TestedState, change: fn(&mut Member)| {
        let Group { id: group, version: on, .. } = world.group("g");
        let mut info = member(2);
        change(&mut info);
        world.done(Command::Learn { group, on, members: [(at(2), info)].into() });
    };
    for change in [
        |member: &mut Member| member.synced = false,
        |member: &mut Member| member.quarantine = Some("foreign lineage".into()),
        |member: &mut Member| member.run_id = Some(RunId::new("other")),
        |member: &mut Member| member.run_id = None,
    ] {
        spoil(&mut world, change);
        assert_eq!(world.refused(world.open(2)), Rejection::NotACandidate);
    }
    let mut itself = world.open(1);
    if let Command::OpenFailover { kind, .. } = &mut itself {
        *kind = FailoverKind::Operator;
    }
    let refused = world.refused(itself);
    assert_eq!(refused, Rejection::NotACandidate, "there is nothing to switch to");
    assert_eq!(world.refused(world.open(9)), Rejection::NotACandidate, "a stranger");
    spoil(&mut world, |_| {});
    world.done(world.open(2));
}

#[test]
fn a_demoted_primary_is_reinstated_without_a_switch_for_clients() {
    let mut world = TestedState::with_group();
    world.done(world.open(1));
    let events = world.done(world.complete(1));
    let told: Vec<_> = events.iter().map(|event| &event.kind).collect();
    assert!(matches!(told[0], EventKind::Promoted(_)), "{told:?}");
    assert!(!told.iter().any(|kind| matches!(kind, EventKind::Switch { .. })));
    let group = world.group("g");
    assert_eq!((group.primary, group.epoch, group.config_epoch), (at(1), 1, 1));
    assert_eq!(group.switches.len(), 1, "the brake on flapping counts it");
    let Some(FailoverStage::Reconfigure { steps }) = group.failover.map(|failover| failover.stage) else {
        panic!("replicas are turned next");
    };
    assert_eq!(steps.into_keys().collect::<Vec<_>>(), [at(2), at(3)]);
}
