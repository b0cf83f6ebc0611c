//! Primaries that are to be somewhere else.

use cfgserver_model::DesiredPrimary;

use super::*;

impl Drained {
    fn wishes(&mut self, to: Address) {
        let wish = DesiredPrimary { to, until: Timestamp(self.now + 3_600_000), reason: "after the outage".into() };
        let groups = BTreeMap::from([(self.group().id, Some(wish))]);
        self.apply(Command::Planned { change: PlannedWorkChange::Wish { groups } });
    }

    fn waits(&mut self) -> Vec<String> {
        assert_eq!(self.look(), []);
        self.watch.balance.as_ref().unwrap().waits.clone()
    }
}

#[test]
fn a_wish_moves_the_primary_once() {
    let mut fleet = Drained::new();
    fleet.wishes(THERE);
    fleet.moves(THERE, "b");
    assert_eq!(fleet.group().wish, None);
    fleet.sees(THERE, "b", HERE, "a");
    assert_eq!(fleet.look(), [], "a failover that brought it back would stay");
    assert_eq!(fleet.watch.next_poll_at(&fleet.state), None);
}

#[test]
fn a_wish_waits_for_its_replica_and_for_proxies_and_ends_with_its_time() {
    let mut fleet = Drained::new();
    fleet.wishes(THERE);
    fleet.silent.insert("10.1.9.4:22121".to_owned(), ProxySilence::Unreported(180_000));
    assert!(fleet.waits()[0].contains("its agent is not reporting"));
    fleet.silent.clear();
    let good = fleet.seen.remove(&THERE).unwrap();
    fleet.now += 1_000;
    let steps = fleet.look();
    assert!(matches!(steps.as_slice(), [PlannedStep::Refresh(_)]), "{steps:?}");
    fleet.seen.insert(THERE, good);
    fleet.now += 3_600_000;
    fleet.commits();
    assert_eq!(fleet.group().wish, None);
}

#[test]
fn a_drained_host_counts_more_than_a_wish() {
    let mut fleet = Drained::new();
    fleet.wishes(THERE);
    fleet.begin();
    fleet.moves(THERE, "b");
    assert_eq!(fleet.group().wish, None, "both wanted it");
    fleet.wishes(HERE);
    fleet.sees(THERE, "b", HERE, "a");
    let steps = fleet.look();
    assert!(!steps.iter().any(|step| matches!(step, PlannedStep::Move { .. })), "{steps:?}");
}
