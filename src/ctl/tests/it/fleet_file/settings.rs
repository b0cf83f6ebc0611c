//! Settings that groups inherit, and own ones: what a plan shows, and what becomes of changes by hand.

use cfgserver_ctl::fleet_file::{PlanDetail, show_plan, to_toml};
use cfgserver_maintenance::fleet::{KnownFleet, current_fleet};
use cfgserver_model::pools::PoolName;
use cfgserver_model::{GroupName, InitialDefaults, Setting};
use cfgserver_protocol::{Fleet, FleetRequest};
use cfgserver_state::testing::nodes;
use cfgserver_state::{Command, FleetChange, LEVEL, SettingSource};

use super::good;
use super::plans::{Cluster, FLEET, request};

fn shown(cluster: &Cluster, request: &FleetRequest) -> String {
    let (plan, _) = cluster.plan(request);
    assert_eq!(plan.refused, [], "{plan:?}");
    show_plan(&plan, "fleet.toml", PlanDetail::Short)
}

fn set(cluster: &mut Cluster, group: &str, setting: Setting) {
    let (name, settings) = (name(group), vec![setting]);
    cluster.done(Command::Set { name, settings });
}

fn name(group: &str) -> GroupName {
    GroupName::new(group).unwrap()
}

fn down_after(cluster: &Cluster, group: &str) -> u64 {
    cluster.state.group_named(group).unwrap().config.down_after_ms
}

fn with_defaults(ms: u64) -> String {
    format!("[defaults]\ndown-after-milliseconds = {ms}\n{FLEET}")
}

#[test]
fn a_default_reaches_the_groups_that_have_no_value_of_their_own() {
    let mut cluster = Cluster::new();
    cluster.apply(&with_defaults(3_000));
    set(&mut cluster, "sigma-server002", Setting::DownAfterMs(60_000));
    let text = shown(&cluster, &request(&with_defaults(5_000)));
    let line = "~ defaults: down-after-milliseconds 3000 -> 5000\n    1 group changes; 1 keeps 60000 (set in sigma-server002)\n";
    assert!(text.contains(line), "{text}");
    assert!(text.contains("1 setting to change. 0 groups to change"), "{text}");
    assert!(text.contains("sigma-server002   down-after-milliseconds 5000 -> 60000"), "{text}");
    cluster.apply(&with_defaults(5_000));
    assert_eq!(["sigma-server001", "sigma-server002"].map(|group| down_after(&cluster, group)), [5_000, 60_000]);
    // Taken back by hand, it is inherited again.
    set(&mut cluster, "sigma-server002", Setting::Inherit("down-after-milliseconds".into()));
    assert_eq!(down_after(&cluster, "sigma-server002"), 5_000);
    let (plan, change) = cluster.plan(&request(&with_defaults(5_000)));
    assert_eq!((plan.changes.len(), plan.kept.len(), change), (0, 0, FleetChange::default()));
}

#[test]
fn a_file_overrides_the_initial_defaults_and_never_deletes_them() {
    let mut cluster = Cluster::bootstrapped(LEVEL, InitialDefaults::recommended());
    cluster.apply(FLEET);
    assert_eq!(down_after(&cluster, "sigma-server001"), 5_000);
    let exported = to_toml(&current_fleet(&cluster.state));
    assert!(!exported.contains("-after-"), "{exported}");
    for file in [FLEET, &exported] {
        let text = shown(&cluster, &request(file));
        assert!(!text.contains("-after-"), "{text}");
    }
    for (file, change, ms) in [
        (with_defaults(30_000), "5000 -> 30000", 30_000),
        (format!("[defaults]\nparallel-syncs = 1\n{FLEET}"), "30000 -> 5000", 5_000),
    ] {
        let text = shown(&cluster, &request(&file));
        let line = format!("~ defaults: down-after-milliseconds {change}\n    2 groups change\n");
        assert!(text.contains(&line), "{text}");
        cluster.apply(&file);
        let config = &cluster.state.group_named("sigma-server001").unwrap().config;
        assert_eq!((config.down_after_ms, config.refused_after_ms), (ms, 1_000));
    }
}

