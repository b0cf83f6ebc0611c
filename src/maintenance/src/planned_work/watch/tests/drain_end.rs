//! What ends a drain, and what has become of its primaries then.

use cfgserver_state::{BASE_LEVEL, UNTIL_UNDRAIN_LEVEL};

use super::*;
use crate::planned_work::FailbackRow;

fn drain_command(drained: &Drained, until_undrain: bool) -> Command {
    let (_, new) = drained.check(HERE.ip);
    Command::Planned { change: PlannedWorkChange::Drain(Box::new(NewDrain { until_undrain, ..new })) }
}

/// A host that is drained until `undrain`, and whose instance has restarted as `c` and is in sync.
fn restarted() -> Drained {
    let mut drained = Drained::new();
    drained.apply(Command::Raise { level: LEVEL });
    drained.apply(drain_command(&drained, true));
    drained.moves(THERE, "b");
    drained.sees(THERE, "b", HERE, "a");
    drained.commits();
    restart(&mut drained, "c");
    drained
}

fn restart(drained: &mut Drained, run_id: &str) {
    let known = drained.group();
    let members = BTreeMap::from([(HERE, member(run_id))]);
    drained.apply(Command::Learn { group: known.id, on: known.version, members });
    drained.sees(THERE, "b", HERE, run_id);
}

fn undrain(drained: &mut Drained) {
    drained.apply(Command::Planned { change: PlannedWorkChange::EndDrain { host: HERE.ip, on: None } });
}

fn failbacks(drained: &Drained) -> Vec<FailbackRow> {
    drained.watch.status(&drained.state).updated(&drained.state, Timestamp(drained.now)).failbacks
}

#[test]
fn a_drain_until_undrain_outlasts_restarts_its_leader_and_its_deadline() {
    let mut drained = restarted();
    assert_eq!(drained.look(), []);
    let line = drained.watch.rows[0].line(Timestamp(drained.now));
    assert!(line.ends_with(&format!("the drain ends only with: cfgserver undrain {}", HERE.ip)), "{line}");

    drained.watch = PlannedWorkReconciler::new(Instant(drained.now));
    drained.now += 2 * 3_600_000;
    restart(&mut drained, "d");
    assert_eq!(drained.look(), []);
    assert_eq!(failbacks(&drained), []);

    undrain(&mut drained);
    drained.moves(HERE, "d");
    drained.sees(HERE, "d", THERE, "b");
    drained.commits();
    assert_eq!(drained.host(), None);
    let all_back = FailbackRow { host: HERE.ip.to_string(), primaries: 1, returned: 1, stay_away: Vec::new() };
    assert_eq!(failbacks(&drained), [all_back]);
}

#[test]
fn a_second_drain_without_the_option_does_not_end_the_first() {
    let mut drained = restarted();
    drained.apply(drain_command(&drained, false));
    drained.commits();
    restart(&mut drained, "d");
    assert_eq!(drained.look(), []);

    undrain(&mut drained);
    drained.apply(drain_command(&drained, false));
    assert!(!drained.host().unwrap().until_undrain, "a drain after undrain is a new one");
}

#[test]
fn only_a_drain_until_undrain_ends_the_rollback_period() {
    let drained = Drained::new();
    assert_eq!(drain_command(&drained, false).level(), BASE_LEVEL);
    assert_eq!(drain_command(&drained, true).level(), UNTIL_UNDRAIN_LEVEL);
}

#[test]
fn a_primary_that_stays_away_from_an_upgraded_host_is_reported_with_its_reason() {
    let mut drained = restarted();
    let upgraded = drained.seen.get_mut(&HERE).unwrap().last_info.as_mut().unwrap();
    Arc::make_mut(upgraded).release = ServerRelease::redis("7.2.4");
    undrain(&mut drained);
    drained.commits();
    drained.commits();
    assert_eq!(drained.host(), None);
    let stay_away = vec!["g: it runs a newer version than the instances that would replicate from it".to_owned()];
    assert_eq!(failbacks(&drained), [FailbackRow { host: HERE.ip.to_string(), primaries: 1, returned: 0, stay_away }]);
}

#[test]
fn a_leader_without_a_majority_refuses_the_dry_run() {
    struct Isolated<'a>(&'a Drained);

    impl FleetObservations for Isolated<'_> {
        fn sightings(&self, _: GroupId) -> BTreeMap<Address, Sighting> {
            self.0.seen.clone()
        }

        fn has_majority(&self) -> bool {
            false
        }
    }

    let drained = Drained::new();
    let dry_run = DrainRequest { check: true, ..request(HERE.ip) };
    let times = ClockReading::both(Timestamp(drained.now));
    let now = Instant(drained.now);
    let (plan, _) = check_drain(&drained.state, &dry_run, &Isolated(&drained), &BTreeMap::new(), times, now);
    assert!(plan.refusal_line().contains("cannot be drained: the nodes have no leader"), "{plan:?}");
}
