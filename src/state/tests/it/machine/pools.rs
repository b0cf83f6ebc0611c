//! Pools in the replicated state: their versions, and `apply` as one entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer, ServerName, TopologyReads};
use cfgserver_model::ring::RingConfig;
use cfgserver_model::{Event, EventKind, GroupName, HostName, Member, Setting};
use cfgserver_state::{
    AppliedFile, AppliedGroup, Command, FleetChange, LEVEL, NewGroup, PoolChange, Rejection, State, SwitchProof,
    catch_up_events,
};

use super::{TestedState, at, member, monitor, name, run_id};

fn pool_name(text: &str) -> PoolName {
    PoolName::new(text).unwrap()
}

/// A configuration with a server for each group.
fn config(groups: &[&str]) -> PoolConfig {
    let server = |group: &&str| PoolServer {
        name: ServerName::new(&format!("server-{group}")).unwrap(),
        weight: 1,
        group: name(group),
    };
    PoolConfig::new(RingConfig::default(), groups.iter().map(server).collect())
}

fn change(pool: &str, on: u64, groups: &[&str]) -> FleetChange {
    let config = (!groups.is_empty()).then(|| Arc::new(config(groups)));
    FleetChange { pools: BTreeMap::from([(pool_name(pool), PoolChange { on, config })]), ..FleetChange::default() }
}

fn command(change: FleetChange) -> Command {
    let change = Box::new(change);
    Command::ApplyFleet { change }
}

fn new_group(first: u16, others: &[u16]) -> NewGroup {
    let others = others.iter().map(|port| (at(*port), Some(run_id(*port))));
    NewGroup {
        primary: at(first),
        instances: std::iter::once((at(first), None)).chain(others).collect(),
        quorum: 2,
        own: vec![Setting::DownAfterMs(3_000)].into(),
    }
}

impl TestedState {
    fn pool_version(&self, pool: &str) -> u64 {
        self.state.pool(pool).unwrap().version
    }
}

/// Pool `p` with the groups `g` (a primary and two replicas) and `h`.
fn with_pool() -> TestedState {
    let mut world = TestedState::with_group();
    world.done(monitor("h", 7, 1));
    world.done(command(change("p", 0, &["g", "h"])));
    world
}

#[test]
fn a_pool_gets_a_new_version_when_a_primary_has_another_address_and_not_otherwise() {
    let mut world = with_pool();
    let first = world.pool_version("p");
    assert_eq!(first, world.state.revision());
    let document = |state: &State| state.topology(state.pool("p").unwrap());
    let before = document(&world.state);

    let (group, on) = world.version();
    let members = [(at(3), Member { non_empty: false, ..member(3) })].into();
    world.done(Command::Learn { group, on, members });
    world.done(Command::Set { name: name("g"), settings: vec![Setting::Quorum(1)] });
    world.done(monitor("other", 9, 1));
    world.done(world.open(2));
    assert_eq!(world.pool_version("p"), first, "the primaries are where they were");
    assert_eq!(document(&world.state), before);

    let epoch = world.group("g").epoch;
    world.done(world.complete(2));
    let promoted = world.pool_version("p");
    assert_eq!(promoted, world.state.revision());
    assert_eq!(document(&world.state).servers[0].port, 2);

    let (group, on) = world.version();
    let timed_out = false;
    world.done(Command::EndFailover { group, on, epoch, timed_out });
    let (group, on) = world.version();
    world.done(Command::Adopt {
        group,
        on,
        primary: at(3),
        proof: SwitchProof { run_id: run_id(3), lineage: None, fork: None },
        why: None,
    });
    let adopted = world.pool_version("p");
    assert!(adopted > promoted);

    let (group, on) = world.version();
    let hosts = [(at(3), HostName::new("db").unwrap())].into();
    world.done(Command::Name { group, on, hosts });
    assert_eq!(world.pool_version("p"), adopted, "names are not in the document");
    let (group, on) = world.version();
    let to = "127.0.0.9:3".parse().unwrap();
    world.done(Command::Readdress { group, on, from: at(3), to });
    assert!(world.pool_version("p") > adopted);
    assert_eq!(document(&world.state).servers[0].ip, to.ip);
}

/// The events about pools, each with the revision that caused it.
fn news(events: &[Event]) -> Vec<(String, u64)> {
    let kinds = events.iter().filter_map(|event| match &event.kind {
        EventKind::Topology { pool, version } => Some((format!("topology {pool}"), *version)),
        EventKind::Reads { pool, version } => Some((format!("reads {pool}"), *version)),
        _ => None,
    });
    kinds.collect()
}

