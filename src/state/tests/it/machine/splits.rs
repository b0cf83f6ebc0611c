//! A group becomes two: one entry gives each half its primary.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer, ServerName, Split, SplitStage};
use cfgserver_model::ring::RingConfig;
use cfgserver_model::{
    Event, EventKind, FailoverStage, Lineage, OutsideAddresses, Setting, SettingOverrides, SplitCandidate, Timestamp,
};
use cfgserver_state::{
    Command, FleetChange, HalfData, LEVEL, MembersChange, PlannedWorkChange, PoolChange, Rejection, SplitChange,
    SwitchProof,
};

use super::{TestedState, at, member, name, proof, run_id};

pub(super) fn pool() -> PoolName {
    PoolName::new("p").unwrap()
}

fn server(text: &str) -> ServerName {
    ServerName::new(text).unwrap()
}

/// A pool with these servers, each with its group.
pub(super) fn apply(pool: &str, on: u64, servers: &[(&str, &str)]) -> FleetChange {
    let servers = servers.iter().map(|(text, group)| PoolServer { name: server(text), weight: 1, group: name(group) });
    let config = Some(Arc::new(PoolConfig::new(RingConfig::default(), servers.collect())));
    FleetChange {
        pools: BTreeMap::from([(PoolName::new(pool).unwrap(), PoolChange { on, config })]),
        ..FleetChange::default()
    }
}

pub(super) fn command(change: FleetChange) -> Command {
    let change = Box::new(change);
    Command::ApplyFleet { change }
}

/// Server t of group g is to get group n, whose instances 4 and 5 have copied g.
fn splitting() -> TestedState {
    let mut world = copying();
    world.done(split_off(SettingOverrides::default()));
    world
}

fn copying() -> TestedState {
    let mut world = TestedState::with_group();
    world.done(Command::Raise { level: LEVEL });
    world.done(Command::Set { name: name("g"), settings: vec![Setting::AuthUser("watcher".to_owned())] });
    let (group, on) = world.version();
    let members = [4, 5].map(|port| (at(port), member(port))).into();
    world.done(Command::Learn { group, on, members });
    world.done(command(apply("p", 0, &[("s", "g"), ("t", "g")])));
    world
}

fn split_off(own: SettingOverrides) -> Command {
    let split = Split {
        from: name("g"),
        servers: BTreeSet::from([server("t")]),
        kin: BTreeSet::from([name("g"), name("n")]),
        instances: vec![at(4), at(5)],
        quorum: 2,
        own,
        names: 0,
        since: Timestamp(0),
        version: 0,
        ignored_proxies: BTreeSet::new(),
        stage: SplitStage::Copying,
        histories: BTreeMap::new(),
    };
    command(FleetChange {
        splits: BTreeMap::from([(pool(), BTreeMap::from([(name("n"), split)]))]),
        ..FleetChange::default()
    })
}

fn open(world: &TestedState) -> Command {
    let (group, on) = world.version();
    Command::OpenSplit {
        group,
        on,
        candidate: at(2),
        run_id: run_id(2),
        twin: SplitCandidate { address: at(4), run_id: run_id(4) },
        why: None,
    }
}

fn complete(world: &TestedState) -> Command {
    let (group, on) = world.version();
    Command::CompleteSplit { group, on, epoch: world.group("g").epoch, proof: proof(2), twin: proof(4) }
}

/// Server and port of each line of the document for proxies, with the group that it follows.
fn routes(world: &TestedState) -> Vec<(String, String, u16)> {
    let document = world.state.topology(world.state.pool("p").unwrap());
    let servers = document.servers.into_iter();
    servers.map(|one| (one.name.to_string(), one.group.to_string(), one.port)).collect()
}

fn route(server: &str, group: &str, port: u16) -> (String, String, u16) {
    (server.to_owned(), group.to_owned(), port)
}

