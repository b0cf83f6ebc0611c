//! What there is to do, and what is refused.

use cfgserver_model::Timestamp;
use cfgserver_model::settings::{SentinelRepresentation, TABLE, sample};

use super::*;

#[test]
fn every_setting_that_a_sentinel_has_is_exported_and_imported_again() {
    let config = sample::everything_changed();
    let value = |row: &&'static cfgserver_model::settings::SettingSpec| {
        (row.name, (row.value)(&config, Timestamp(0)).to_string())
    };
    let values: Vec<_> = TABLE.iter().map(value).collect();
    let values: Vec<_> = values.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let cluster = |settings: &[(&str, &str)]| ClusterState {
        electorate: 9,
        runs_scripts: true,
        ..having("a", "10.0.0.1:6379", settings)
    };
    let text = export(&cluster(&values));
    let options = ImportOptions::default();
    assert_eq!(change(&text, &cluster(&values), &options), ImportChange::Nothing);
    let ImportChange::Set(changes) = change(&text, &cluster(&[]), &options) else {
        panic!("{text}");
    };
    let taken: BTreeSet<_> = changes.iter().map(|change| change.option).collect();
    let known = TABLE.iter().filter(|row| row.in_sentinel != SentinelRepresentation::Unknown && !row.is_secret);
    assert_eq!(taken, known.map(|row| row.name).collect());
}

#[test]
fn what_the_cluster_has_already_is_nothing_to_do() {
    let present = having("a", "10.0.0.1:6379", &[]);
    assert_eq!(change(ONE, &present, &ImportOptions::default()), ImportChange::Nothing);
    assert_eq!(change(ONE, &present, &in_mode(GroupMode::Manage)), ImportChange::Nothing);
}

#[test]
fn only_settings_that_differ_are_set() {
    let present = having("a", "10.0.0.1:6379", &[("quorum", "3"), ("failover-timeout", "5")]);
    let plan = ImportPlan::new(&parsed(ONE), &present, &in_mode(GroupMode::Observe));
    let request = "SENTINEL SET a quorum 2 mode observe failover-timeout 180000";
    assert_eq!(plan.groups[0].requests(), [request.split(' ').collect::<Vec<_>>()]);
    assert!(
        plan.to_text().contains("~ a: set\n    quorum 3 -> 2, mode manage -> observe, failover-timeout 5 -> 180000\n"),
        "{}",
        plan.to_text()
    );
}

#[test]
fn names_of_commands_are_compared_set_and_taken_back() {
    let text = format!("{ONE}sentinel rename-command a CONFIG mine\nsentinel rename-command a slaveof obey\n");
    let same = having("a", "10.0.0.1:6379", &[("rename-command", "config=mine,slaveof=obey")]);
    assert_eq!(change(&text, &same, &ImportOptions::default()), ImportChange::Nothing);
    let other = having("a", "10.0.0.1:6379", &[("rename-command", "client=x,config=yours")]);
    let plan = ImportPlan::new(&parsed(&text), &other, &ImportOptions::default());
    let request = "SENTINEL SET a rename-command client client rename-command config mine rename-command slaveof obey";
    assert_eq!(plan.groups[0].requests(), [request.split(' ').collect::<Vec<_>>()]);
    let none = parsed(ONE);
    assert!(ImportPlan::new(&none, &other, &ImportOptions::default()).is_done(), "what the file does not say is left");
    let faults = parse_conf(format!("{ONE}sentinel rename-command a config \"\"").as_bytes()).unwrap_err();
    assert_eq!(faults[0].to_string(), "line 2: rename-command: a name is empty");
}

#[test]
fn scripts_are_taken_over_where_the_nodes_run_them() {
    let text = format!("{ONE}sentinel notification-script a /bin/true\nsentinel client-reconfig-script a /bin/x\n");
    let mut present = having("a", "10.0.0.1:6379", &[("notification-script", "/bin/true")]);
    let plan = ImportPlan::new(&parsed(&text), &present, &ImportOptions::default());
    assert!(plan.is_done(), "{}", plan.to_text());
    assert!(plan.to_text().contains("note: client-reconfig-script is not imported"), "{}", plan.to_text());
    present.runs_scripts = true;
    let plan = ImportPlan::new(&parsed(&text), &present, &ImportOptions::default());
    let request = "SENTINEL SET a client-reconfig-script /bin/x";
    assert_eq!(plan.groups[0].requests(), [request.split(' ').collect::<Vec<_>>()]);
}

#[test]
fn what_is_written_down_can_be_read_again() {
    let settings = [("rename-command", "config=mine,slaveof=obey"), ("notification-script", "/opt/my script")];
    let mut present = having("a", "10.0.0.1:6379", &settings);
    present.runs_scripts = true;
    let plan = ImportPlan::new(&parsed(&export(&present)), &present, &ImportOptions::default());
    assert!(plan.is_done(), "{}", plan.to_text());
}

