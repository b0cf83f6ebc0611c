//! Tests of the lines of `CFG EXPLAIN`.

use std::collections::BTreeSet;
use std::sync::Arc;

use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
use cfgserver_model::{AutoFailover, ClockReading, Group, LinkState, Outage, Sighting, Timestamp};

use super::*;
use crate::detection::Tally;
use crate::planner::testing::scene;

const NOW: Instant = Instant(1_000_000);
const WALL: Timestamp = Timestamp(1_700_000_000_000);

struct Scene {
    group: Group,
    sightings: BTreeMap<Address, Sighting>,
    tally: Tally,
}

impl Scene {
    /// A primary that two of three nodes see down, one good replica and one that is loading.
    fn down() -> Self {
        let [primary, first, second] = ADDRESSES;
        let mut group = group();
        group.config.quorum = 2;
        group.members.insert(first, member("b"));
        group.members.insert(second, member("c"));
        let seen = |run_id, role, verdict| Sighting {
            verdict,
            link: LinkState::Connected,
            ok_reply_at: NOW,
            last_info: Some(Arc::new(healthy_info(run_id, role))),
            last_info_at: Some(NOW),
            ..Sighting::default()
        };
        let mut loading = healthy_info("c", Role::Replica);
        loading.loading = true;
        let sightings = BTreeMap::from([
            (primary, seen("a", Role::Primary, Verdict::Down { since: NOW.minus(1_500) })),
            (first, seen("b", Role::Replica, Verdict::Up)),
            (second, Sighting { last_info: Some(Arc::new(loading)), ..seen("c", Role::Replica, Verdict::Up) }),
        ]);
        let tally = Tally {
            down: 2,
            up: 0,
            electorate: 3,
            reachable: BTreeMap::from([(1, BTreeSet::from([first, second])), (2, BTreeSet::new())]),
            ..Tally::default()
        };
        Self { group, sightings, tally }
    }

    fn lines(&self) -> Vec<String> {
        let input = PlannerInput {
            group: &self.group,
            sightings: &self.sightings,
            tally: &self.tally,
            times: ClockReading::both(WALL),
            ..scene()
        };
        let voices = BTreeMap::from([(1, Some(VoteVerdict::Down)), (2, Some(VoteVerdict::Down)), (3, None)]);
        explain(&input, &PlannerState::new(Instant(0)), Some(&voices), NOW)
    }

    fn line(&self, start: &str) -> String {
        let lines = self.lines();
        let found = lines.iter().find(|line| line.starts_with(start));
        found.cloned().unwrap_or_default()
    }
}

#[test]
fn all_causes_are_explained() {
    let mut case = Scene::down();
    case.group.outage = Some(Outage { since: Timestamp(WALL.0 - 12_000), votes: 2, silent_ms: None });
    case.group.config.automatic = AutoFailover::OffUntil(Timestamp(WALL.0 + 700_000));
    let expected = [
        "group g: primary 10.0.0.1:6379, epoch 0, config epoch 0, version 1",
        "state: the primary is down, agreed 12 s ago",
        "next attempt: not for another 11 min, then at once if the primary is down",
        "held back: automatic failover is off",
        "votes: 2 down, 0 up of 3 nodes; quorum 2",
        "node 1 (leads): down; reaches 10.0.0.2:6379, 10.0.0.3:6379",
        "node 2: down; reaches no replica",
        "node 3: no vote received",
        "node 1 sees 10.0.0.1:6379: down for 1500 ms, master, offset 100, 1 key 0 ms ago",
        "replica 10.0.0.2:6379: up, replica, offset 100, 1 key 0 ms ago; would be promoted",
        "replica 10.0.0.3:6379: up, replica, offset 100, 1 key 0 ms ago; cannot be promoted: loading its data",
    ];
    assert_eq!(case.lines(), expected);
}

#[test]
fn the_next_attempt_is_explained_for_each_cause() {
    let mut case = Scene::down();
    assert_eq!(case.line("next attempt"), "next attempt: at once");
    case.sightings.remove(&ADDRESSES[1]);
    assert_eq!(case.line("next attempt"), "next attempt: when a replica can be promoted");
    assert!(case.line("replica 10.0.0.2").ends_with("not seen yet; cannot be promoted: not seen yet"));
    case.group.config.automatic = AutoFailover::Off;
    assert_eq!(case.line("next attempt"), "next attempt: after cfgserver group resume g");
    case.group.config.automatic = AutoFailover::On;
    case.tally.down = 1;
    let waits = "next attempt: when the quorum of 2 nodes sees the primary down";
    assert_eq!(case.line("next attempt"), waits);
    assert_eq!(case.line("state"), "state: some nodes see the primary down, but fewer than the quorum");
    (case.tally.down, case.tally.up, case.group.config.quorum) = (1, 2, 1);
    assert_eq!(case.line("state"), "state: enough nodes see the primary down, but a majority sees it up: no failover");
    case.group.config.quorum = 4;
    assert!(case.line("votes").ends_with("more than there are nodes: no automatic failover until it is lower"));
}

#[test]
fn a_primary_that_replies_without_usable_info_is_not_called_healthy() {
    let mut case = Scene::down();
    case.tally.down = 0;
    let seen = Sighting {
        verdict: Verdict::Up,
        error: Some("INFO has no role of a data instance (master or slave)".into()),
        ..Sighting::default()
    };
    case.sightings.insert(ADDRESSES[0], seen.clone());
    assert!(
        case.line("state").ends_with("its INFO cannot be used: INFO has no role of a data instance (master or slave)")
    );
    let refused = Sighting { verdict: Verdict::Down { since: NOW }, locked_out: true, ..seen };
    case.sightings.insert(ADDRESSES[0], refused);
    assert!(case.line("state").contains("refuses the login of this node"), "{}", case.line("state"));
}

/// `status` has no memory of the group, and must not offer a replica that the leader makes wait.
#[test]
fn a_node_without_memory_sees_that_a_replica_was_away_when_the_primary_ended() {
    let [primary, replica, _] = ADDRESSES;
    let mut scene = Scene::down();
    scene.group.config.refused_after_ms = 1_000;
    let seen = scene.sightings.get_mut(&primary).unwrap();
    seen.refused = true;
    seen.continuity.served_until = Some(NOW.minus(7_000));
    for (ready_at, is_chosen) in [(NOW.minus(60_000), true), (NOW.minus(100), false)] {
        scene.sightings.get_mut(&replica).unwrap().continuity.ready_at = ready_at;
        let input =
            PlannerInput { group: &scene.group, sightings: &scene.sightings, ..crate::planner::testing::scene() };
        let memory = PlannerState::at_first_sight(&input, NOW);
        let selection = select(&input, &memory, SelectionPurpose::Outage, NOW);
        assert_eq!(selection.chosen.is_some(), is_chosen, "{:?}", selection.ineligible);
        assert_eq!(selection.wait().is_none(), is_chosen);
    }
}
