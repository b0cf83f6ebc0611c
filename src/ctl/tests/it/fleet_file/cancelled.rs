//! What a file does not begin by itself: splits that an operator has cancelled, and rings that are older than those of proxies.

use cfgserver_ctl::fleet_file::{PlanDetail, show_plan};
use cfgserver_maintenance::fleet::FleetPlanLine;
use cfgserver_model::pools::PoolName;
use cfgserver_protocol::FleetRequest;
use cfgserver_state::{Command, MembersChange, PlannedWorkChange};

use super::plans::{Cluster, request};

const BEFORE: &str = "[pools.p]\ndistribution = \"modula\"\nservers = [\n\
                      { name = \"s1\", instances = [\"10.1.0.1:1\", \"10.2.0.1:1\"] },\n]\n";

fn after() -> String {
    BEFORE.replace("\n]\n", "\n{ name = \"b-s1\", instances = [\"10.1.0.3:1\", \"10.2.0.3:1\"] },\n]\n")
}

fn splits(changes: &[FleetPlanLine]) -> usize {
    let is_split = |change: &&FleetPlanLine| matches!(change, FleetPlanLine::SplitGroup { .. });
    changes.iter().filter(is_split).count()
}

/// A split was begun, and then cancelled.
fn cancelled(begin: &FleetRequest) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply(BEFORE);
    assert_eq!(splits(&cluster.apply_request(begin).changes), 1);
    let group = cluster.state.group_named("p-s1").unwrap().id;
    let change = PlannedWorkChange::Members { group, change: MembersChange::Cancel };
    cluster.done(Command::Planned { change });
    assert_eq!(cluster.state.splits().count(), 0);
    cluster
}

#[test]
fn a_cancelled_split_begins_again_only_with_overwrite() {
    let file = request(&after());
    let partial = FleetRequest { only: vec!["p".to_owned()], ..file.clone() };
    for begin in [&file, &partial] {
        let mut cluster = cancelled(begin);
        // Every night.
        for _ in 0..2 {
            let plan = cluster.apply_request(&file);
            assert_eq!(splits(&plan.changes), 0, "{plan:?}");
            let shown = show_plan(&plan, "fleet.toml", PlanDetail::Short);
            assert!(shown.contains("p-b-s1   split from p-s1 -> cancelled"), "{shown}");
            assert_eq!(cluster.state.splits().count(), 0);
        }
        let other = request(&after().replace("10.1.0.3", "10.1.0.4"));
        let (code, text) = cluster.refusal(&other);
        assert!(code == "CONFLICT" && text.contains("cfgserver apply fleet.toml --overwrite"), "{text}");
        let overwrite = FleetRequest { overwrite: true, ..file.clone() };
        assert_eq!(splits(&cluster.apply_request(&overwrite).changes), 1);
        assert!(cluster.plan(&file).0.kept.is_empty(), "it is on its way");
    }
}

/// The new instances had copied the group.
#[test]
fn the_command_that_begins_a_cancelled_split_again_lets_its_instances_join() {
    let mut file = request(&after());
    let mut cluster = cancelled(&file);
    let copies = file.fleet.groups.iter().find(|(name, _)| name.as_str() == "p-b-s1");
    cluster.filled = copies.unwrap().1.instances.iter().copied().collect();
    let (plan, _) = cluster.plan(&file);
    assert_eq!(plan.holding.len(), cluster.filled.len());
    let typed = format!("cfgserver apply fleet.toml --overwrite --discard-data {}", plan.holding[0]);
    let shown = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    assert!(shown.contains(&typed), "{shown}");
    (file.overwrite, file.discard_data) = (true, plan.holding);
    assert_eq!(splits(&cluster.apply_request(&file).changes), 1);
}

#[test]
fn a_file_that_had_no_split_meanwhile_begins_it() {
    let file = request(&after());
    let mut cluster = cancelled(&file);
    // The names of both servers stay in the ring, with the group that has the keys.
    let without = BEFORE.replace("\n]\n", "\n{ name = \"b-s1\", group = \"p-s1\" },\n]\n");
    cluster.apply(&without);
    let again = FleetRequest { revision: Some(cluster.state.revision()), ..file };
    assert_eq!(splits(&cluster.apply_request(&again).changes), 1);
}

#[test]
fn a_file_replaces_a_later_ring_of_proxies_only_if_it_is_meant() {
    let mut cluster = Cluster::new();
    cluster.apply(BEFORE);
    cluster.outrunning_proxies = vec!["10.9.0.1:22121".to_owned(), "10.9.0.2:22121".to_owned()];
    let mut file = request(BEFORE);
    let (code, text) = cluster.refusal(&file);
    assert_eq!(code, "MOVESKEYS");
    for part in [
        "proxy 10.9.0.1:22121 and 1 more run a newer ring for pool p",
        "cfgserver apply fleet.toml --allow-key-moves p",
    ] {
        assert!(text.contains(part), "{text}");
    }
    file.allow_key_moves = vec![PoolName::new("p").unwrap()];
    let before = cluster.state.pool("p").unwrap().changed;
    cluster.apply_request(&file);
    assert!(cluster.state.pool("p").unwrap().changed > before, "proxies get the ring of the file");
}
