//! Merges behind the proxies that follow `+switch-master` by themselves.

use cfgserver_test_support::{Client, Lab, Redis, SOON, wait_until};
use serde_json::Value as Json;

use super::scene::{SOURCE, Scene, TARGET};

/// Subscribes as the proxy does that first sends `lookup`, and waits until the node lists it.
fn subscribe(scene: &Scene, kind: &str, lookup: &[&str]) -> Client {
    let node = &scene.cluster.nodes[0];
    let mut proxy = node.client();
    proxy.call(lookup);
    proxy.call(&["psubscribe", "+switch-master"]);
    wait_until("the proxy is listed", SOON, || node.run(&["status", "proxies"]).1.contains(kind));
    proxy
}

/// Writes a file in which each server has a spare name. The servers of the source lead to `group`.
fn doubled_file(scene: &Scene, group: &str) -> String {
    let section = |name: &str, [one, other]: &[Redis; 2]| {
        format!("[groups.{name}]\ninstances = [\"{}\", \"{}\"]\n", one.address(), other.address())
    };
    let servers = [("s1", TARGET), ("b-s1", group), ("b---s1", TARGET), ("b---b-s1", group)];
    let servers = servers.map(|(name, group)| format!("{{ name = \"{name}\", group = \"{group}\" }}")).join(", ");
    let mut text = format!(
        "[defaults]\ndown-after-milliseconds = 2000\n[pools.sigma]\ndistribution = \"modula\"\nservers = [{servers}]\n{}",
        section(TARGET, &scene.target)
    );
    if group == SOURCE {
        text.push_str(&section(SOURCE, &scene.source));
    }
    let path = scene.lab.folder().join(format!("doubled-{group}.toml"));
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[test]
fn a_group_that_has_switched_over_is_merged_behind_neteases_proxy() {
    let Some(scene) = Scene::start(Lab::open(), 1) else { return };
    let _proxy = subscribe(&scene, "netease", &["sentinel", "get-master-addr-by-name", SOURCE]);
    scene.cluster.nodes[0].wait_in_sync(SOURCE, 1);
    scene.expect(&["switchover", SOURCE], 0, "");
    scene.cluster.nodes[0].wait_in_sync(SOURCE, 1);
    scene.begin_merge();
    scene.await_merge();
}

#[test]
fn the_name_of_a_merged_group_stays_with_the_server_that_it_is_named_after() {
    let Some(scene) = Scene::start(Lab::open(), 1) else { return };
    for group in [SOURCE, TARGET] {
        scene.expect(&["apply", "--yes", &doubled_file(&scene, group)], 0, "");
    }
    let topology: Json =
        serde_json::from_str(scene.cluster.nodes[0].call(&["CFG", "TOPOLOGY", "sigma"]).text()).unwrap();
    let mut servers = topology["servers"].as_array().unwrap().iter();
    assert_eq!(servers.find(|server| server["alias"] == SOURCE).unwrap()["name"], "b-s1");
}

#[test]
fn a_bdrp_without_an_agent_must_be_able_to_leave_every_emptied_instance() {
    let Some(scene) = Scene::start(Lab::open(), 1) else { return };
    let node = &scene.cluster.nodes[0];
    let _proxy = subscribe(&scene, "bdrp", &["info", "sentinel"]);
    node.wait_in_sync(SOURCE, 1);
    let file = scene.merged_file();
    let mut reader = scene.source[1].client().unwrap();
    reader.call(&["GET", "key"]);
    scene.expect(&["plan", &file], 1, &format!("would keep reading from {}", scene.source[1].address()));
    drop(reader);
    wait_until("the merge is accepted", SOON, || node.run(&["plan", &file]).0 == 2);

    scene.expect(&["apply", "--yes", &doubled_file(&scene, SOURCE)], 0, "");
    let file = doubled_file(&scene, TARGET);
    scene.expect(&["plan", &file], 1, "its server b---b-s1 would not leave sigma-b-s1");
    scene.expect(&["plan", &file, "--ignore-proxy", "127.0.0.1"], 2, "into sigma-s1");
}
