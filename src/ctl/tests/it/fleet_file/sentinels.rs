//! Groups that Sentinels of others watch when a file is applied.

use cfgserver_ctl::fleet_file::{PlanDetail, show_mode_differences, show_plan};
use cfgserver_maintenance::fleet::{ObservedSentinels, current_fleet};
use cfgserver_model::{GroupMode, GroupName, Setting};
use cfgserver_protocol::FleetRequest;
use cfgserver_state::{Command, FleetChange};

use super::plans::{Cluster, FLEET, request};

const WATCHED: &str = "sigma-server001";

/// A Sentinel at 10.9.0.1 watches the first group.
fn watched() -> Cluster {
    let mut cluster = Cluster::new();
    let hosts = ["10.9.0.1".parse().unwrap()].into();
    let seen = ObservedSentinels::From(hosts);
    cluster.sentinels.insert("10.2.0.1:6401".parse().unwrap(), seen);
    cluster
}

fn mode(cluster: &Cluster, group: &str) -> GroupMode {
    cluster.state.group_named(group).unwrap().config.mode
}

fn with(mode: &str) -> String {
    format!("{FLEET}\n[groups.{WATCHED}]\nmode = \"{mode}\"\n")
}

/// A request of an operator who wants both to act.
fn insisting(text: &str) -> FleetRequest {
    FleetRequest { beside_sentinels: true, ..request(text) }
}

fn shown(cluster: &Cluster, request: &FleetRequest) -> String {
    let (plan, _) = cluster.plan(request);
    assert_eq!(plan.refused, []);
    show_plan(&plan, "fleet.toml", PlanDetail::Short)
}

#[test]
fn a_new_group_that_a_sentinel_watches_begins_in_mode_observe() {
    let mut cluster = watched();
    let text = shown(&cluster, &request(FLEET));
    assert!(text.contains("    sigma-server001   10.1.0.1:6401 (primary)   10.2.0.1:6401   observe mode\n"), "{text}");
    assert!(text.contains("    sigma-server001   Sentinel at 10.9.0.1\n"), "{text}");
    assert!(text.contains("cfgserver import --mode manage --apply"), "{text}");
    cluster.apply(FLEET);
    assert_eq!(mode(&cluster, WATCHED), GroupMode::Observe);
    assert_eq!(mode(&cluster, "sigma-server002"), GroupMode::Manage);
}

#[test]
fn an_unchanged_file_does_not_end_mode_observe_and_one_with_a_mode_does() {
    let mut cluster = watched();
    cluster.apply(FLEET);
    cluster.sentinels.clear();
    let (plan, change) = cluster.plan(&request(FLEET));
    assert_eq!((plan.changes.len(), plan.kept.len(), change), (0, 0, FleetChange::default()));
    let text = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    assert!(
        text.contains(
            "\n    sigma-server001\n  After stopping all Sentinels: cfgserver import --mode manage --apply\n"
        ),
        "{text}"
    );
    cluster.apply(&with("manage"));
    assert_eq!(mode(&cluster, WATCHED), GroupMode::Manage);
    let (plan, _) = cluster.plan(&request(&with("manage")));
    assert!(plan.observed.is_empty() && plan.changes.is_empty());
}

#[test]
fn what_an_operator_switched_to_manage_stays_so() {
    let mut cluster = watched();
    cluster.apply(FLEET);
    let (name, settings) = (GroupName::new(WATCHED).unwrap(), vec![Setting::Mode(GroupMode::Manage)]);
    cluster.done(Command::Set { name, settings });
    let plan = cluster.apply(FLEET);
    assert!(plan.changes.is_empty() && plan.kept.is_empty() && plan.observed.is_empty());
    assert_eq!(mode(&cluster, WATCHED), GroupMode::Manage);
}