#[test]
fn a_plan_without_groups_shows_the_initial_default_that_the_file_replaces() {
    let mut cluster = Cluster::bootstrapped(LEVEL, InitialDefaults::recommended());
    cluster.apply("[defaults]\nparallel-syncs = 2");
    let text = shown(&cluster, &request("[defaults]\ndown-after-milliseconds = 3000"));
    assert!(text.contains("down-after-milliseconds 5000 -> 3000"), "{text}");
}

#[test]
fn the_built_in_value_set_by_hand_differs_from_an_initial_default() {
    let mut cluster = Cluster::bootstrapped(LEVEL, InitialDefaults::recommended());
    cluster.apply(FLEET);
    set(&mut cluster, "sigma-server002", Setting::DownAfterMs(30_000));
    let text = shown(&cluster, &request(FLEET));
    assert!(text.contains("down-after-milliseconds 5000 -> 30000"), "{text}");
    let updated = KnownFleet::of(&cluster.state).desired_state(&good(FLEET).fleet);
    let own = &updated.groups[&name("sigma-server002")].own.settings;
    assert!(own.contains(&Setting::DownAfterMs(30_000)), "{own:?}");
}

#[test]
fn a_pool_passes_its_settings_on_and_a_group_has_the_last_word() {
    let mut cluster = Cluster::new();
    let pool = "[pools.sigma]\ndown-after-milliseconds = 2000\nparallel-syncs = 2";
    let own = "\n[groups.sigma-server002]\ndown-after-milliseconds = 1000";
    let text = with_defaults(3_000).replace("[pools.sigma]", pool) + own;
    cluster.apply(&text);
    assert_eq!(["sigma-server001", "sigma-server002"].map(|group| down_after(&cluster, group)), [2_000, 1_000]);
    let group = cluster.state.group_named("sigma-server002").unwrap();
    let source = |name: &str| {
        let row = cfgserver_model::settings::find(name.as_bytes()).unwrap();
        cluster.state.source(group, row).to_string()
    };
    assert_eq!(source("down-after-milliseconds"), "own");
    assert_eq!(source("parallel-syncs"), "pool sigma");
    assert_eq!(source("failover-timeout"), SettingSource::BuiltIn.to_string());
    // Without them in the file, the value of the next level counts again.
    let text = shown(&cluster, &request(&with_defaults(3_000)));
    assert!(text.contains("~ pool sigma: parallel-syncs 2 -> 1\n    2 groups change\n"), "{text}");
    assert!(text.contains("~ group sigma-server002: down-after-milliseconds 1000 -> 3000"), "{text}");
    cluster.apply(&with_defaults(3_000));
    assert_eq!(["sigma-server001", "sigma-server002"].map(|group| down_after(&cluster, group)), [3_000; 2]);
}

#[test]
fn a_value_that_changed_in_the_cluster_and_in_the_file_needs_a_decision() {
    let mut cluster = Cluster::new();
    let with = |ms: u64| format!("{FLEET}\n[groups.sigma-server001]\ndown-after-milliseconds = {ms}");
    cluster.apply(&with(3_000));
    set(&mut cluster, "sigma-server001", Setting::DownAfterMs(60_000));
    let mut wanted = request(&with(5_000));
    let (code, text) = cluster.refusal(&wanted);
    assert!(code == "CONFLICT" && text.contains("it is 60000, but the file has 5000"), "{text}");
    wanted.overwrite = true;
    cluster.apply_request(&wanted);
    assert_eq!(down_after(&cluster, "sigma-server001"), 5_000);
    // What was only changed by hand is set back by the same word.
    set(&mut cluster, "sigma-server001", Setting::DownAfterMs(60_000));
    cluster.apply_request(&wanted);
    assert_eq!(down_after(&cluster, "sigma-server001"), 5_000);
}