#[test]
fn each_version_of_a_pool_is_one_event_behind_the_switch_that_made_it() {
    let mut world = with_pool();
    let before = world.state.clone();
    let opened = world.open(2);
    assert_eq!(news(&world.done(opened)), []);
    let events = world.done(world.complete(2));
    let version = world.pool_version("p");
    assert_eq!(news(&events), [("topology p".to_owned(), version)]);
    let switch = |event: &Event| matches!(event.kind, EventKind::Switch { .. });
    assert!(events.iter().position(switch) < Some(events.len() - 1), "{events:?}");
    // A node that catches up publishes the same topology event.
    assert_eq!(news(&catch_up_events(&before, &world.state)), [("topology p".to_owned(), version)]);
    assert_eq!(news(&catch_up_events(&world.state, &world.state)), []);
    assert_eq!(world.state.pool("p").unwrap().moved, version);
}

/// The replicas of group `g` that serve reads of pool `p`.
fn set_readable(ports: &[u16]) -> Command {
    let replicas = ports.iter().map(|port| at(*port)).collect();
    Command::SetReadable { pools: BTreeMap::from([(pool_name("p"), BTreeMap::from([(name("g"), replicas)]))]) }
}

/// Has the proxies of pool `p` read from replicas.
fn read_from_replicas(world: &mut TestedState) {
    let on = world.state.pool("p").unwrap().changed;
    let mut reading = change("p", on, &["g", "h"]);
    let mut config = config(&["g", "h"]);
    config.reads.read_replicas = true;
    reading.pools.get_mut(&pool_name("p")).unwrap().config = Some(Arc::new(config));
    world.done(command(reading));
}

fn reads(world: &TestedState) -> TopologyReads {
    let pool = world.state.pool("p").unwrap();
    world.state.topology(pool).reads.unwrap()
}

#[test]
fn other_regions_make_a_new_version_of_the_replicas_for_reads() {
    let mut world = with_pool();
    read_from_replicas(&mut world);
    world.done(set_readable(&[2, 3]));
    world.done(Command::Raise { level: LEVEL });
    let apply = |network: &str, regions: &[&str]| {
        let regions = regions.iter().map(|region| ((*region).to_owned(), vec!["a".to_owned()]));
        command(FleetChange {
            file: Some(AppliedFile {
                zones: BTreeMap::from([("a".to_owned(), vec![network.to_owned()])]),
                regions: regions.collect(),
                ..AppliedFile::default()
            }),
            ..FleetChange::default()
        })
    };
    let everywhere = "0.0.0.0/0";
    assert_eq!(news(&world.done(apply(everywhere, &[]))), [], "zones alone are no regions");
    assert_eq!(reads(&world).regions, []);
    let version = world.pool_version("p");
    for (network, regions, region) in [
        (everywhere, &["bj"][..], "bj"),
        (everywhere, &["nj"], "nj"),
        ("192.0.2.0/24", &["nj"], ""),
        (everywhere, &[], ""),
    ] {
        let events = world.done(apply(network, regions));
        assert_eq!(news(&events), [("reads p".to_owned(), world.state.revision())]);
        let reads = reads(&world);
        let mut replicas = reads.replicas.values().flatten();
        assert!(replicas.all(|replica| replica.region == region), "{reads:?}");
        assert_eq!(news(&world.done(apply(network, regions))), [], "as it was");
    }
    assert_eq!(world.pool_version("p"), version, "no proxy that reads from primaries restarts");
}

#[test]
fn replicas_for_reads_have_a_version_of_their_own() {
    let mut world = with_pool();
    assert_eq!(news(&world.done(set_readable(&[2, 3]))), [], "no proxy of this pool reads from replicas");
    read_from_replicas(&mut world);
    let version = world.pool_version("p");
    // The primary and non-members are ignored as read replicas.
    let events = world.done(set_readable(&[1, 2, 3, 9]));
    let first = world.state.revision();
    assert_eq!(news(&events), [("reads p".to_owned(), first)]);
    assert_eq!((reads(&world).version, world.pool_version("p")), (first, version));
    assert_eq!(reads(&world).nearest_replicas("").values().next().unwrap(), &[at(2), at(3)].into());
    assert_eq!(news(&world.done(set_readable(&[2, 3]))), [], "as it was");
    let opened = world.open(2);
    world.done(opened);
    let events = world.done(world.complete(2));
    assert_eq!(news(&events).len(), 2, "the promoted one is no replica any more: {events:?}");
    assert_eq!(reads(&world).nearest_replicas("").values().next().unwrap(), &[at(3)].into());
    let on = world.state.pool("p").unwrap().changed;
    world.done(command(change("p", on, &["g"])));
    let pool = world.state.pool("p").unwrap();
    assert_eq!(world.state.topology(pool).reads, None);
}

#[test]
fn a_primary_that_is_reinstated_makes_no_new_version() {
    let mut world = with_pool();
    let first = world.pool_version("p");
    world.done(world.open(1));
    world.done(world.complete(1));
    assert_eq!(world.pool_version("p"), first);
}

