//! Which groups a keeper follows, and what the leader makes of its reports.

use cfgserver_model::testing::{ADDRESSES, member};
use cfgserver_model::{Member, NodeLostWritesFile, RunId, Timestamp};

use super::*;
use crate::{
    AppliedFile, Command, DesiredMembers, Entry, FleetChange, LEVEL, MembersChange, PlannedWorkChange, SwitchProof,
    apply,
};

const NOW: Instant = Instant(100_000);

/// A group with its primary and a replica in bj, and a replica in nj.
fn state() -> State {
    let mut state = State::default();
    let zone = |address: Address| vec![format!("{}/32", address.ip)];
    let names = [("a", "bj"), ("n", "nj"), ("b", "bj")];
    let file = AppliedFile {
        zones: ADDRESSES
            .iter()
            .zip(names)
            .map(|(address, (zone_name, _))| (zone_name.to_owned(), zone(*address)))
            .collect(),
        regions: BTreeMap::from([
            ("bj".to_owned(), vec!["a".to_owned(), "b".to_owned()]),
            ("nj".to_owned(), vec!["n".to_owned()]),
        ]),
        ..AppliedFile::default()
    };
    let members: BTreeMap<Address, Member> = ADDRESSES.into_iter().zip(["a", "b", "c"].map(member)).collect();
    let change = FleetChange { file: Some(file), ..FleetChange::default() };
    let name = GroupName::new("orders").unwrap();
    let monitor = Command::Monitor { name, primary: ADDRESSES[0], host: None, quorum: 1, settings: Vec::new() };
    let learn = |group, on| Command::Learn { group, on, members: members.clone() };
    for step in 0..4 {
        let group = state.groups().next().map(|group| (group.id, group.version));
        let command = match (step, group) {
            (0, _) => Command::Raise { level: LEVEL },
            (1, _) => monitor.clone(),
            (2, Some((group, on))) => learn(group, on),
            _ => Command::ApplyFleet { change: Box::new(change.clone()) },
        };
        apply(&mut state, &Entry::new(command, Timestamp(1)));
    }
    state
}

fn report(address: Address, faults: &[&str]) -> KeeperReport {
    KeeperReport {
        groups: 1,
        faults: faults.iter().map(|name| (GroupName::new(name).unwrap(), "down".to_owned())).collect(),
        ..KeeperReport::new(Address { port: 6_390, ..address })
    }
}

#[test]
fn a_keeper_follows_groups_that_leave_its_region_and_replicas_before_the_primary() {
    let state = state();
    let kept = KeeperAssignment::of(&state, ADDRESSES[0]);
    let group = kept.groups.values().next().unwrap();
    assert_eq!(group.sources, [ADDRESSES[2], ADDRESSES[0]]);
    assert_eq!(group.instances, ADDRESSES.into());
    assert!(KeeperAssignment::of(&state, ADDRESSES[1]).groups.is_empty(), "no primary is there");
}

#[test]
fn a_group_has_a_keeper_at_home_that_is_well() {
    let mut state = state();
    let id = state.groups().next().unwrap().id;
    let mut keepers = KeeperRegistry::default();
    keepers.record(report(ADDRESSES[1], &[]), NOW);
    assert!(keepers.assignment_changes(&state, NOW).is_empty(), "it stands in the other region");
    keepers.record(report(ADDRESSES[2], &["orders"]), NOW);
    assert!(keepers.assignment_changes(&state, NOW).is_empty(), "it receives nothing");
    let fit = report(ADDRESSES[0], &[]);
    keepers.record(fit.clone(), NOW);
    let changes = keepers.assignment_changes(&state, NOW);
    assert_eq!(changes, [(id, Some(fit.address))].into());
    apply(&mut state, &Entry::new(Command::Keep { keepers: changes }, Timestamp(2)));
    assert!(keepers.assignment_changes(&state, NOW).is_empty());
    let later = NOW.plus(REPORT_TIMEOUT_MS);
    assert_eq!(keepers.assignment_changes(&state, later), [(id, None)].into(), "it is silent");
}