#[test]
fn one_pool_can_be_first_to_get_a_new_default() {
    let mut cluster = Cluster::new();
    let other = "\n[groups.other]\ninstances = [\"10.3.0.1:1\"]";
    cluster.apply(&(with_defaults(3_000) + other));
    let all = request(&(with_defaults(5_000) + other));
    let first = FleetRequest { only: vec!["sigma".to_owned()], ..all.clone() };
    cluster.apply_request(&first);
    assert_eq!(["sigma-server001", "other"].map(|group| down_after(&cluster, group)), [5_000, 3_000]);
    let text = shown(&cluster, &all);
    assert!(text.contains("down-after-milliseconds 3000 -> 5000\n    1 group changes\n"), "{text}");
    cluster.apply_request(&all);
    assert_eq!(cluster.plan(&all).1, FleetChange::default());
    assert!(cluster.state.pool("sigma").unwrap().own.is_empty(), "it inherits the value now");
}

#[test]
fn a_new_group_that_is_applied_by_itself_has_the_defaults_of_the_file() {
    let mut cluster = Cluster::new();
    let text = with_defaults(3_000) + "\n[groups.other]\ninstances = [\"10.3.0.1:1\"]";
    let all = request(&text);
    let only = FleetRequest { only: vec!["other".to_owned()], ..all.clone() };
    cluster.apply_request(&only);
    assert_eq!((cluster.state.group_count(), down_after(&cluster, "other")), (1, 3_000));
    cluster.apply_request(&all);
    assert_eq!(down_after(&cluster, "other"), 3_000);
    assert_eq!(cluster.plan(&all).1, FleetChange::default());
}

#[test]
fn a_plan_is_refused_when_the_defaults_changed_after_it() {
    let mut cluster = Cluster::new();
    cluster.apply(&with_defaults(3_000));
    let planned = FleetRequest { revision: Some(cluster.state.revision()), ..request(&with_defaults(5_000)) };
    cluster.apply(&with_defaults(4_000));
    let (code, text) = cluster.refusal(&planned);
    assert!(code == "CONFLICT" && text.contains("the defaults"), "{text}");
    let revision = Some(cluster.state.revision());
    cluster.apply_request(&FleetRequest { revision, ..planned });
    assert_eq!(down_after(&cluster, "sigma-server001"), 5_000);
}

#[test]
fn an_old_file_does_not_take_back_what_no_group_shows_yet() {
    let mut cluster = Cluster::new();
    let with = |policy: &str| format!("[defaults.redis]\nmaxmemory-policy = \"{policy}\"\n{FLEET}");
    cluster.apply(&with("noeviction"));
    cluster.apply(&with("allkeys-lru"));
    // No instance answers CONFIG GET, so that none is known to change.
    let (code, text) = cluster.refusal(&request(&with("noeviction")));
    assert!(code == "CONFLICT" && text.contains("applied before"), "{text}");
}

#[test]
fn no_client_makes_groups_inherit_a_program() {
    let cluster = Cluster::new();
    let mut request = request(FLEET);
    request.fleet.defaults = vec![Setting::NotificationScript("/bin/true".to_owned())].into();
    let (_, refusal) = cluster.refusal(&request);
    assert!(refusal.contains("notification-script cannot be set in the file"), "{refusal}");
}

#[test]
fn only_settings_makes_no_groups() {
    let mut cluster = Cluster::new();
    cluster.apply(FLEET);
    let more = with_defaults(4_000) + "\n[groups.new]\ninstances = [\"10.3.0.1:1\"]";
    let only = FleetRequest { only: vec!["settings".to_owned()], ..request(&more) };
    cluster.apply_request(&only);
    assert_eq!((cluster.state.group_count(), down_after(&cluster, "sigma-server001")), (2, 4_000));
}

