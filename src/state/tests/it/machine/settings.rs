//! Settings: those of a group, and those that are not of one.

use std::collections::BTreeMap;

use cfgserver_model::{AutoFailover, ClusterId, FailoverKind, InitialDefaults, Setting, Timestamp};
use cfgserver_state::testing::nodes;
use cfgserver_state::{Command, INITIAL_DEFAULTS_LEVEL, LEVEL, Rejection, SharedSetting, State};

use super::{TestedState, at, kinds, monitor, name};

fn set(settings: Vec<Setting>) -> Command {
    let name = name("g");
    Command::Set { name, settings }
}

fn rename(command: &str, to: &str) -> Setting {
    let (command, to) = (command.to_owned(), to.to_owned());
    Setting::RenameCommand { command, to }
}

fn announce(node: u64, host: &str) -> SharedSetting {
    let host = host.to_owned();
    SharedSetting::AnnounceHost { node, host }
}

/// What is read back from the records of a state is that state.
fn survives(state: &State) {
    let records = state.all_records().into_iter();
    let records: BTreeMap<_, _> = records.map(|record| (record.key, record.value.unwrap())).collect();
    assert_eq!(State::from_records(records).unwrap(), *state);
}

#[test]
fn a_renamed_command_has_one_name_whatever_its_case_and_the_same_name_takes_it_back() {
    let mut world = TestedState::with_group();
    let renamed = |world: &TestedState| world.group("g").config.renamed;
    let events = world.done(set(vec![rename("CONFIG", "guessme"), rename("slaveof", "follow")]));
    assert_eq!(kinds(&events), ["Set", "Set"]);
    world.done(set(vec![rename("Config", "other")]));
    let pairs = [("config", "other"), ("slaveof", "follow")];
    let pairs: BTreeMap<String, String> = pairs.map(|(a, b)| (a.to_owned(), b.to_owned())).into();
    assert_eq!(renamed(&world), pairs);
    survives(&world.state);
    world.done(set(vec![rename("config", "CONFIG"), rename("SLAVEOF", "slaveof")]));
    assert!(renamed(&world).is_empty());
    assert_eq!(world.refused(set(vec![rename("", "x")])), Rejection::Invalid);
    assert_eq!(world.refused(set(vec![rename("x", "")])), Rejection::Invalid);
    let many = (0..=256).map(|number| rename(&format!("c{number}"), "x")).collect();
    assert_eq!(world.refused(set(many)), Rejection::Invalid, "they are bounded");
}

#[test]
fn scripts_are_kept_and_an_empty_one_is_none() {
    let mut world = TestedState::with_group();
    world.done(set(vec![
        Setting::NotificationScript("/bin/a".to_owned()),
        Setting::ClientReconfigScript("/bin/b".to_owned()),
    ]));
    let config = world.group("g").config;
    assert_eq!((config.notification_script.as_str(), config.client_reconfig_script.as_str()), ("/bin/a", "/bin/b"));
    survives(&world.state);
    world.done(set(vec![Setting::NotificationScript(String::new())]));
    assert_eq!(world.group("g").config.notification_script, "");
}

#[test]
fn a_new_group_begins_with_the_settings_of_its_monitor_and_a_repeat_changes_none() {
    let mut world = TestedState::default();
    let with = |ms: u64| {
        let Command::Monitor { name, primary, quorum, .. } = monitor("g", 1, 2) else { unreachable!() };
        let settings = vec![Setting::DownAfterMs(ms)];
        Command::Monitor { host: None, name, primary, quorum, settings }
    };
    world.done(with(500));
    assert_eq!(world.group("g").config.down_after_ms, 500);
    assert_eq!(world.group("g").primary, at(1));
    world.done(with(700));
    assert_eq!(world.group("g").config.down_after_ms, 500);
    let mut other = TestedState::default();
    assert_eq!(other.refused(with(0)), Rejection::Invalid);
}

#[test]
fn what_a_node_announces_goes_with_the_node() {
    let mut world = TestedState::with_group();
    world.done(nodes(&[1, 2]));
    let share = |settings| Command::Share { settings };
    let before = world.state.revision();
    world.done(share(vec![
        announce(2, "db"),
        SharedSetting::AnnouncePort { node: 2, port: 7000 },
        SharedSetting::ResolveHostnames(true),
        SharedSetting::AnnounceHostnames(true),
    ]));
    assert_eq!(world.state.revision(), before + 1);
    let shared = world.state.header().shared.clone();
    assert!(shared.resolve_hostnames && shared.announce_hostnames);
    let announced: Vec<_> = shared.announced.iter().collect();
    assert_eq!(announced.len(), 1, "{announced:?}");
    assert_eq!((announced[0].1.host.as_str(), announced[0].1.port), ("db", 7000));
    survives(&world.state);
    let unknown = share(vec![SharedSetting::ResolveHostnames(false), announce(3, "nobody")]);
    assert_eq!(world.refused(unknown), Rejection::Invalid, "all or nothing");
    world.done(share(vec![SharedSetting::ResolveHostnames(true)]));
    assert_eq!(world.state.revision(), before + 1, "nothing changed");
    let mut elsewhere = nodes(&[1, 2]);
    if let Command::Nodes { nodes } = &mut elsewhere {
        nodes.get_mut(&1).unwrap().address = "10.0.0.9:26379".to_owned();
        nodes.get_mut(&2).unwrap().address = "10.0.0.9:26380".to_owned();
    }
    // Only node 1 gets an event: clients see node 2 at its announced address, whatever its peer address is.
    let events = world.done(elsewhere);
    assert_eq!(kinds(&events), ["NodeMoved"]);
    world.done(nodes(&[1]));
    assert!(world.state.header().shared.announced.is_empty());
    world.done(nodes(&[1, 4]));
    world.done(share(vec![announce(4, "x")]));
    world.done(share(vec![announce(4, "")]));
    assert!(world.state.header().shared.announced.is_empty());
}

