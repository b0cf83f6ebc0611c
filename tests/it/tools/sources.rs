//! Reads the source code, for the rules that Cargo and clippy cannot check.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use cfgserver_test_support::repository::{self, rust_sources};
use proc_macro2::TokenStream;

/// What the leader says to instances is a conversation, which the simulators run as well: all but the look at
/// permissions.
#[test]
fn the_leader_speaks_with_instances_in_conversations_only() {
    const OTHERS: &[&str] = &["context.rs", "permissions.rs", "wiring.rs"];
    let speaking = rust_sources("src/node/src/leader").into_iter();
    let speaking = speaking.filter(|(path, source)| !OTHERS.contains(&path.as_str()) && source.contains(".links"));
    let speaking: Vec<String> = speaking.map(|(path, _)| path).collect();
    assert_eq!(speaking, [""; 0]);
}

#[test]
fn the_services_of_a_node_meet_through_board_and_events_only() {
    const SERVICES: [&str; 4] = ["server", "probe", "leader", "script_runner"];
    for (path, source) in rust_sources("src/node/src") {
        let own = path.split(['/', '.']).next().unwrap();
        let source = source.parse::<TokenStream>().unwrap().to_string().replace(" :: ", "::");
        for other in SERVICES.iter().filter(|other| SERVICES.contains(&own) && **other != own) {
            // From `server/a/b.rs`, three times `super` is the root of the crate.
            let roots = ["crate::".to_owned(), "super::".repeat(path.split('/').count())];
            let imports = |root: &String| source.contains(&format!("{root}{other}"));
            assert!(!roots.iter().any(imports), "{path} imports {other}");
        }
    }
}

#[test]
fn raft_and_the_clients_do_not_depend_on_the_planners() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--no-deps", "--offline", "--format-version=1"]);
    let output = cargo.current_dir(repository::path(".")).output().unwrap();
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let name = |value: &serde_json::Value| value["name"].as_str().unwrap().replace("cfgserver-", "");
    let mut direct = BTreeMap::new();
    for package in metadata["packages"].as_array().unwrap() {
        let all = package["dependencies"].as_array().unwrap().iter();
        let own = all.filter(|dependency| dependency["path"].is_string() && dependency["kind"].is_null());
        direct.insert(name(package), Vec::from_iter(own.map(name)));
    }
    let beneath = |top: &str| {
        let (mut found, mut next) = (BTreeSet::new(), direct[top].clone());
        while let Some(one) = next.pop() {
            if found.insert(one.clone()) {
                next.extend(direct[&one].clone());
            }
        }
        found
    };
    assert!(beneath("cli").contains("failover"), "dependencies are not followed");
    for top in ["raft", "redis", "client", "agent", "keeper", "supervisor"] {
        let found = beneath(top);
        assert!(!found.contains("failover") && !found.contains("leader"), "{top}: {found:?}");
    }
    assert!(!beneath("ctl").contains("raft"), "ctl needs RocksDB");
}
