//! Metrics of constructed fleets, read as Prometheus reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use cfgserver_api::view::{LeaderView, LocalKnowledge, SwitchCounts};
use cfgserver_model::pools::PoolName;
use cfgserver_model::{ClockReading, Instant, RedisClusterConfig, RedisClusterName, Setting};
use cfgserver_model::{LossCount, WriteLoss};
use cfgserver_state::{AppliedJoined, AppliedRedisCluster, Command, FleetChange, State};
use cfgserver_test_support::now;

use super::constructed::ConstructedFleet;

/// What the manual promises for 5,000 groups.
const BYTES_MAX: usize = 5 << 20;

impl LocalKnowledge for ConstructedFleet {
    fn as_leader(&self, _: &State, _: ClockReading, _: Instant) -> Option<LeaderView> {
        (self.node.leader == Some(self.node.id)).then(LeaderView::default)
    }
}

/// The values by their series, with the names of all metrics. Fails on text that Prometheus would refuse.
#[track_caller]
fn read(text: &str) -> (BTreeMap<&str, &str>, BTreeSet<&str>) {
    let (mut values, mut names) = (BTreeMap::new(), BTreeSet::new());
    let mut current = ("", "");
    for line in text.lines() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, help) = help.split_once(' ').unwrap();
            assert!(names.insert(name) && !help.is_empty(), "{line}");
            current.0 = name;
        } else if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (name, kind) = kind.split_once(' ').unwrap();
            assert_eq!(name, current.0);
            assert_eq!(kind == "counter", name.ends_with("_total"), "{line}");
            current.1 = kind;
        } else {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let name = series.split('{').next().unwrap();
            let suffix = name.strip_prefix(current.0).unwrap_or_else(|| panic!("{line}"));
            let is_part = current.1 == "histogram" && ["_bucket", "_sum", "_count"].contains(&suffix);
            assert!(suffix.is_empty() != (current.1 == "histogram") && (suffix.is_empty() || is_part), "{line}");
            assert!(value.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.'), "{line}");
            assert_eq!(values.insert(series, value), None, "{line}");
        }
    }
    (values, names)
}

fn project(path: &str) -> String {
    fs::read_to_string(cfgserver_test_support::repository::path(path)).unwrap()
}