#[test]
fn a_group_keeps_its_mode_until_one_is_asked_for_and_a_new_one_observes() {
    let mode_of = |change: &ImportChange| match change {
        ImportChange::Monitor(new) => new.settings[0].1.to_string(),
        other => panic!("{other:?}"),
    };
    assert_eq!(mode_of(&change(ONE, &empty(3), &ImportOptions::default())), "observe");
    assert_eq!(mode_of(&change(ONE, &empty(3), &in_mode(GroupMode::Manage))), "manage");
    let observing = having("a", "10.0.0.1:6379", &[("mode", "observe")]);
    assert_eq!(change(ONE, &observing, &ImportOptions::default()), ImportChange::Nothing);
    let plan = ImportPlan::mode_only(&observing, GroupMode::Manage, &ImportOptions::default());
    assert_eq!(plan.groups[0].requests(), [["SENTINEL", "SET", "a", "mode", "manage"]]);
    assert!(ImportPlan::mode_only(&observing, GroupMode::Observe, &ImportOptions::default()).is_done());
}

#[test]
fn a_password_that_is_there_is_left_unless_it_shall_be_set() {
    let text = format!("{ONE}sentinel auth-pass a hush\n");
    let bare = having("a", "10.0.0.1:6379", &[]);
    assert!(
        matches!(change(&text, &bare, &ImportOptions::default()), ImportChange::Set(changes) if changes.len() == 1)
    );
    let set = having("a", "10.0.0.1:6379", &[("auth-pass", "******")]);
    let plan = ImportPlan::new(&parsed(&text), &set, &ImportOptions::default());
    assert!(plan.is_done() && plan.to_text().contains("cannot be compared"), "{}", plan.to_text());
    let options = ImportOptions { secrets: SecretPolicy::Overwrite, ..ImportOptions::default() };
    let plan = ImportPlan::new(&parsed(&text), &set, &options);
    assert!(!plan.is_done() && plan.is_done_but_for_secrets());
    assert_eq!(plan.groups[0].requests(), [["SENTINEL", "SET", "a", "auth-pass", "hush"]]);
    assert!(plan.to_text().contains("auth-pass ****** -> ******") && !plan.to_text().contains("hush"));
}

#[test]
fn a_password_from_elsewhere_is_for_groups_without_one() {
    let options = ImportOptions {
        auth: vec![
            ("auth-user", ImportValue::Plain("u".to_owned())),
            ("auth-pass", ImportValue::Secret("p".to_owned())),
        ],
        ..ImportOptions::default()
    };
    let words = |text: &str| ImportPlan::new(&parsed(text), &empty(3), &options).groups[0].requests()[0].join(" ");
    assert!(words(ONE).ends_with("auth-user u auth-pass p"));
    let own = words(&format!("{ONE}sentinel auth-pass a own"));
    assert!(own.contains("auth-pass own") && !own.contains("auth-user"), "{own}");
}

#[test]
fn a_group_elsewhere_is_refused_unless_it_shall_be_replaced() {
    let replica = having("a", "10.0.0.7:6379", &[]);
    let ImportChange::Refused(why) = change("sentinel monitor a 10.9.9.9 6379 2", &replica, &ImportOptions::default())
    else {
        panic!("not refused");
    };
    assert!(
        why.contains("10.0.0.7:6379") && why.contains("a replica in the cluster") && why.contains("--replace"),
        "{why}"
    );
    let ImportChange::Refused(why) = change(ONE, &replica, &ImportOptions::default()) else {
        panic!("not refused");
    };
    assert!(why.contains("does not know"), "{why}");
    let options = ImportOptions { replace: true, ..ImportOptions::default() };
    let plan = ImportPlan::new(&parsed(ONE), &replica, &options);
    let requests = plan.groups[0].requests();
    assert_eq!(requests[0], ["SENTINEL", "REMOVE", "a"]);
    assert!(requests[1].join(" ").starts_with("CFG MONITOR a 10.0.0.1 6379 2 mode manage "), "{requests:?}");
    let guarded = having("a", "10.0.0.7:6379", &[("auth-pass", "******")]);
    assert!(matches!(change(ONE, &guarded, &options), ImportChange::Refused(why) if why.contains("would lose")));
}

