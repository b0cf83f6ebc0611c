//! The default timings of a new cluster, and of clusters that do not get them.
//! Ports 11 to 14 of loopback stand for instances that do not exist: nobody listens there.

use std::fs;

use cfgserver_test_support::{Cluster, Lab, Node, NodeOptions, SOON, cfgserver, shown, wait_until};

use crate::core::backup::{back_up, restore};

const OPTION: [&str; 2] = ["--initial-defaults", "down-after-milliseconds=5000,refused-after-milliseconds=1000"];
const INITIAL: [&str; 2] = ["5000", "1000"];
const SENTINEL: [&str; 2] = ["30000", "0"];

/// Runs a subcommand against a node, and returns all that it printed.
fn run(node: &Node, words: &[&str]) -> String {
    let mut command = cfgserver();
    command.args(words).env("CFGSERVER_NODES", node.address().to_string());
    let (code, text) = shown(&command.output().unwrap());
    assert!(code == 0 || code == 2, "{words:?}: {text}");
    text
}

/// Waits until the group has these values of down-after and refused-after on the node.
#[track_caller]
fn expect_timings(node: &Node, group: &str, expected: [&str; 2]) {
    wait_until(&format!("{group} has {expected:?} on node {}", node.id), SOON, || {
        let entry = node.call(&["SENTINEL", "MASTER", group]);
        ["down-after-milliseconds", "refused-after-milliseconds"].map(|name| entry.field(name)) == expected.map(Some)
    });
}

fn busy_down_after(node: &Node, group: &str) -> String {
    let settings = node.call(&["CFG", "GET", group, "busy-down-after-milliseconds"]);
    settings.items()[0].field("value").unwrap().to_owned()
}

fn monitor(node: &Node, group: &str, port: &str) {
    let reply = node.call(&["SENTINEL", "MONITOR", group, "127.0.0.1", port, "1"]);
    assert!(reply.is_ok(), "{reply}");
}

fn write_sentinel_conf(lab: &Lab) -> String {
    let file = lab.folder().join("sentinel.conf");
    fs::write(&file, "sentinel monitor imported 127.0.0.1 13 1\n").unwrap();
    file.display().to_string()
}

#[test]
fn the_defaults_of_init_survive_apply_and_restore_and_spare_imported_groups() {
    let lab = Lab::bare();
    let (port, folder) = (lab.port(), lab.folder().join("files"));
    let mut init = cfgserver();
    init.args(["init", "--peers", &format!("127.0.0.1:{port}"), "--dir"]);
    let (code, said) = shown(&init.arg(&folder).output().unwrap());
    assert!(code == 0 && said.contains("down-after-milliseconds=5000"), "{said}");
    let words = vec!["--config".to_owned(), folder.join("node-1.toml").display().to_string()];
    let mut node = Node::new(&lab, NodeOptions { id: 1, port, words });
    node.use_program_defaults();
    node.start();
    node.wait_ready();

    let said = run(&node, &["group", "add", "added", "127.0.0.1:11"]);
    let in_force =
        "In force: down-after-milliseconds=5000, refused-after-milliseconds=1000, busy-down-after-milliseconds=30000.";
    assert!(said.starts_with("Added group") && said.contains(in_force), "{said}");
    let said = run(&node, &["group", "show", "added"]);
    assert!(said.contains("refused-after-milliseconds=1000  (initial-defaults)"), "{said}");

    // A user's down-after holds for a busy primary too, unless they set its time as well.
    let said = run(&node, &["group", "set", "added", "down-after-milliseconds=5000"]);
    assert!(said.contains("busy-down-after-milliseconds=30000"), "{said}");
    assert_eq!(busy_down_after(&node, "added"), "0");
    node.apply_fleet("[defaults]\nbusy-down-after-milliseconds = 20000\n");
    assert_eq!(busy_down_after(&node, "added"), "20000");
    run(&node, &["group", "set", "added", "down-after-milliseconds=inherit"]);

    node.apply_fleet("[defaults]\ndown-after-milliseconds = 3000\n");
    expect_timings(&node, "added", ["3000", "1000"]);
    assert_eq!(busy_down_after(&node, "added"), "0");
    let defaults = node.call(&["CFG", "GET", "DEFAULTS", "[dr][oe][wf][nu]*"]);
    let sources = defaults.items().iter().map(|row| (row.field("value"), row.field("from")));
    assert_eq!(Vec::from_iter(sources), [(Some("1000"), Some("initial-defaults")), (Some("3000"), Some("defaults"))]);
    node.apply_fleet("[defaults]\nparallel-syncs = 2\n");
    expect_timings(&node, "added", INITIAL);

    let conf = write_sentinel_conf(&lab);
    let file = run(&node, &["import", "--format", "toml", &conf]);
    let (shared, group) = file.split_once("[groups.imported]").unwrap();
    for line in ["down-after-milliseconds = 30000", "refused-after-milliseconds = 0"] {
        assert!(group.contains(line) && !shared.contains(line), "{file}");
    }
    run(&node, &["import", &conf, "--apply"]);
    expect_timings(&node, "imported", SENTINEL);

    let backup = lab.folder().join("cluster.backup");
    back_up(&node, &backup, &[]);
    node.kill();
    let (id, port, words) = (1, lab.port(), Vec::new());
    let mut restored = Node::new(&lab, NodeOptions { id, port, words });
    let (code, said) = restore(&backup, restored.folder(), &[]);
    assert_eq!(code, 0, "{said}");
    restored.start();
    restored.wait_ready();
    monitor(&restored, "later", "12");
    for (group, timings) in [("added", INITIAL), ("later", INITIAL), ("imported", SENTINEL)] {
        expect_timings(&restored, group, timings);
        let busy_ms = if timings == INITIAL { "30000" } else { "0" };
        assert_eq!(busy_down_after(&restored, group), busy_ms);
    }
    let inherit = ["down-after-milliseconds=inherit", "refused-after-milliseconds=inherit"];
    run(&restored, &[&["group", "set", "imported"][..], &inherit].concat());
    expect_timings(&restored, "imported", INITIAL);
    assert_eq!(busy_down_after(&restored, "imported"), "30000");
}

