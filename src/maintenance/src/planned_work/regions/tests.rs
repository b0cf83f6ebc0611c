//! Two groups in two regions: bj has the primaries, nj a replica of each.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::testing::{healthy_info, member, up_sighting};
use cfgserver_model::{
    Address, ClockReading, DesiredPrimary, GroupId, GroupName, InstanceInfo, Instant, Lineage, Member, PlannedWorkMode,
    ReplicaLine, Role, Sighting, Timestamp, Verdict,
};
use cfgserver_protocol::{SwitchRequest, TakeoverRequest};
use cfgserver_state::{
    AppliedFile, Command, CommandOutcome, Entry, FleetChange, LEVEL, PlannedWorkChange, State, apply,
};

use super::*;
use crate::planned_work::{FleetObservations, PlannedStep, PlannedWorkReconciler};

const NOW: Instant = Instant(50_000);
const WALL: Timestamp = Timestamp(50_000);

struct Fleet {
    state: State,
    seen: BTreeMap<GroupId, BTreeMap<Address, Sighting>>,
    /// The group whose last move a proxy of both has not followed.
    unfollowed: Option<GroupId>,
}

impl FleetObservations for Fleet {
    fn sightings(&self, group: GroupId) -> BTreeMap<Address, Sighting> {
        self.seen[&group].clone()
    }

    fn proxies(&self, groups: &BTreeSet<GroupId>) -> BTreeMap<String, bool> {
        let follows = self.unfollowed.is_none_or(|group| !groups.contains(&group));
        BTreeMap::from([("10.1.9.4:22121".to_owned(), follows)])
    }
}

fn address(region: u8, group: u8) -> Address {
    format!("10.{region}.0.{group}:6379").parse().unwrap()
}

impl Fleet {
    fn new() -> Self {
        let mut fleet = Self { state: State::default(), seen: BTreeMap::new(), unfollowed: None };
        fleet.apply(Command::Raise { level: LEVEL });
        let list = |name: &str, value: &str| (name.to_owned(), vec![value.to_owned()]);
        let file = AppliedFile {
            zones: BTreeMap::from([list("a", "10.1.0.0/16"), list("n", "10.2.0.0/16")]),
            regions: BTreeMap::from([list("bj", "a"), list("nj", "n")]),
            ..AppliedFile::default()
        };
        fleet.apply(Command::ApplyFleet {
            change: Box::new(FleetChange { file: Some(file), ..FleetChange::default() }),
        });
        fleet.apply(Command::Planned { change: PlannedWorkChange::Switch(PlannedWorkMode::On) });
        for number in [1, 2] {
            let (here, there) = (address(1, number), address(2, number));
            fleet.apply(Command::Monitor {
                name: GroupName::new(format!("orders-{number}")).unwrap(),
                primary: here,
                host: None,
                quorum: 1,
                settings: Vec::new(),
            });
            let group = fleet.state.group_at(here).unwrap().clone();
            // Give every group its own replication id and run ids.
            let (leader, follower) = (format!("a{number}"), format!("b{number}"));
            let data = Some(Lineage { replid: format!("data{number}").into(), replid2: None });
            let member = |run_id: &str| Member { lineage: data.clone(), ..member(run_id) };
            let members = BTreeMap::from([(here, member(&leader)), (there, member(&follower))]);
            fleet.apply(Command::Learn { group: group.id, on: group.version, members });
            let mut leads = healthy_info(&leader, Role::Primary);
            leads.replicas = vec![ReplicaLine { address: there, offset: 100 }];
            let mut follows = healthy_info(&follower, Role::Replica);
            follows.primary = Some(here);
            (leads.lineage, follows.lineage) = (data.clone(), data);
            let seen = BTreeMap::from([(here, up_sighting(leads, NOW)), (there, up_sighting(follows, NOW))]);
            fleet.seen.insert(group.id, seen);
        }
        fleet
    }

    fn apply(&mut self, command: Command) {
        let applied = apply(&mut self.state, &Entry::new(command, WALL));
        assert!(!matches!(applied.outcome, CommandOutcome::Rejected(_)), "{applied:?}");
    }

    fn change(&mut self, at: Address, change: impl FnOnce(&mut InstanceInfo)) {
        let seen = self.seen.values_mut().find_map(|seen| seen.get_mut(&at)).unwrap();
        let mut info = seen.last_info.as_deref().unwrap().clone();
        change(&mut info);
        seen.last_info = Some(std::sync::Arc::new(info));
    }

    fn switch(&self, to: &str, partly: bool) -> (SwitchPlan, BTreeMap<GroupId, Option<Address>>) {
        let request = SwitchRequest { to: to.to_owned(), partly, ..SwitchRequest::default() };
        let (plan, wishes) = check_switch(&self.state, &request, self, &BTreeMap::new(), ClockReading::both(WALL), NOW);
        let wishes = wishes.into_iter().map(|(id, wish)| (id, wish.map(|wish| wish.to)));
        (plan, wishes.collect())
    }

    fn take_over(&self) -> TakeoverPlan {
        let request = TakeoverRequest { to: "nj".to_owned(), lost: "bj".to_owned(), ..TakeoverRequest::default() };
        check_takeover(&self.state, &request, self, ClockReading::both(WALL), NOW).0
    }
}