#[test]
fn a_host_name_is_taken_over_as_one() {
    const NAMED: &str = "sentinel monitor a Redis.example.com 6379 2";
    let plan = ImportPlan::new(&parsed(NAMED), &empty(3), &ImportOptions::default());
    let requests = plan.groups[0].requests();
    assert_eq!(requests[0].join(" "), "SENTINEL CONFIG SET resolve-hostnames yes");
    let monitor = "CFG MONITOR a redis.example.com 6379 2 mode observe ";
    assert!(requests[1].join(" ").starts_with(monitor), "{requests:?}");
    let mut present = having("a", "10.0.0.1:6379", &[("quorum", "2")]);
    assert!(
        matches!(change(NAMED, &present, &ImportOptions::default()), ImportChange::Refused(_)),
        "it may be anybody"
    );
    let standing = present.groups.values_mut().next().unwrap();
    standing.host = "redis.example.com".to_owned();
    assert!(matches!(change(NAMED, &present, &ImportOptions::default()), ImportChange::Nothing));
    assert!(matches!(change(ONE, &present, &ImportOptions::default()), ImportChange::Nothing), "by its address");
    let written = crate::import::export(&present);
    assert!(written.contains("\nsentinel monitor a redis.example.com 6379 2\n"), "{written}");
    assert!(written.contains("sentinel resolve-hostnames yes\n"));
}

#[test]
fn what_the_cluster_cannot_have_is_refused() {
    let refused = |text: &str, present: &ClusterState| match change(text, present, &ImportOptions::default()) {
        ImportChange::Refused(why) => why,
        other => panic!("{other:?}"),
    };
    let other = having("b", "10.0.0.1:6379", &[]);
    assert_eq!(refused(ONE, &other), "10.0.0.1:6379 belongs to group b in the cluster");
    let replica = refused("sentinel monitor a 10.9.9.9 6379 2", &other);
    assert_eq!(replica, "10.9.9.9:6379 belongs to group b in the cluster");
    let both = format!("{ONE}sentinel monitor b 10.0.0.1 6379 2");
    let plan = ImportPlan::new(&parsed(&both), &empty(3), &ImportOptions::default());
    assert!(plan.is_refused());
    assert!(matches!(&plan.groups[0].change, ImportChange::Monitor(new) if new.replaces.is_none()));
    assert!(
        matches!(&plan.groups[1].change, ImportChange::Refused(why) if why.contains("group a has the same address"))
    );
}

#[test]
fn a_quorum_is_kept_unless_the_nodes_cannot_reach_it() {
    let quorum = |wanted: u32, nodes: u32| {
        let text = format!("sentinel monitor a 10.0.0.1 6379 {wanted}");
        let plan = ImportPlan::new(&parsed(&text), &empty(nodes), &ImportOptions::default());
        let ImportChange::Monitor(new) = &plan.groups[0].change else { panic!() };
        (new.quorum, plan.groups[0].notes.len())
    };
    assert_eq!([quorum(1, 3), quorum(2, 3), quorum(3, 5), quorum(1, 1)], [(1, 0), (2, 0), (3, 0), (1, 0)]);
    assert_eq!([quorum(4, 3), quorum(2, 1), quorum(9, 5)], [(2, 1), (1, 1), (3, 1)]);
    assert_eq!(quorum(3, 3), (3, 1), "kept, and told that no node may be down");
}

#[test]
fn only_the_groups_that_are_asked_for_are_planned() {
    let text = "sentinel monitor a-1 10.0.0.1 1 1\nsentinel monitor a-2 10.0.0.1 2 1\nsentinel monitor b 10.0.0.1 3 1";
    let options = |patterns: &[&str]| ImportOptions {
        only: patterns.iter().map(|pattern| (*pattern).to_owned()).collect(),
        ..ImportOptions::default()
    };
    let plan = ImportPlan::new(&parsed(text), &empty(1), &options(&["a-*"]));
    assert_eq!((plan.groups.len(), plan.left_out), (2, 1));
    assert!(plan.summary().ends_with("1 excluded"));
    let plan = ImportPlan::new(&parsed(text), &empty(1), &options(&["a-[2-9]", "b"]));
    assert_eq!(plan.groups.iter().map(|group| group.name.as_str()).collect::<Vec<_>>(), ["a-2", "b"]);
}

#[test]
fn a_new_group_keeps_the_timings_of_sentinel_in_a_cluster_with_initial_defaults() {
    let with_defaults = |cluster| ClusterState { has_initial_defaults: true, ..cluster };
    let options = ImportOptions::default();
    let plan = ImportPlan::new(&parsed(ONE), &with_defaults(empty(3)), &options);
    let request = plan.groups[0].requests().concat().join(" ");
    for timing in ["down-after-milliseconds 30000", "refused-after-milliseconds 0"] {
        assert!(request.contains(timing), "{request}");
    }
    // The import of an exported file must change nothing, although that file cannot have the setting.
    let opted_in = with_defaults(having("a", "10.0.0.1:6379", &[("refused-after-milliseconds", "1000")]));
    assert_eq!(change(&export(&opted_in), &opted_in, &options), ImportChange::Nothing);
}
