//! The end of a drain in a group with `confirming-replicas`.

use cfgserver_model::{Durability, MinimumProblem, Setting};

use super::*;

/// Returns a drain whose primary has just moved back, so that no protection is in force.
fn after_failback(confirming_replicas: u32) -> Drained {
    let mut drained = Drained::new();
    drained.apply(Command::Raise { level: LEVEL });
    drained
        .apply(Command::Set { name: group().name, settings: vec![Setting::ConfirmingReplicas(confirming_replicas)] });
    drained.begin();
    drained.moves(THERE, "b");
    drained.sees(THERE, "b", HERE, "a");
    let (host, on) = (HERE.ip, None);
    drained.apply(Command::Planned { change: PlannedWorkChange::EndDrain { host, on } });
    drained.moves(HERE, "a");
    drained.sees(HERE, "a", THERE, "b");
    drained
}

fn record(drained: &mut Drained, change: impl FnOnce(&mut Durability)) {
    let known = drained.group();
    let mut record = Box::new(known.active_durability().unwrap().clone());
    change(&mut record);
    let (group, on) = (known.id, known.version);
    drained.apply(Command::Durability { group, on, record });
}

fn ends(drained: &mut Drained) -> bool {
    for step in drained.look() {
        if let PlannedStep::Commit(command) = step {
            drained.apply(command);
        }
    }
    drained.host().is_none()
}

#[test]
fn a_drain_ends_once_every_replica_in_sync_counts_again() {
    for confirming_replicas in [1, 2] {
        let mut drained = after_failback(confirming_replicas);
        assert!(!ends(&mut drained));
        assert_eq!(drained.watch.rows[0].waits, ["g: confirming-replicas is not in force again yet"]);
        record(&mut drained, |record| (record.minimum, record.required) = (1, 1));
        assert!(!ends(&mut drained), "the replica's process is not on record");
        record(&mut drained, |record| _ = record.confirmers.insert(THERE, Some(RunId::new("b"))));
        assert!(ends(&mut drained));
    }
}

#[test]
fn a_drain_does_not_wait_for_a_protection_that_cannot_rise() {
    let mut drained = after_failback(1);
    drained.seen.remove(&THERE);
    assert!(ends(&mut drained), "the only replica is away");

    let mut drained = after_failback(1);
    record(&mut drained, |record| record.problem = Some(MinimumProblem::Denied));
    assert!(ends(&mut drained), "the primary denies CONFIG");

    let mut drained = after_failback(2);
    record(&mut drained, |record| (record.minimum, record.unidentified) = (2, 1));
    assert!(ends(&mut drained), "the second replica is a sync tool");
}