fn switches(events: Vec<Event>) -> Vec<(String, u16)> {
    let switch = |event: Event| match event.kind {
        EventKind::Switch { group, to, .. } => Some((group.to_string(), to.port)),
        _ => None,
    };
    events.into_iter().filter_map(switch).collect()
}

#[test]
fn the_history_names_the_new_group_of_a_split() {
    let mut world = splitting();
    world.done(Command::Raise { level: cfgserver_state::LEVEL });
    world.done(open(&world));
    world.done(complete(&world));
    let (_, record) = world.state.history().before(u64::MAX).next().unwrap();
    let cfgserver_state::HistoryEvent::Switched(switched) = &record.what else { panic!("{record:?}") };
    assert_eq!(switched.new_group, Some(cfgserver_state::NewGroupPrimary { name: name("n"), primary: at(4) }));
}

#[test]
fn both_halves_get_their_primaries_at_once() {
    let mut world = splitting();
    let version = world.state.revision();
    assert_eq!(world.state.pool("p").unwrap().version, version, "proxies learn the name");
    assert_eq!(routes(&world), [route("s", "g", 1), route("t", "n", 1)]);
    world.done(open(&world));
    let events = world.done(complete(&world));
    assert_eq!(switches(events), [("g".to_owned(), 2), ("n".to_owned(), 4)]);
    assert_eq!(routes(&world), [route("s", "g", 2), route("t", "n", 4)]);
    let (kept, new) = (world.group("g"), world.group("n"));
    assert_eq!(kept.members.keys().copied().collect::<Vec<_>>(), [at(2), at(3)]);
    assert_eq!(new.members.keys().copied().collect::<Vec<_>>(), [at(4), at(5)]);
    assert_eq!(new.config.auth_user, "watcher", "its instances have the login of their old group");
    let former = |world: &TestedState| {
        let membership = world.state.membership(world.group("g").id).cloned().unwrap_or_default();
        (membership.left.contains_key(&at(1)), membership.joining.contains_key(&at(1)))
    };
    assert_eq!(former(&world), (true, false), "it serves nobody");
    let is_past_cancel =
        |world: &TestedState| ["g", "n"].map(|half| world.state.is_only_finishing_split(&world.group(half)));
    assert_eq!(is_past_cancel(&world), [true; 2]);

    let step = |world: &TestedState, change: fn(u64) -> SplitChange| {
        let on = world.state.pool("p").unwrap().splits[&name("n")].version;
        let change = PlannedWorkChange::Split { pool: pool(), group: name("n"), change: change(on) };
        Command::Planned { change }
    };
    world.done(step(&world, |on| SplitChange::Followed { on }));
    assert_eq!(former(&world), (false, true), "it copies the half that its group keeps");
    assert_eq!(is_past_cancel(&world), [true; 2]);
    for group in
        [|on| SplitChange::Cleaned { on, group: name("g") }, |on| SplitChange::Cleaned { on, group: name("n") }]
    {
        world.done(step(&world, group));
    }
    assert_eq!(world.state.splits().count(), 0);
    assert_eq!(is_past_cancel(&world), [false; 2]);
}

#[test]
fn a_failover_of_the_group_moves_its_parts_too() {
    let mut world = splitting();
    world.done(world.open(2));
    let events = world.done(world.complete(2));
    assert_eq!(switches(events), [("g".to_owned(), 2), ("n".to_owned(), 2)]);
}