#[test]
fn metrics_show_the_groups_that_lost_a_primary_or_a_copy_and_count_each_switch_once() {
    let mut fleet = ConstructedFleet::new(&[("orders".to_owned(), 40)]);
    fleet.keep_history();
    let mut counts = SwitchCounts::default();
    let switched = r#"cfgserver_failovers_total{reason="automatic",result="switched"}"#;
    let promoted = r#"cfgserver_failover_phase_seconds_count{phase="promote"}"#;
    let text = fleet.metrics(&mut counts);
    let (values, _) = read(&text);
    assert_eq!(values[r#"cfgserver_groups{health="ok"}"#], "40");
    assert_eq!((values[switched], values[promoted]), ("0", "0"));

    // The first host has an instance of 20 groups, the primaries of 10.
    fleet.lose_hosts(|ip| ip.to_string() == "10.1.0.1", 60_000);
    fleet.lose_primary("orders-server040", 10_000);
    for _ in 0..2 {
        let text = fleet.metrics(&mut counts);
        let (values, _) = read(&text);
        assert_eq!(values[r#"cfgserver_groups{health="one-copy"}"#], "20");
        assert_eq!(values[r#"cfgserver_groups{health="no-primary"}"#], "1");
        assert_eq!((values[switched], values[promoted]), ("10", "10"), "{text}");
        assert_eq!(values[r#"cfgserver_problems{kind="host-down"}"#], "1");
        assert_eq!(values[r#"cfgserver_problem_example{kind="no-primary",name="orders-server040"}"#], "1");
        assert_eq!(values[r#"cfgserver_instances{state="down"}"#], "21");
        assert_eq!(values[r#"cfgserver_group_primary_up{group="orders-server040"}"#], "0");
        assert_eq!(values[r#"cfgserver_group_primary_up{group="orders-server001"}"#], "1");
        assert_eq!(values[r#"cfgserver_group_replica_ready{group="orders-server001"}"#], "0");
    }
}

#[test]
fn a_loss_that_was_unknown_at_first_is_counted_once_it_is_known() {
    let mut fleet = ConstructedFleet::new(&[("orders".to_owned(), 1)]);
    fleet.keep_history();
    fleet.lose_hosts(|ip| ip.to_string() == "10.1.0.1", 60_000);
    let mut counts = SwitchCounts::default();
    let (why, bytes_max) = ("the new primary had missed the last 20 s".into(), None);
    let counted = LossCount { writes: 7, ..LossCount::default() };
    for (loss, writes) in [(WriteLoss::Unknown { why, bytes_max }, "0"), (WriteLoss::Counted(counted), "7")] {
        fleet.report_loss("orders-server001", loss);
        for _ in 0..2 {
            let text = fleet.metrics(&mut counts);
            let (values, _) = read(&text);
            let found = ["cfgserver_unknown_losses_total", "cfgserver_lost_writes_total"].map(|name| values[name]);
            assert_eq!(found, ["1", writes]);
        }
    }
}

#[test]
fn metrics_of_thousands_of_groups_stay_small() {
    let fleet = ConstructedFleet::new(&[("orders".to_owned(), 5_000)]);
    let began = now();
    let text = fleet.metrics(&mut SwitchCounts::default());
    println!("{} bytes in {:?}", text.len(), began.elapsed());
    let (values, _) = read(&text);
    assert_eq!(values[r#"cfgserver_groups{health="ok"}"#], "5000");
    assert!(text.len() <= BYTES_MAX, "{} bytes", text.len());
}

#[test]
fn in_a_very_large_fleet_the_replicas_with_the_highest_lag_have_series() {
    let mut fleet = ConstructedFleet::fresh(&[("a".to_owned(), 5_010), ("b".to_owned(), 5_010)]);
    fleet.delay_replica("b-server999", 1 << 20, 20_000);
    let text = fleet.metrics(&mut SwitchCounts::default());
    let (values, _) = read(&text);
    assert_eq!(values["cfgserver_replicas_without_series"], "20");
    assert!(text.contains("cfgserver_replica_lag_seconds{group=\"b-server999\""));
}

#[test]
fn the_manual_has_every_metric_and_rules_and_the_board_use_no_others() {
    let mut fleet =
        ConstructedFleet::new(&[("orders".to_owned(), 2), ("twin".to_owned(), 2), ("ledger".to_owned(), 2)]);
    fleet.in_regions();
    fleet.set("ledger-server001", Setting::ConfirmingReplicas(1));
    fleet.node.leader = Some(fleet.node.id);
    let pool = |name| PoolName::new(name).unwrap();
    let joined = AppliedJoined {
        on: 0,
        sides: Some([(pool("orders"), "bj".to_owned()), (pool("twin"), "nj".to_owned())]),
        fill: None,
    };
    let carts = AppliedRedisCluster {
        begins: None,
        options: Default::default(),
        on: 0,
        config: Some(RedisClusterConfig::default()),
        nodes: Some(BTreeMap::new()),
    };
    let change = Box::new(FleetChange {
        redis_clusters: BTreeMap::from([(RedisClusterName::new("carts").unwrap(), carts)]),
        joined: BTreeMap::from([(pool("both"), joined)]),
        ..FleetChange::default()
    });
    fleet.done(Command::ApplyFleet { change });
    let text = fleet.metrics(&mut SwitchCounts::default());
    let (_, names) = read(&text);
    let manual = project("docs/reference/http.md");
    for name in &names {
        assert!(manual.contains(&format!("`{name}`")), "docs/reference/http.md lacks {name}");
    }
    for path in ["docs/reference/http.md", "scripts/monitoring/alerts.yml", "scripts/monitoring/board.json"] {
        let text = project(path);
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let used: BTreeSet<&str> = words.filter(|word| word.starts_with("cfgserver_")).collect();
        assert!(used.len() > 10, "{path}");
        for name in used {
            let name = name.trim_end_matches("_bucket");
            assert!(names.contains(name), "{path}: there is no {name}");
        }
    }
}
