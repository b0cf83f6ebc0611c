//! Plans in which a group takes over the servers of another, with their keys; and what speaks against that.

use cfgserver_ctl::fleet_file::{PlanDetail, show_plan};
use cfgserver_model::pools::{MergeStage, PoolName};
use cfgserver_protocol::FleetRequest;
use cfgserver_state::proxies::Fork;

use super::plans::{Cluster, request};
use super::splits::{NEW1, NEW2, S1, S2, fleet};

const INTO_S1: (&str, &str) = ("b-s1", "group = \"p-s1\"");

fn cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply(&fleet("modula", &[S1, S2, NEW1, NEW2]));
    cluster
}

fn merged() -> String {
    fleet("modula", &[S1, S2, INTO_S1, NEW2])
}

#[test]
fn the_servers_stay_with_their_keys_until_the_merge_is_done() {
    let mut cluster = cluster();
    let shown = show_plan(&cluster.apply(&merged()), "fleet.toml", PlanDetail::Short);
    for part in ["p-b-s1   into p-s1", "no writes lost", "paused for up to 100", "2 old instances keep their memory"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    assert_eq!(cluster.state.pool("p").unwrap().config.servers[2].group.as_str(), "p-b-s1");
    let (again, _) = cluster.plan(&FleetRequest { prune: Some(0), ..request(&merged()) });
    assert!(again.changes.is_empty() && again.refused.is_empty(), "{again:?}");
    assert_eq!(again.unfinished.iter().filter(|instance| instance.leaves).count(), 2);

    cluster.apply_request(&FleetRequest { max_pause_ms: Some(2_000), ..request(&merged()) });
    cluster.apply(&merged());
    assert_eq!(cluster.state.pool("p").unwrap().merges["p-b-s1"].desired.max_pause_ms, 2_000);
}

#[test]
fn a_file_without_the_merge_withdraws_it() {
    let mut cluster = cluster();
    cluster.apply(&merged());
    let before = fleet("modula", &[S1, S2, NEW1, NEW2]) + "[defaults]\nparallel-syncs = 2\n";
    assert!(show_plan(&cluster.apply(&before), "fleet.toml", PlanDetail::Short).contains("into p-s1 -> cancelled"));
    assert_eq!(cluster.state.pool("p").unwrap().merges["p-b-s1"].stage, MergeStage::Withdrawing);
}

#[test]
fn allow_key_moves_still_moves_the_servers_at_once() {
    let mut cluster = cluster();
    cluster.apply_request(&FleetRequest { allow_key_moves: vec![PoolName::new("p").unwrap()], ..request(&merged()) });
    let pool = cluster.state.pool("p").unwrap();
    assert!(pool.merges.is_empty() && pool.config.servers[2].group.as_str() == "p-s1");
}

#[test]
fn a_refusal_says_what_is_in_the_way() {
    let mut cluster = cluster();
    let chain = fleet("modula", &[S1, ("s2", "group = \"p-b-s1\""), INTO_S1, NEW2]);
    let kept = merged() + "[groups.p-b-s1]\ninstances = [\"10.1.0.3:1\", \"10.2.0.3:1\"]\n";
    for (text, why) in [
        (chain, "also merges p-b-s1 into p-s1"),
        (kept, "still defines p-b-s1"),
        (fleet("modula", &[S1, S2]), "cfgserver merge p"),
    ] {
        let (plan, _) = cluster.plan(&request(&text));
        assert!(plan.refused.iter().any(|refusal| refusal.as_reply().contains(why)), "{why}: {:?}", plan.refused);
    }
    cluster.merge_survey.ejecting_proxies.push("10.9.0.1:22121".to_owned());
    assert!(cluster.refusal(&request(&merged())).1.contains("auto_eject_hosts"));
    let ignoring = FleetRequest { ignore_proxy: vec!["10.9.0.1:22121".to_owned()], ..request(&merged()) };
    assert!(cluster.plan(&ignoring).0.refused.is_empty());
}

#[test]
fn a_fork_that_would_miss_the_switch_is_named() {
    let address = |text: &str| text.parse().unwrap();
    assert!(Fork::Netease.switch_obstacle(address("10.0.0.1:2110"), address("10.0.0.1:21101")).is_some());
    assert!(Fork::Netease.switch_obstacle(address("10.0.0.1:2110"), address("10.0.0.1:2111")).is_none());
    assert!(Fork::Bdrp.switch_obstacle(address("10.0.0.1:1"), address("[fd00::1]:1")).is_some());
}
