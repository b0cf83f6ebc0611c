//! With default settings, no failover and no resync destroys the only copy of acknowledged writes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use cfgserver_test_support::{Cluster, Group, Lab, Node, Redis, SOON, holds_for, release, wait_until};

const DOWN_AFTER_MS: u64 = 1_000;
/// Several times as long as a timer for the gaps of these tests.
const NO_TIMER: Duration = Duration::from_secs(8);

fn start(lab: &Lab, options: &[&str]) -> (Cluster, Group) {
    let mut cluster = Cluster::start(lab, 1);
    let group = Group::start_with(lab, "orders", 1, options);
    cluster.monitor(&group, DOWN_AFTER_MS);
    wait_recorded(&cluster, &group);
    (cluster, group)
}

/// A replica that stops within a moment of its discovery is not on record as a copy of the group.
fn wait_recorded(cluster: &Cluster, group: &Group) {
    wait_status(&cluster.nodes[0], "could take over");
    holds_for("the replica is in sync", Duration::from_millis(1_500), || {
        group.members[1].follows(group.members[0].port)
    });
}

fn fill(redis: &Redis, keys: u32) {
    let script = "for i = 1, ARGV[1] do redis.call('SET', 'key:' .. i, i) end";
    assert!(!redis.call(&["EVAL", script, "0", &keys.to_string()]).is_error());
}

fn has(redis: &Redis, key: &str) -> bool {
    redis.try_call(&["GET", key]).is_some_and(|value| value.text() == "1")
}

#[track_caller]
fn wait_status(node: &Node, words: &str) -> String {
    let mut status = String::new();
    wait_until(&format!("status says {words:?}"), SOON, || {
        status = node.run(&["status", "orders"]).1;
        status.contains(words)
    });
    status
}

/// Stops the replica, writes to the primary for some seconds, stops that too, and starts the replica.
fn stop_in_turn(group: &mut Group) {
    group.members[1].kill();
    let primary = &group.members[0];
    holds_for("the primary takes writes", Duration::from_secs(3), || primary.call(&["SET", "last", "1"]).is_ok());
    group.members[0].kill();
    group.members[1].restart();
}

#[test]
fn a_failover_waits_for_the_append_only_file_with_the_last_writes() {
    let Some(lab) = Lab::open() else { return };
    let (cluster, mut group) = start(&lab, &[]);
    let node = &cluster.nodes[0];
    let primary = group.members[0].port;
    stop_in_turn(&mut group);
    wait_status(node, "is back with the writes on its disk");
    holds_for("no replica is promoted", NO_TIMER, || node.primary_of("orders") == primary);
    group.members[0].restart();
    group.wait_all_follow(primary);
    assert!(group.members.iter().all(|redis| has(redis, "last")));
}

#[test]
fn an_awaited_primary_that_returns_empty_ends_the_wait_with_a_known_loss() {
    let Some(lab) = Lab::open() else { return };
    let (mut cluster, mut group) = start(&lab, &[]);
    stop_in_turn(&mut group);
    wait_status(&cluster.nodes[0], "is back with the writes on its disk");
    group.members[0].restart_empty();
    cluster.wait_primary("orders", group.members[1].port);
    wait_status(&cluster.nodes[0], "lost writes");
}

#[test]
fn a_write_just_before_the_stop_is_awaited_or_held() {
    let Some(lab) = Lab::open() else { return };
    let (cluster, mut group) = start(&lab, &[]);
    let node = &cluster.nodes[0];
    let replica = group.members[1].port;
    group.members[1].kill();
    wait_status(node, "down for");
    holds_for("the primary is idle", Duration::from_secs(2), || !has(&group.members[0], "last"));
    assert!(group.members[0].call(&["SET", "last", "1"]).is_ok());
    group.members[0].kill();
    group.members[1].restart();
    // A sample may just have caught the write.
    wait_until("the timer has ended, or there is none", SOON, || {
        node.primary_of("orders") == replica || node.run(&["status", "orders"]).1.contains("writes on its disk")
    });
    group.members[0].restart();
    holds_for("the write is kept", Duration::from_secs(3), || has(&group.members[0], "last"));
}