#[test]
fn a_mode_in_the_file_counts_and_the_sentinel_is_named() {
    let manages = "A Sentinel at 10.9.0.1 watches sigma-server001. Sentinels and nodes can replace";
    let defaults = format!("[defaults]\nmode = \"manage\"\n{FLEET}");
    for text in [&defaults, &with("manage")] {
        let mut cluster = watched();
        let (_, refusal) = cluster.refusal(&request(text));
        assert!(refusal.contains(manages), "{refusal}");
        assert!(refusal.contains("cfgserver apply fleet.toml --beside-sentinels"), "{refusal}");
        let plan = cluster.apply_request(&insisting(text));
        assert_eq!(mode(&cluster, WATCHED), GroupMode::Manage);
        assert!(plan.mind.iter().any(|line| line.starts_with(manages)), "{:?}", plan.mind);
    }
    let mut cluster = watched();
    let plan = cluster.apply(&with("observe"));
    assert!(plan.mind.is_empty() && plan.observed.is_empty(), "that is what the file wants");
    // A line that is taken back is a decision, too.
    let text = shown(&cluster, &insisting(FLEET));
    assert!(text.contains("mode observe -> manage") && text.contains(manages), "{text}");
}

#[test]
fn the_first_file_leaves_an_imported_group_to_its_sentinels() {
    let imported = || {
        let mut cluster = watched();
        cluster.apply(FLEET);
        // As `import` has made it: no file was applied.
        let mut fresh = Cluster::new();
        fresh.sentinels.clone_from(&cluster.sentinels);
        fresh.done(Command::Monitor {
            name: GroupName::new(WATCHED).unwrap(),
            primary: "10.1.0.1:6401".parse().unwrap(),
            host: None,
            quorum: 1,
            settings: vec![Setting::Mode(GroupMode::Observe)],
        });
        fresh
    };
    let file = format!("[groups.{WATCHED}]\ninstances = [\"10.1.0.1:6401\"]\n");
    let mut cluster = imported();
    let at = "10.1.0.1:6401".parse().unwrap();
    let seen = cluster.sentinels.values().next().unwrap().clone();
    cluster.sentinels.insert(at, seen);
    let plan = cluster.apply(&file);
    assert_eq!(mode(&cluster, WATCHED), GroupMode::Observe);
    assert_eq!(plan.observed.len(), 1);
    cluster.sentinels.clear();
    cluster.apply(&file);
    assert_eq!(mode(&cluster, WATCHED), GroupMode::Observe, "nobody has said that they are gone");
    let overwrite = FleetRequest { overwrite: true, ..request(&file) };
    cluster.apply_request(&overwrite);
    assert_eq!(mode(&cluster, WATCHED), GroupMode::Manage);
}

#[test]
fn an_exported_file_has_the_mode() {
    let mut cluster = watched();
    cluster.apply(FLEET);
    let exported = FleetRequest { fleet: current_fleet(&cluster.state), ..FleetRequest::default() };
    let plan = cluster.apply_request(&exported);
    assert!(plan.changes.is_empty() && plan.observed.is_empty(), "{plan:?}");
    assert_eq!(mode(&cluster, WATCHED), GroupMode::Observe);
    cluster.apply_request(&insisting(&with("manage")));
    assert_eq!(mode(&cluster, WATCHED), GroupMode::Manage);
}

#[test]
fn sentinels_that_are_stopped_or_started_during_an_apply_are_noticed() {
    let mut cluster = watched();
    let (shown, _) = cluster.plan(&request(FLEET));
    cluster.sentinels.clear();
    let (applied, _) = cluster.plan(&request(FLEET));
    let stopped = "Sentinels no longer monitor sigma-server001";
    assert!(show_mode_differences(&shown, &applied).starts_with(stopped));
    let started = "A Sentinel at 10.9.0.1 watches sigma-server001: observe mode";
    assert!(show_mode_differences(&applied, &shown).starts_with(started));
    assert_eq!(show_mode_differences(&shown, &shown), "");
}

#[test]
fn a_group_whose_instances_hide_their_clients_is_named() {
    let mut cluster = watched();
    cluster.sentinels.values_mut().for_each(|seen| *seen = ObservedSentinels::Hidden);
    let text = shown(&cluster, &request(FLEET));
    assert!(text.contains("Cannot check whether a Sentinel monitors sigma-server001"), "{text}");
}