#[test]
fn a_split_that_is_called_off_leaves_one_group() {
    let mut world = splitting();
    let opening = open(&world);
    assert!(!world.state.is_only_finishing_split(&world.group("g")));
    let cancel = |world: &TestedState| Command::Planned {
        change: PlannedWorkChange::Members { group: world.group("g").id, change: MembersChange::Cancel },
    };
    world.done(cancel(&world));
    let leaving = world.state.membership(world.group("g").id).unwrap().leaving.clone();
    assert_eq!(leaving, BTreeSet::from([at(4), at(5)]));
    assert_eq!(routes(&world), [route("s", "g", 1), route("t", "g", 1)]);
    assert_eq!(world.refused(opening), Rejection::Moved);

    let mut late = splitting();
    late.done(open(&late));
    assert_eq!(late.refused(cancel(&late)), Rejection::InProgress);
    // The pool is removed while both candidates are promoted.
    late.done(command(FleetChange {
        pools: BTreeMap::from([(pool(), PoolChange { on: late.state.pool("p").unwrap().changed, config: None })]),
        ..FleetChange::default()
    }));
    late.done(complete(&late));
    let stage = late.group("g").failover.unwrap().stage;
    assert!(matches!(stage, FailoverStage::Undo { .. }), "{stage:?}");
    assert!(late.state.group_named("n").is_none());
}

#[test]
fn other_plans_of_an_operator_end_a_split() {
    let mut world = splitting();
    let refused = world.refused(command(apply("other", 0, &[("x", "g")])));
    assert_eq!(refused, Rejection::InPool(pool()), "its keys would be deleted");
    let on = world.state.pool("p").unwrap().changed;
    world.done(command(apply("p", on, &[("s", "g")])));
    assert_eq!(world.state.splits().count(), 0);
    let leaving = world.state.membership(world.group("g").id).unwrap().leaving.clone();
    assert_eq!(leaving, BTreeSet::from([at(4), at(5)]));
}

/// They may be a group of their own by now.
#[test]
fn a_backup_does_not_keep_instances_that_copy_to_leave() {
    let world = splitting();
    let restored = world.state.restored(1, Timestamp(5), Timestamp(9), None);
    let group = restored.group_named("g").unwrap();
    assert_eq!(group.members.keys().copied().collect::<Vec<_>>(), [at(1), at(2), at(3)]);
    assert_eq!(restored.splits().count(), 0);
}

/// A split whose halves have parted.
fn parted() -> TestedState {
    let mut world = splitting();
    world.done(open(&world));
    let (group, on) = world.version();
    let promoted = |port| SwitchProof {
        lineage: Some(Lineage { replid: format!("half-{port}").into(), replid2: Some("aaaa".into()) }),
        ..proof(port)
    };
    world.done(Command::CompleteSplit {
        group,
        on,
        epoch: world.group("g").epoch,
        proof: promoted(2),
        twin: promoted(4),
    });
    world
}

/// The primary of a group is seen as this process, with the data of these replication ids.
fn seen(world: &mut TestedState, group: &str, process: u16, replid: &str, replid2: Option<&str>) {
    let known = world.group(group);
    let mut member = member(process);
    member.lineage = Some(Lineage { replid: replid.into(), replid2: replid2.map(Into::into) });
    let (group, on) = (known.id, known.version);
    let members = BTreeMap::from([(known.primary, member)]);
    world.done(Command::Learn { group, on, members });
}

#[test]
fn a_half_keeps_its_data_over_restarts_and_failovers_that_descend_from_it() {
    let mut world = parted();
    let half = |world: &TestedState| world.state.half_data(&world.group("g"));
    assert_eq!(half(&world), Some(HalfData::Kept));
    seen(&mut world, "g", 12, "after-a-restart", Some("half-2"));
    assert_eq!(half(&world), Some(HalfData::Kept), "it has loaded its snapshot");
    seen(&mut world, "g", 12, "after-an-hour-alone", None);
    assert_eq!(half(&world), Some(HalfData::Kept), "the same process");
    seen(&mut world, "g", 13, "empty", None);
    assert_eq!(half(&world), Some(HalfData::Lost));
    seen(&mut world, "g", 13, "empty", Some("whatever"));
    assert_eq!(half(&world), Some(HalfData::Lost), "however long it runs");
    assert_eq!(world.state.half_data(&world.group("n")), Some(HalfData::Kept));
    let group = world.group("g").id;
    let change = |change| Command::Planned { change: PlannedWorkChange::Members { group, change } };
    world.done(change(MembersChange::Resume));
    assert_eq!(half(&world), Some(HalfData::Lost), "the former primary has the last copy");
    world.done(change(MembersChange::Forget { address: at(1) }));
    world.done(change(MembersChange::Resume));
    assert_eq!(half(&world), Some(HalfData::Kept), "an operator goes on with it");
}