#[test]
fn a_switch_names_every_group_that_cannot_move() {
    let mut fleet = Fleet::new();
    let (plan, wishes) = fleet.switch("nj", false);
    assert_eq!((plan.moves, plan.stays.len(), plan.refused.len()), (2, 0, 0));
    let to: Vec<_> = wishes.into_values().collect();
    assert_eq!(to, [Some(address(2, 1)), Some(address(2, 2))]);
    fleet.change(address(2, 2), |info| info.primary_link_up = false);
    let (plan, _) = fleet.switch("nj", false);
    let lines = plan.staying();
    assert!(plan.moves == 1 && lines.len() == 1 && lines[0].starts_with("orders-2: "), "{lines:?}");
    let (plan, _) = fleet.switch("bj", false);
    assert_eq!(plan.summary(), ["all primaries are in bj"]);
    let (plan, _) = fleet.switch("sh", false);
    assert_eq!(plan.refused, ["there is no region sh, but bj, nj"]);
}

#[test]
fn the_next_pool_waits_until_the_proxy_has_followed_the_one_before() {
    let mut fleet = Fleet::new();
    let wish = |fleet: &mut Fleet, number| {
        let id = fleet.state.group_at(address(1, number)).unwrap().id;
        let wish = DesiredPrimary { to: address(2, number), until: Timestamp(3_600_000), reason: "rehearsal".into() };
        let others = fleet.seen.keys().map(|other| (*other, None));
        let groups = others.chain([(id, Some(wish))]).collect();
        fleet.apply(Command::Planned { change: PlannedWorkChange::Wish { groups } });
        id
    };
    let mut watch = PlannedWorkReconciler::new(Instant(0));
    let mut moves = |fleet: &Fleet| {
        let steps = watch.poll(&fleet.state, fleet, &|_| false, ClockReading::both(WALL), NOW);
        steps.iter().any(|step| matches!(step, PlannedStep::Move { .. }))
    };
    let first = wish(&mut fleet, 1);
    assert!(moves(&fleet));
    wish(&mut fleet, 2);
    fleet.unfollowed = Some(first);
    assert!(!moves(&fleet), "the proxy could not restart again yet");
    fleet.unfollowed = None;
    assert!(moves(&fleet));
}

#[test]
fn a_switch_is_taken_back_by_the_same_command() {
    let mut fleet = Fleet::new();
    let request = SwitchRequest { to: "nj".to_owned(), ..SwitchRequest::default() };
    let (_, groups) = check_switch(&fleet.state, &request, &fleet, &BTreeMap::new(), ClockReading::both(WALL), NOW);
    fleet.apply(Command::Planned { change: PlannedWorkChange::Wish { groups } });
    let (plan, wishes) = fleet.switch("bj", false);
    assert_eq!((plan.moves, plan.taken_back), (0, 2));
    assert!(wishes.values().all(Option::is_none));
}

#[test]
fn a_takeover_is_refused_while_the_other_region_answers_and_says_what_was_behind() {
    let mut fleet = Fleet::new();
    let refused = fleet.take_over().refused;
    assert!(refused[0].ends_with("cfgserver region switch nj"), "{refused:?}");
    for number in [1, 2] {
        let at = address(1, number);
        fleet.change(at, |info| info.primary_offset = 100 + u64::from(number) * 1_000);
        let mut seen = fleet.seen.values_mut();
        let seen = seen.find_map(|seen| seen.get_mut(&at)).unwrap();
        seen.verdict = Verdict::Down { since: Instant(40_000) };
        seen.ok_reply_at = Instant(30_000);
        fleet.change(address(2, number), |info| {
            (info.primary_link_up, info.primary_link_down_ms) = (false, Some(20_000));
        });
    }
    let plan = fleet.take_over();
    assert_eq!(plan.refused, [""; 0]);
    assert_eq!((plan.groups, plan.behind_bytes, plan.unseen_ms), (2, 3_000, 20_000));
    assert_eq!((plan.furthest.as_str(), plan.furthest_bytes), ("orders-2", 2_000));
}

/// The second data centre has smaller instances.
#[test]
fn a_takeover_says_first_what_would_not_fit_into_the_other_region() {
    let mut fleet = Fleet::new();
    for number in [1, 2] {
        let at = address(1, number);
        let mut seen = fleet.seen.values_mut();
        let seen = seen.find_map(|seen| seen.get_mut(&at)).unwrap();
        seen.verdict = Verdict::Down { since: Instant(40_000) };
        fleet.change(address(2, number), |info| {
            (info.primary_link_up, info.primary_link_down_ms) = (false, Some(10_000));
            (info.memory.used, info.memory.limit) = (14 << 20, 6 << 20);
            info.memory.evicts = number == 1;
        });
    }
    let plan = fleet.take_over();
    assert_eq!((plan.groups, plan.stays.len(), plan.hindered.len()), (2, 0, 2));
    let lines = plan.summary().join("\n");
    assert!(lines.contains("! orders-1: 10.2.0.1:6379 has a maxmemory of 6.0 MiB"), "{lines}");
    assert!(lines.contains("! orders-2: 10.2.0.2:6379 has a maxmemory of 6.0 MiB"), "{lines}");
}

#[test]
fn no_primary_moves_to_a_release_that_the_others_cannot_follow() {
    let mut fleet = Fleet::new();
    fleet.change(address(2, 2), |info| info.release = cfgserver_model::ServerRelease::redis("8.2.3"));
    let (plan, wishes) = fleet.switch("nj", false);
    let lines = plan.staying();
    assert!(wishes.len() == 1 && lines[0].contains("runs an older version than 10.2.0.2:6379"), "{lines:?}");
}