#[test]
fn a_group_that_a_pool_uses_can_be_removed_only_with_the_pool_changed() {
    let mut world = with_pool();
    let remove = || Command::Remove { name: name("h") };
    assert_eq!(world.refused(remove()), Rejection::InPool(pool_name("p")));
    let on = world.state.pool("p").unwrap().changed;
    let created = world.group("h").created;
    let mut both = change("p", on, &["g"]);
    both.removed.insert(name("h"), created);
    world.done(command(both));
    assert!(world.state.group_named("h").is_none());
    assert!(world.state.pools_of(&name("h")).is_empty());
    let on = world.state.pool("p").unwrap().changed;
    world.done(command(change("p", on, &[])));
    world.done(Command::Remove { name: name("g") });
}

#[test]
fn what_has_changed_since_the_plan_is_not_overwritten() {
    let mut world = with_pool();
    let on = world.state.pool("p").unwrap().changed;
    assert_eq!(world.refused(command(change("p", 0, &["g"]))), Rejection::Moved, "it exists");
    assert_eq!(world.refused(command(change("q", on, &["g"]))), Rejection::Moved, "it is gone");
    assert_eq!(world.refused(command(change("p", on - 1, &["g"]))), Rejection::Moved);
    // A failover does not count as a change of the pool's configuration.
    let (group, on_group) = world.version();
    world.done(Command::Adopt {
        group,
        on: on_group,
        primary: at(2),
        proof: SwitchProof { run_id: run_id(2), lineage: None, fork: None },
        why: None,
    });
    world.done(command(change("p", on, &["g"])));
    let gone = FleetChange { removed: BTreeMap::from([(name("h"), 1)]), ..FleetChange::default() };
    assert_eq!(world.refused(command(gone)), Rejection::Moved, "another group has the name");
}

#[test]
fn an_apply_is_done_as_a_whole_or_not_at_all() {
    let mut world = TestedState::with_group();
    let mut all = change("p", 0, &["g", "p-new"]);
    all.groups.insert(name("p-new"), new_group(11, &[12, 13]));
    let mut wrong = all.clone();
    wrong.groups.insert(name("z"), new_group(21, &[2]));
    assert_eq!(world.refused(command(wrong)), Rejection::AddressTaken(name("g")));
    assert!(world.state.group_named("p-new").is_none() && world.state.pool("p").is_none());
    let mut unknown = all.clone();
    unknown.groups.clear();
    assert_eq!(world.refused(command(unknown)), Rejection::NoSuchGroup);

    let events = world.done(command(all.clone()));
    assert_eq!(events.len(), 4, "+monitor, +slave for each replica, and +topology: {events:?}");
    let group = world.group("p-new");
    assert_eq!((group.primary, group.config.down_after_ms, group.config.quorum), (at(11), 3_000, 2));
    assert!(group.members[&at(12)].joining && !group.members[&at(11)].joining);
    let applied = AppliedGroup {
        instances: vec![at(11), at(12), at(13)],
        own: vec![Setting::DownAfterMs(3_000)].into(),
        ..AppliedGroup::default()
    };
    assert_eq!(world.state.applied(group.id).unwrap().as_ref(), &applied);
    assert_eq!(world.refused(command(all)), Rejection::Moved, "a second time");
}

/// Each has ten servers, and a group of two instances for each.
fn large_fleet(pools: u16) -> FleetChange {
    let mut change = FleetChange::default();
    let address = |number: u32, zone: u8| {
        let [_, _, high, low] = number.to_be_bytes();
        format!("10.{zone}.{high}.{low}:6379").parse().unwrap()
    };
    for pool in 0..pools {
        let mut servers = Vec::new();
        for server in 0..10_u32 {
            let number = u32::from(pool) * 10 + server;
            let group: GroupName = name(&format!("pool{pool:04}-server{server:03}"));
            let process = Some(run_id(pool));
            let new = NewGroup {
                primary: address(number, 1),
                instances: vec![(address(number, 1), None), (address(number, 2), process)],
                ..new_group(1, &[])
            };
            change.groups.insert(group.clone(), new);
            let name = ServerName::new(&format!("server{server:03}")).unwrap();
            let weight = 1;
            servers.push(PoolServer { name, weight, group });
        }
        let config = Some(Arc::new(PoolConfig::new(RingConfig::default(), servers)));
        change.pools.insert(pool_name(&format!("pool{pool:04}")), PoolChange { on: 0, config });
    }
    change
}

/// One entry goes to every node while the leader must not be silent.
#[test]
fn ten_thousand_groups_in_a_thousand_pools_are_one_entry() {
    let change = large_fleet(1_000);
    let bytes = rmp_serde::to_vec_named(&change).unwrap().len();
    assert!(bytes < 4 << 20, "{bytes} bytes");
    let mut state = State::default();
    let entry = cfgserver_state::Entry::new(command(change), cfgserver_model::Timestamp(1));
    let started = cfgserver_test_support::now();
    let applied = cfgserver_state::apply(&mut state, &entry);
    println!("applied in {:?}, {bytes} bytes", started.elapsed());
    assert!(!matches!(applied.outcome, cfgserver_state::CommandOutcome::Rejected(_)));
    assert_eq!((state.group_count(), state.pool_count()), (10_000, 1_000));
}
