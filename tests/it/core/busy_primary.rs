//! A primary that is alive, but too busy to reply.

use std::time::Duration;

use cfgserver_test_support::{Cluster, Group, Lab, Node, SOON, cfgserver, shown, wait_until};

const DOWN_AFTER_MS: u64 = 1_000;
/// Longer than any test.
const NEVER_MS: u64 = 600_000;
/// Runs for four seconds. It writes nothing until its end, so `SCRIPT KILL` would end it.
const SLOW_SCRIPT: &str = "local start = redis.call('TIME')[1] \
    while redis.call('TIME')[1] - start < 4 do end return redis.call('SET', 'key', 'script')";

fn start(lab: &Lab, busy_down_after_ms: u64) -> (Cluster, Group) {
    let mut cluster = Cluster::start(lab, 3);
    let group = Group::start_with(lab, "alpha", 1, &["enable-debug-command yes", "lua-time-limit 100"]);
    cluster.monitor(&group, DOWN_AFTER_MS);
    let value = busy_down_after_ms.to_string();
    let setting = ["SENTINEL", "SET", "alpha", "busy-down-after-milliseconds", &value];
    for node in &cluster.nodes {
        // A node replies to a write when it has applied it.
        assert!(node.call(&setting).is_ok());
    }
    (cluster, group)
}

fn run(node: &Node, arguments: &[&str]) -> (i32, String) {
    let address = node.address().to_string();
    shown(&cfgserver().args(arguments).args(["--node", &address]).output().unwrap())
}

#[test]
fn slow_commands_and_scripts_run_to_their_end_without_a_failover() {
    let Some(lab) = Lab::open() else { return };
    let (cluster, group) = start(&lab, NEVER_MS);
    let mut client = group.members[0].client().unwrap();
    client.patience(Duration::from_secs(60));
    for command in [&["DEBUG", "SLEEP", "4"][..], &["EVAL", SLOW_SCRIPT, "0"]] {
        let reply = client.call(command);
        assert!(reply.is_ok(), "{command:?}: {reply}");
    }
    for node in &cluster.nodes {
        let entry = node.call(&["SENTINEL", "MASTER", "alpha"]);
        assert_eq!(entry.field("config-epoch"), Some("0"));
        assert_eq!(node.primary_of("alpha"), group.members[0].port);
    }
    assert_eq!(client.call(&["GET", "key"]).text(), "script");
}

#[test]
fn a_primary_that_hangs_for_good_is_replaced() {
    let Some(lab) = Lab::open() else { return };
    let (mut cluster, mut group) = start(&lab, 3 * DOWN_AFTER_MS);
    group.members[0].freeze();
    cluster.wait_primary("alpha", group.members[1].port);
}

#[test]
fn status_shows_a_busy_primary_which_failover_replaces_and_switchover_does_not() {
    let Some(lab) = Lab::open() else { return };
    let (cluster, mut group) = start(&lab, NEVER_MS);
    let node = &cluster.nodes[0];
    group.members[0].freeze();
    wait_until("status shows the busy primary", SOON, || {
        let (code, said) = run(node, &["status", "alpha"]);
        code == 2 && said.contains("has been busy for") && said.contains("failover in about")
    });

    for arguments in [&["switchover", "alpha"][..], &["switchover", "alpha", "--yes"]] {
        let (code, said) = run(node, arguments);
        assert!(code == 1 && said.contains("cfgserver failover"), "{code}: {said}");
        assert_eq!(node.primary_of("alpha"), group.members[0].port);
    }

    let (code, said) = run(node, &["failover", "alpha", "--yes"]);
    assert_eq!(code, 0, "{said}");
    assert_eq!(node.primary_of("alpha"), group.members[1].port);
}