#[test]
fn a_node_without_options_has_the_timings_and_maintenance_as_soon_as_it_answers() {
    let lab = Lab::bare();
    let mut node = Node::new(&lab, NodeOptions { id: 1, port: lab.port(), words: Vec::new() });
    node.use_program_defaults();
    node.start();
    node.wait_ready();
    monitor(&node, "orders", "11");
    expect_timings(&node, "orders", INITIAL);
    assert_eq!(busy_down_after(&node, "orders"), "30000");
    let said = run(&node, &["maintenance"]);
    assert!(!said.contains("disabled"), "{said}");
    assert!(node.folder.join("lost-writes").is_dir());
}

#[test]
fn an_existing_cluster_keeps_its_timings_and_its_disabled_maintenance() {
    let lab = Lab::bare();
    let mut node = Node::alone(&lab);
    node.apply_fleet("[defaults]\nparallel-syncs = 2\n");
    monitor(&node, "before", "11");
    node.terminate();
    node.use_program_defaults();
    node.start();
    node.wait_ready();
    monitor(&node, "after", "12");
    expect_timings(&node, "before", SENTINEL);
    expect_timings(&node, "after", SENTINEL);
    let said = run(&node, &["maintenance"]);
    assert!(said.contains("disabled"), "{said}");
}

#[test]
fn an_existing_cluster_ignores_the_option_and_opts_in_with_a_fleet_file() {
    let lab = Lab::bare();
    let mut node = Node::alone(&lab);
    // A new cluster enables inheritance a moment after it is ready, or with its first fleet file.
    node.apply_fleet("[defaults]\nparallel-syncs = 2\n");
    monitor(&node, "before", "11");
    node.terminate();
    node.add_words(&OPTION);
    node.start();
    node.wait_ready();
    monitor(&node, "after", "12");
    expect_timings(&node, "before", SENTINEL);
    expect_timings(&node, "after", SENTINEL);
    let conf = write_sentinel_conf(&lab);
    for words in [&["import", &conf][..], &["import", "--format", "toml", &conf]] {
        let said = run(&node, words);
        assert!(!said.contains("refused-after"), "{said}");
    }

    node.apply_fleet("[defaults]\ndown-after-milliseconds = 5000\nrefused-after-milliseconds = 1000\n");
    expect_timings(&node, "before", INITIAL);
}

#[test]
fn peers_that_disagree_and_a_node_that_joins_all_get_the_same_defaults() {
    let lab = Lab::bare();
    let mut cluster = Cluster::prepare(&lab, 3);
    let other = ["--initial-defaults", "down-after-milliseconds=700"];
    cluster.nodes[1].add_words(&OPTION);
    cluster.nodes[2].add_words(&other);
    cluster.start_all();
    let first = &cluster.nodes[0];
    first.wait_logged("differ in initial-defaults");

    let words = vec!["--join".to_owned(), first.address().to_string()];
    let (id, port) = (4, lab.port());
    let mut joining = Node::new(&lab, NodeOptions { id, port, words });
    joining.add_words(&other);
    joining.start();
    wait_until("the node joins", SOON, || {
        first.call(&["CFG", "NODE", "ADD", "4", &joining.address().to_string()]).is_ok()
    });
    joining.wait_ready();
    monitor(&joining, "orders", "14");
    for node in cluster.nodes.iter().chain([&joining]) {
        expect_timings(node, "orders", INITIAL);
    }
}