/// Its last request to the keeper came after it had left, and before it was detached.
#[test]
fn an_instance_that_has_left_is_not_found_by_keepers_also_when_it_was_forgotten() {
    let mut state = state();
    let (group, leaves) = (state.groups().next().unwrap().id, ADDRESSES[1]);
    let mut keepers = KeeperRegistry::default();
    let mut stray = report(ADDRESSES[0], &[]);
    stray.strays = BTreeMap::from([(GroupName::new("orders").unwrap(), [leaves].into())]);
    keepers.record(stray, NOW);
    let new = DesiredMembers { on: 0, joining: BTreeMap::new(), leaving: [leaves].into(), ..DesiredMembers::default() };
    let change = |state: &mut State, change| {
        let change = PlannedWorkChange::Members { group, change };
        apply(state, &Entry::new(Command::Planned { change }, Timestamp(2)))
    };
    change(&mut state, MembersChange::Want(new));
    let on = state.membership(group).unwrap().version;
    change(&mut state, MembersChange::Left { on, address: leaves });
    assert!(!state.group(group).unwrap().members.contains_key(&leaves));
    assert!(keepers.discover_members(&state, NOW).is_empty());
    change(&mut state, MembersChange::Forget { address: leaves });
    assert_eq!(state.joining_or_left_group(leaves), None);
    assert!(keepers.discover_members(&state, NOW.plus(1_000)).is_empty());
    let mut later = |seconds: u64, names_it: bool| {
        let mut report = report(ADDRESSES[0], &[]);
        let strays = names_it.then(|| (GroupName::new("orders").unwrap(), [leaves].into()));
        report.strays = strays.into_iter().collect();
        let now = NOW.plus(seconds * 1_000);
        keepers.record(report, now);
        keepers.discover_members(&state, now).len()
    };
    assert_eq!([later(6, true), later(7, false), later(12, true)], [0; 3], "it was gone meanwhile");
}

#[test]
fn a_replica_that_only_a_keeper_knows_becomes_a_member_again() {
    let mut state = state();
    let (orders, abroad) = (GroupName::new("orders").unwrap(), ADDRESSES[1]);
    let mut keepers = KeeperRegistry::default();
    let mut stray = report(ADDRESSES[0], &[]);
    stray.strays = BTreeMap::from([(orders.clone(), [abroad].into())]);
    keepers.record(stray.clone(), NOW);
    assert!(keepers.discover_members(&state, NOW).is_empty(), "it is a member");
    let primary = ADDRESSES[0];
    let monitor = Command::Monitor { name: orders.clone(), primary, host: None, quorum: 1, settings: Vec::new() };
    for command in [Command::Remove { name: orders }, monitor] {
        apply(&mut state, &Entry::new(command, Timestamp(2)));
    }
    assert!(keepers.discover_members(&state, NOW).is_empty(), "it may have left a moment ago");
    let later = NOW.plus(10_000);
    keepers.record(stray, later);
    let found = keepers.discover_members(&state, later);
    assert_eq!(found.len(), 1);
    for command in found {
        apply(&mut state, &Entry::new(command, Timestamp(3)));
    }
    let group = state.groups().next().unwrap();
    let members: BTreeSet<Address> = group.members.keys().copied().collect();
    assert_eq!(members, [primary, abroad].into());
}

#[test]
fn a_keeper_is_heard_after_a_node_has_saved_only_the_last_writes() {
    let mut state = state();
    let orders = |state: &State| state.group_named("orders").unwrap().clone();
    let group = orders(&state);
    let proof = SwitchProof { run_id: RunId::new("b"), lineage: None, fork: None };
    let adopt = Command::Adopt { group: group.id, on: group.version, primary: ADDRESSES[1], proof, why: None };
    apply(&mut state, &Entry::new(adopt, Timestamp(2)));
    let switch = state.revision();
    let last_writes = LostWrites {
        instance: ADDRESSES[0],
        at: Timestamp(3),
        loss: WriteLoss::Unknown { why: "its replication backlog is too short".into(), bytes_max: Some(9) },
        saved: Some(NodeLostWritesFile { node: 1, file: "last.resp".into() }),
        kept: None,
        switch: Some(switch),
        run_id: None,
        confirmed: None,
    };
    apply(&mut state, &Entry::new(Command::LoseWrites { group: group.id, lost: last_writes }, Timestamp(3)));

    let mut keepers = KeeperRegistry::default();
    let count = LossCount { writes: 7, ..LossCount::default() };
    let found = KeeperLossReport { switch, count, file: "all.resp".to_owned() };
    keepers.record(KeeperReport { lost: [(group.name.clone(), found)].into(), ..report(ADDRESSES[0], &[]) }, NOW);
    for (group, lost) in keepers.losses(&state, NOW) {
        apply(&mut state, &Entry::new(Command::LoseWrites { group, lost }, Timestamp(4)));
    }
    assert!(orders(&state).lost.as_ref().unwrap().kept.is_some());
    assert!(keepers.losses(&state, NOW).is_empty());
}