/// The log's own time decides, which does not go back with a wall clock.
#[test]
fn no_automatic_failover_is_opened_while_it_is_off_and_an_operator_may() {
    let mut world = TestedState::with_group();
    let open = |world: &TestedState, kind| match world.open(2) {
        Command::OpenFailover { group, on, candidate, run_id, votes, silent_ms: None, .. } => Command::OpenFailover {
            group,
            on,
            kind,
            votes,
            silent_ms: None,
            candidate,
            run_id,
            check: Default::default(),
            gap_ms: None,
            cutoffs: BTreeMap::new(),
            why: None,
        },
        other => other,
    };
    let events = world.done(set(vec![Setting::Automatic(AutoFailover::Off)]));
    assert_eq!(kinds(&events), ["Set"]);
    survives(&world.state);
    for kind in [FailoverKind::Automatic, FailoverKind::Emptied] {
        let refused = open(&world, kind);
        assert_eq!(world.refused(refused), Rejection::Invalid, "{kind:?}");
    }
    let end = Timestamp(world.now + 10);
    world.done(set(vec![Setting::Automatic(AutoFailover::OffUntil(end))]));
    survives(&world.state);
    let early = open(&world, FailoverKind::Automatic);
    assert_eq!(world.refused(early), Rejection::Invalid);
    world.now = end.0;
    world.done(Command::Noop);
    world.now = 1;
    let mut later = world.state.clone();
    let opened = cfgserver_state::apply(
        &mut later,
        &cfgserver_state::Entry::new(open(&world, FailoverKind::Automatic), Timestamp(1)),
    );
    assert!(!opened.events.is_empty(), "it was over before the clock went back");
    world.done(set(vec![Setting::Automatic(AutoFailover::Off)]));
    let asked = open(&world, FailoverKind::Operator);
    world.done(asked);
}

fn found(defaults: InitialDefaults) -> Command {
    Command::Found { cluster: ClusterId("c".into()), level: LEVEL, protected: false, defaults }
}

/// Returns down-after of the group `g`, and where it comes from.
fn down_after(world: &TestedState) -> (u64, String) {
    let group = world.group("g");
    let source = world.state.source(&group, &cfgserver_model::settings::DOWN_AFTER);
    (group.config.down_after_ms, source.to_string())
}

#[test]
fn the_first_group_inherits_the_initial_defaults_unless_it_has_its_own_value() {
    let mut world = TestedState::default();
    world.done(found(InitialDefaults::recommended()));
    world.done(monitor("g", 1, 2));
    assert_eq!(down_after(&world), (5_000, "initial-defaults".to_owned()));
    assert_eq!(world.group("g").config.refused_after_ms, 1_000);
    world.done(set(vec![Setting::DownAfterMs(30_000)]));
    assert_eq!(down_after(&world), (30_000, "own".to_owned()));
    world.done(set(vec![Setting::Inherit("down-after-milliseconds".into())]));
    assert_eq!(down_after(&world), (5_000, "initial-defaults".to_owned()));
}

#[test]
fn initial_defaults_without_a_time_for_a_busy_primary_get_one_that_is_not_recorded() {
    let busy_ms = |world: &TestedState| world.state.config_in_force(&world.group("g")).busy_down_after_ms;
    let mut world = TestedState::default();
    world.done(found(defaults_of_level_10()));
    world.done(monitor("g", 1, 2));
    assert_eq!(busy_ms(&world), 30_000);
    assert_eq!(world.group("g").config.busy_down_after_ms, 0, "older nodes compute the same record");
    assert_eq!(world.state.header().level, INITIAL_DEFAULTS_LEVEL, "the rollback period continues");

    world.done(set(vec![Setting::DownAfterMs(5_000)]));
    assert_eq!(busy_ms(&world), 0, "a down-after of the user has Sentinel's meaning");
    world.done(set(vec![Setting::Inherit("down-after-milliseconds".into())]));
    assert_eq!(busy_ms(&world), 30_000);
    world.done(Command::Raise { level: LEVEL });
    world.done(set(vec![Setting::BusyDownAfterMs(0)]));
    assert_eq!(busy_ms(&world), 0);
}

#[test]
fn a_group_from_before_the_bootstrap_entry_gets_the_initial_defaults() {
    let mut world = TestedState::default();
    world.done(Command::Raise { level: 3 });
    world.done(monitor("g", 1, 2));
    world.done(found(InitialDefaults::recommended()));
    assert_eq!(down_after(&world).0, 5_000);
}

#[test]
fn only_the_first_bootstrap_entry_sets_initial_defaults_and_a_recovery_keeps_them() {
    let (none, some) = (InitialDefaults::default(), InitialDefaults::recommended());
    let older = defaults_of_level_10();
    for (first, second, level) in [(&none, &some, 1), (&older, &none, INITIAL_DEFAULTS_LEVEL), (&some, &none, 11)] {
        let mut world = TestedState::default();
        world.done(found(first.clone()));
        world.done(found(second.clone()));
        assert_eq!(world.state.header().level, level, "a raised level ends the rollback period");
        let recovered = world.state.rebootstrapped(1, Timestamp(9));
        assert_eq!(recovered.header().initial_defaults, *first);
    }
}

fn defaults_of_level_10() -> InitialDefaults {
    "down-after-milliseconds=5000,refused-after-milliseconds=1000".parse().unwrap()
}