#[test]
fn groups_from_before_keep_their_values_until_a_file_has_them() {
    let mut cluster = Cluster::of_level(1);
    let monitor = |name: &str, port: u16| Command::Monitor {
        name: GroupName::new(name).unwrap(),
        primary: format!("10.4.0.1:{port}").parse().unwrap(),
        host: None,
        quorum: 2,
        settings: Vec::new(),
    };
    cluster.done(monitor("old", 1));
    set(&mut cluster, "old", Setting::DownAfterMs(7_000));
    cluster.raise();
    cluster.done(monitor("new", 2));
    cluster.apply(&with_defaults(3_000));
    assert_eq!(["old", "new"].map(|group| down_after(&cluster, group)), [7_000, 3_000]);
    let exported = current_fleet(&cluster.state);
    let (plan, _) = cluster.plan(&FleetRequest { fleet: exported.clone(), ..FleetRequest::default() });
    assert_eq!(plan.changes, [], "{}", to_toml(&exported));
    let again: Fleet = good(&to_toml(&exported)).fleet;
    assert_eq!(again.groups[&name("old")].own.settings, [Setting::Quorum(2), Setting::DownAfterMs(7_000)]);
}

#[test]
fn a_value_that_only_earlier_versions_took_is_exported_as_the_least_of_today() {
    let mut cluster = Cluster::of_level(1);
    let monitor = |name: &str, port: u16, ms: u64| Command::Monitor {
        name: GroupName::new(name).unwrap(),
        primary: format!("10.4.0.1:{port}").parse().unwrap(),
        host: None,
        quorum: 2,
        settings: vec![Setting::DownAfterMs(ms)],
    };
    let exported = |cluster: &Cluster| {
        let text = to_toml(&current_fleet(&cluster.state));
        assert!(text.contains("down-after-milliseconds = 10\n"), "{text}");
        assert_eq!(cluster.plan(&request(&text)).0.changes, [], "{text}");
    };
    cluster.done(monitor("tiny", 1, 3));
    cluster.raise();
    // The value of all groups is written as a default.
    exported(&cluster);
    cluster.done(monitor("other", 2, 7_000));
    exported(&cluster);
    assert_eq!(down_after(&cluster, "tiny"), 3);
}

#[test]
fn what_cfg_monitor_names_is_the_groups_own_until_it_is_taken_back() {
    let mut cluster = Cluster::new();
    cluster.apply(&with_defaults(3_000));
    let configure = |setting: Setting| Command::Configure {
        name: name("other"),
        primary: "10.4.0.1:1".parse().unwrap(),
        host: None,
        quorum: 2,
        settings: vec![setting],
    };
    let inherited = || Setting::Inherit("down-after-milliseconds".into());
    let is_own = |cluster: &Cluster| {
        let group = cluster.state.group_named("other").unwrap();
        group.own.has("down-after-milliseconds")
    };
    cluster.done(configure(Setting::DownAfterMs(9_000)));
    cluster.done(configure(inherited()));
    assert_eq!((down_after(&cluster, "other"), is_own(&cluster)), (3_000, false));
    cluster.done(configure(Setting::DownAfterMs(3_000)));
    assert!(is_own(&cluster), "the same value as the inherited one");
    let version = cluster.state.group_named("other").unwrap().version;
    cluster.done(configure(Setting::DownAfterMs(3_000)));
    assert_eq!(cluster.state.group_named("other").unwrap().version, version);
}

#[test]
fn a_group_with_its_own_names_of_commands_loses_the_inherited_ones() {
    let mut cluster = Cluster::new();
    let defaults = format!("[defaults]\nrename-command = {{ CONFIG = \"x\" }}\n{FLEET}");
    cluster.apply(&defaults);
    let own = format!("{defaults}\n[groups.sigma-server001]\nrename-command = {{ DEBUG = \"y\" }}");
    cluster.apply(&own);
    let renamed = &cluster.state.group_named("sigma-server001").unwrap().config.renamed;
    assert_eq!(renamed.keys().collect::<Vec<_>>(), ["debug"]);
    let (plan, change) = cluster.plan(&request(&own));
    assert_eq!((plan.kept.len(), change), (0, FleetChange::default()));
}