#[test]
fn the_former_primary_can_be_given_a_half_back() {
    let mut world = parted();
    let take_back = |world: &TestedState, address| {
        let member = Box::new(member(1));
        let change = MembersChange::TakeBack { address, member };
        let group = world.group("g").id;
        Command::Planned { change: PlannedWorkChange::Members { group, change } }
    };
    assert_eq!(world.state.former_primary(&world.group("g")), Some(at(1)));
    assert_eq!(world.refused(take_back(&world, at(9))), Rejection::Moved, "a stranger");
    // End the failover that split the group.
    let group = world.group("g");
    world.done(Command::EndFailover { group: group.id, on: group.version, epoch: group.epoch, timed_out: false });
    world.done(take_back(&world, at(1)));
    let group = world.group("g");
    let failover = group.failover.unwrap();
    assert_eq!((failover.candidate, group.primary), (at(1), at(2)));
    assert_eq!(world.state.former_primary(&world.group("g")), None);
    assert_eq!(world.state.joining_or_left_group(at(1)), None);
}

#[test]
fn both_halves_keep_confirming_replicas_and_know_which_instances_have_a_minimum() {
    let set = |replicas| Command::Set { name: name("g"), settings: vec![Setting::ConfirmingReplicas(replicas)] };
    let mut world = splitting();
    world.done(set(1));
    world.done(open(&world));
    world.done(complete(&world));
    assert_eq!(world.group("n").config.confirming_replicas, 1);
    let confirmers = world.group("g").active_durability().unwrap().confirmers.clone();
    assert_eq!(Vec::from_iter(confirmers.into_keys()), [at(1), at(3)]);
    world.done(set(0));
    let configured = |group| world.group(group).durability.clone().unwrap().configured.clone();
    assert_eq!(configured("g"), BTreeSet::from([at(1), at(2)]));
    assert_eq!(configured("n"), BTreeSet::from([at(1), at(4)]), "either half can take the former primary back");
}

fn outside(pairs: &[(u16, &str)]) -> Setting {
    let pairs: Vec<String> = pairs.iter().map(|(port, outside)| format!("{}={outside}", at(*port))).collect();
    Setting::Outside(OutsideAddresses::parse(&pairs.join(",")).unwrap())
}

#[test]
fn a_new_half_keeps_its_own_outside_addresses_and_leaves_the_files_alone_too() {
    let mut world = splitting();
    let settings = vec![outside(&[(2, "gate:2"), (4, "gate:4")]), Setting::ConfigRewrite(false)];
    world.done(Command::Set { name: name("g"), settings });
    world.done(open(&world));
    world.done(complete(&world));
    let config = world.group("n").config;
    assert_eq!(Setting::Outside(config.outside), outside(&[(4, "gate:4")]));
    assert!(!config.rewrites_config);
}

#[test]
fn a_taken_outside_address_is_refused_when_a_split_begins_and_not_at_its_cutover() {
    let mut world = copying();
    let own = |address| SettingOverrides { settings: vec![outside(&[(4, address)])], ..SettingOverrides::default() };
    let set = |address| Command::Set { name: name("g"), settings: vec![outside(&[(2, address)])] };
    world.done(set("gate:2"));
    let why = world.refused(split_off(own("gate:2"))).to_string();
    assert!(why.contains("To free it: cfgserver group set g "), "{why}");
    world.done(split_off(own("gate:4")));
    assert!(matches!(world.refused(set("gate:4")), Rejection::Conflict(_)));
    world.done(open(&world));
    world.done(complete(&world));
}
