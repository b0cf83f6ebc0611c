use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
use cfgserver_model::{ReplicaLine, Switch, Timestamp};
use cfgserver_state::{Command, Entry, LEVEL, State, apply};

use super::*;
use crate::planner::testing::OtherGroup;

const FOREIGN: &str = "192.168.0.9:6379";

fn lineage(replid: &str) -> Option<Lineage> {
    Some(Lineage {
        replid: replid.into(),
        replid2: None,
    })
}

fn why(address: Address, info: &InstanceInfo) -> Option<String> {
    foreign_evidence(&group(), &OtherGroup, address, &member("b"), info).map(|why| why.to_string())
}

#[test]
fn a_restarted_process_stays_a_member() {
    assert_eq!(why(ADDRESSES[1], &healthy_info("restarted", Role::Replica)), None);
    let mut emptied = healthy_info("restarted", Role::Replica);
    emptied.lineage = lineage("fresh");
    assert_eq!(why(ADDRESSES[1], &emptied), None);
}

#[test]
fn address_run_id_and_data_of_another_group_are_evidence() {
    let address = why(ADDRESSES[2], &healthy_info("b", Role::Replica)).unwrap();
    assert_eq!(address, "its address belongs to group 'other'");
    let run_id = why(ADDRESSES[1], &healthy_info("theirs", Role::Replica)).unwrap();
    assert_eq!(run_id, "its run id belongs to group 'other'");
    let mut data = healthy_info("b", Role::Replica);
    data.lineage = lineage("their-data");
    let data = why(ADDRESSES[1], &data).unwrap();
    assert!(data.starts_with("its data belongs to group 'other'; if it belongs to g, "));
    assert!(
        data.ends_with(": redis-cli -h 10.0.0.2 -p 6379 REPLICAOF 10.0.0.1 6379"),
        "{data}"
    );
}

/// An instance of another group was restarted at the address of a member.
#[test]
fn a_restarted_master_of_another_group_is_detected_by_its_second_replication_id() {
    let mut restarted = healthy_info("new", Role::Primary);
    restarted.lineage = Some(Lineage {
        replid: "fresh".into(),
        replid2: Some("their-data".into()),
    });
    let data = why(ADDRESSES[1], &restarted).unwrap();
    assert!(data.starts_with("its data belongs to group 'other'"), "{data}");
    assert_eq!(
        why(ADDRESSES[0], &restarted),
        None,
        "a primary that was split off on purpose"
    );
}

#[test]
fn replication_with_unknown_instances_is_evidence_only_without_the_groups_lineage() {
    let unknown: Address = FOREIGN.parse().unwrap();
    let mut follower = healthy_info("b", Role::Replica);
    follower.primary = Some(unknown);
    assert_eq!(
        why(ADDRESSES[1], &follower),
        None,
        "the same primary under another address"
    );
    follower.lineage = lineage("fresh");
    assert!(why(ADDRESSES[1], &follower).unwrap().starts_with("follows "));
    let mut master = healthy_info("b", Role::Primary);
    master.lineage = lineage("fresh");
    master.replicas.push(ReplicaLine {
        address: unknown,
        offset: 1,
    });
    assert!(why(ADDRESSES[1], &master).unwrap().starts_with("has replica "));
    assert_eq!(
        why(ADDRESSES[0], &master),
        None,
        "the primary's replicas are discovered"
    );
    let mut group = group();
    let mut is_foreign = |master: &InstanceInfo, was_primary: bool| {
        group.switches = Vec::from_iter(was_primary.then(|| Switch {
            revision: 1,
            from: ADDRESSES[1],
            from_host: None,
            to: ADDRESSES[0],
            epoch: 1,
            at: Timestamp(1),
            automatic: true,
            fork: None,
            from_run_id: None,
            to_run_id: None,
        }));
        foreign_evidence(&group, &OtherGroup, ADDRESSES[1], &member("b"), master).is_some()
    };
    assert!(is_foreign(&master, true));
    master.replicas.push(ReplicaLine {
        address: ADDRESSES[0],
        offset: 1,
    });
    assert!(is_foreign(&master, false));
    assert!(!is_foreign(&master, true), "the primary follows its predecessor");
}

/// A replica was restarted, and Redis had saved the keeper as its primary.
#[test]
fn the_address_of_a_keeper_is_no_evidence_also_when_it_is_gone() {
    let mut state = State::default();
    let mut done = |command| _ = apply(&mut state, &Entry::new(command, Timestamp(1)));
    done(Command::Raise { level: LEVEL });
    done(Command::Monitor {
        name: group().name,
        primary: ADDRESSES[0],
        host: None,
        quorum: 1,
        settings: Vec::new(),
    });
    let keeper: Address = "10.0.0.9:6390".parse().unwrap();
    let mut restarted = healthy_info("restarted", Role::Replica);
    (restarted.primary, restarted.lineage) = (Some(keeper), lineage("fresh"));
    let id = state.groups().next().unwrap().id;
    for (present, is_strange) in [(None, true), (Some(keeper), false), (None, false)] {
        let keepers = [(id, present)].into();
        apply(&mut state, &Entry::new(Command::Keep { keepers }, Timestamp(2)));
        let group = state.group(id).unwrap();
        let why = foreign_evidence(group, &state, ADDRESSES[1], &member("b"), &restarted);
        assert_eq!(why.is_some(), is_strange, "{present:?}: {why:?}");
    }
}

/// A replica was promoted by hand and restarted as a replica: it and the primary followed each other for good.
#[test]
fn a_primary_with_a_copy_of_its_own_replica_has_the_data_of_the_group() {
    let mut group = group();
    let mut promoted = member("b");
    promoted.lineage = Some(Lineage {
        replid: "promoted".into(),
        replid2: group.primary_lineage().map(|ours| ours.replid.clone()),
    });
    let mut turned = healthy_info("a", Role::Replica);
    turned.lineage = lineage("promoted");
    let copied_other = |group: &Group, address| synced_foreign_data(group, group.members.get(&address), &turned);
    assert!(copied_other(&group, ADDRESSES[0]), "of nobody here");
    group.members.insert(ADDRESSES[1], promoted.clone());
    assert!(!copied_other(&group, ADDRESSES[0]));
    group.members.insert(ADDRESSES[2], member("c"));
    assert!(
        copied_other(&group, ADDRESSES[2]),
        "another replica lacks the writes of the primary"
    );
    promoted.synced = false;
    group.members.insert(ADDRESSES[1], promoted);
    assert!(copied_other(&group, ADDRESSES[0]), "that one had copied other data");
}

#[test]
fn a_strict_group_trusts_only_recorded_processes() {
    let mut group = group();
    group.config.identity = IdentityPolicy::Strict;
    let strict = |address, member: &Member, run_id| {
        foreign_evidence(
            &group,
            &OtherGroup,
            address,
            member,
            &healthy_info(run_id, Role::Replica),
        )
        .is_some()
    };
    assert!(!strict(ADDRESSES[1], &member("b"), "b"));
    assert!(strict(ADDRESSES[1], &member("b"), "restarted"));
    assert!(
        strict(ADDRESSES[1], &Member::default(), "b"),
        "a discovered replica waits too"
    );
    assert!(
        !strict(ADDRESSES[0], &Member::default(), "a"),
        "MONITOR vouched for its primary"
    );
}