#[test]
fn a_primary_with_a_repaired_file_is_held_until_it_is_promoted() {
    let Some(lab) = Lab::open() else { return };
    let (mut cluster, mut group) = start(&lab, &[]);
    fill(&group.members[0], 5_000);
    assert!(group.members[0].call(&["FLUSHALL"]).is_ok());
    assert!(group.members[0].call(&["SET", "later", "1"]).is_ok());
    wait_until("the replica is flushed", SOON, || has(&group.members[1], "later"));
    group.members[0].kill();
    cluster.wait_primary("orders", group.members[1].port);
    let files =
        fs::read_dir(group.members[0].folder().join("appendonlydir")).unwrap().map(|entry| entry.unwrap().path());
    for file in files.filter(|file| file.to_string_lossy().ends_with(".incr.aof")) {
        fs::write(&file, fs::read_to_string(&file).unwrap().replace("*1\r\n$8\r\nFLUSHALL\r\n", "")).unwrap();
    }
    group.members[0].restart();

    let node = &cluster.nodes[0];
    let held = group.members[0].address().to_string();
    let status = wait_status(node, "more than its group has");
    assert!(status.contains(&format!("orders --allow-old-data --to {held} ")), "{status}");
    wait_until("it takes no writes", SOON, || group.members[0].call(&["SET", "stray", "1"]).is_error());
    let (code, text) = node.run(&["failover", "orders", "--allow-old-data", "--to", &held, "--yes"]);
    assert_eq!(code, 0, "{text}");
    group.wait_all_follow(group.members[0].port);
    assert!(group.members.iter().all(|redis| has(redis, "key:1")));
}

#[test]
fn a_replica_that_was_disconnected_for_an_orderly_restart_is_attached_without_a_report() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 1);
    let mut group = Group::start(&lab, "orders", 1);
    cluster.monitor(&group, 30_000);
    wait_recorded(&cluster, &group);
    group.members[0].shut_down(&[]);
    wait_until("the replica is disconnected", SOON, || group.members[1].info("master_host") == "0.0.0.0");
    group.members[0].restart();
    group.wait_all_follow(group.members[0].port);
    let (_, lost) = cluster.nodes[0].run(&["lost"]);
    assert!(lost.contains("No lost writes are known"), "{lost}");
}

/// Starts a pair with snapshots, and a down-after that no test reaches.
fn start_with_snapshots(lab: &Lab, program: &Path) -> (Cluster, Group) {
    let options = ["appendonly no", "save 3600 1", "repl-diskless-sync no"];
    let primary = Redis::start_program(lab, program, &options);
    let follow = format!("replicaof 127.0.0.1 {}", primary.port);
    let replica = Redis::start_program(lab, program, &[&options[..], &[&follow]].concat());
    let group = Group { name: "orders".to_owned(), members: vec![primary, replica] };
    fill(&group.members[0], 100);
    let mut cluster = Cluster::start(lab, 1);
    cluster.monitor(&group, 30_000);
    wait_recorded(&cluster, &group);
    (cluster, group)
}

/// Shuts down the primary and then its successor, starts both again, and returns what `cfgserver lost` prints.
fn restart_both_in_order(cluster: &mut Cluster, group: &mut Group) -> String {
    let successor = group.members[1].port;
    assert!(cluster.nodes[0].call(&["SENTINEL", "SET", "orders", "refused-after-milliseconds", "1000"]).is_ok());
    for (index, member) in group.members.iter_mut().enumerate().take(2) {
        cluster.wait_primary("orders", member.port);
        assert!(member.call(&["SET", &format!("by:{index}"), "1"]).is_ok());
        member.shut_down(&[]);
    }
    group.members[1].restart();
    group.members[0].restart();
    group.wait_all_follow(successor);
    assert!(group.members.iter().all(|redis| has(redis, "by:0") && has(redis, "by:1")));
    cluster.nodes[0].run(&["lost"]).1
}

#[test]
fn a_pair_that_is_stopped_in_turn_and_started_again_leaves_no_report() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 1);
    let mut group = Group::start(&lab, "orders", 1);
    cluster.monitor(&group, 30_000);
    wait_recorded(&cluster, &group);
    let lost = restart_both_in_order(&mut cluster, &mut group);
    assert!(lost.contains("No lost writes are known"), "{lost}");
}

/// These snapshots show no position, so nothing proves that the successor's is not an old one.
#[test]
fn expected_failure_a_redis_6_pair_with_snapshots_leaves_a_doubt_after_an_orderly_restart() {
    let Some((lab, program)) = Lab::open().zip(release("6.2")) else {
        return;
    };
    let (mut cluster, mut group) = start_with_snapshots(&lab, &program);
    let lost = restart_both_in_order(&mut cluster, &mut group);
    assert!(lost.contains("what was lost is unknown"), "{lost}");
}

#[test]
fn redis_6_that_restarts_from_an_old_snapshot_wipes_no_replica() {
    let Some((lab, program)) = Lab::open().zip(release("6.2")) else {
        return;
    };
    let (_cluster, mut group) = start_with_snapshots(&lab, &program);
    assert!(group.members[0].call(&["SAVE"]).is_ok());
    assert!(group.members[0].call(&["SET", "last", "1"]).is_ok());
    wait_until("the replica has the write", SOON, || has(&group.members[1], "last"));
    group.members[0].kill();
    // The promotion follows the disconnection at once.
    wait_until("the replica is disconnected or promoted", SOON, || group.members[1].info("master_host") != "127.0.0.1");
    group.members[0].restart();
    group.wait_all_follow(group.members[1].port);
    assert!(group.members.iter().all(|redis| has(redis, "last")));
}