#[test]
fn a_file_that_ends_mode_observe_says_what_that_means() {
    let mut cluster = Cluster::new();
    cluster.apply(FLEET);
    let observed = format!("{FLEET}\n[groups.sigma-server001]\nmode = \"observe\"");
    cluster.apply(&observed);
    let text = shown(&cluster, &request(&with_defaults(3_000)));
    assert!(text.contains("1 group leaves observe mode"), "{text}");
}

#[test]
fn an_exported_file_that_takes_passwords_back_says_so() {
    let mut cluster = Cluster::new();
    let mut with_password = request(FLEET);
    with_password.fleet.defaults = vec![Setting::AuthPass("hush".to_owned().into())].into();
    cluster.apply_request(&with_password);
    let fleet = current_fleet(&cluster.state);
    let text = shown(&cluster, &FleetRequest { fleet, ..FleetRequest::default() });
    assert!(text.contains("2 groups have no auth-pass after this change"), "{text}");
}

#[test]
fn two_pools_of_a_group_have_to_agree() {
    let cluster = Cluster::new();
    let text = FLEET.replace("[pools.sigma]", "[pools.sigma]\nparallel-syncs = 2")
        + "\n[pools.tau]\nservers = [ { name = \"x\", group = \"sigma-server001\" } ]";
    let (_, refusal) = cluster.refusal(&request(&text));
    assert!(refusal.contains("disagree on parallel-syncs: set it in [groups.sigma-server001]"), "{refusal}");
}

#[test]
fn two_pools_of_a_group_cannot_have_two_passwords() {
    let cluster = Cluster::new();
    let text = FLEET.to_owned() + "\n[pools.tau]\nservers = [ { name = \"x\", group = \"sigma-server001\" } ]";
    let mut request = request(&text);
    for (pool, password) in [("sigma", "one"), ("tau", "two")] {
        let own = vec![Setting::AuthPass(password.to_owned().into())].into();
        request.fleet.pool_settings.insert(PoolName::new(pool).unwrap(), own);
    }
    let (_, refusal) = cluster.refusal(&request);
    assert!(refusal.contains("disagree on auth-pass"), "{refusal}");
}

/// A cluster of three nodes.
fn of_three() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.done(nodes(&[1, 2, 3]));
    cluster
}

fn quorums(cluster: &Cluster) -> [u32; 2] {
    ["sigma-server001", "sigma-server002"].map(|group| cluster.state.group_named(group).unwrap().config.quorum)
}

#[test]
fn a_quorum_that_is_taken_out_of_the_file_is_that_of_a_majority_again() {
    let mut cluster = of_three();
    cluster.apply(FLEET);
    assert_eq!(quorums(&cluster), [2, 2]);
    let defaults = |quorum: u32| format!("[defaults]\nquorum = {quorum}\n{FLEET}");
    let own = |quorum: u32| format!("{FLEET}\n[groups.sigma-server001]\nquorum = {quorum}");
    for (text, change, expected) in [
        (defaults(5), "~ defaults: quorum 5 -> 2\n    2 groups change\n", [5, 5]),
        (own(5), "~ group sigma-server001: quorum 5 -> 2\n", [5, 2]),
    ] {
        cluster.apply(&text);
        assert_eq!(quorums(&cluster), expected);
        let again = FleetRequest { revision: Some(cluster.state.revision()), ..request(FLEET) };
        let shown = shown(&cluster, &again);
        assert!(shown.contains(change), "{shown}");
        cluster.apply_request(&again);
        assert_eq!(quorums(&cluster), [2, 2]);
        assert_eq!(cluster.plan(&request(FLEET)).1, FleetChange::default());
    }
    cluster.apply(&defaults(3));
    assert_eq!(quorums(&cluster), [3, 3], "they still inherit it");
}

#[test]
fn a_plan_without_changes_names_groups_that_cannot_fail_over() {
    let mut cluster = of_three();
    let text = format!("[defaults]\nquorum = 4\n{FLEET}");
    cluster.apply(&text);
    let (plan, _) = cluster.plan(&request(&text));
    assert_eq!(plan.changes, []);
    let shown = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    assert!(shown.contains("2 groups require more votes (quorum) than the cluster's 3 nodes can cast"), "{shown}");
}
