//! A primary that is restarted at once and loads for long, and the clients of a former primary.

use std::fs;
use std::process::Command;
use std::time::Duration;

use cfgserver_test_support::{Cluster, FAILOVER, Group, Lab, Redis, SOON, Value, holds_for, wait_until};

const KEYS: u64 = 2_000;
/// Longer than any test, so that only the rule for crashes can replace the primary.
const NEVER_MS: u64 = 600_000;

/// Monitors a group with append-only files and `KEYS` keys.
fn start(world: &Lab, down_after_ms: u64) -> (Cluster, Group) {
    let mut cluster = Cluster::start(world, 3);
    let options = ["appendonly yes", "loading-process-events-interval-bytes 1024"];
    let group = Group::start_with(world, "alpha", 1, &options);
    let primary = &group.members[0];
    let populate = format!("for i = 1, {KEYS} do redis.call('SET', i, redis.sha1hex(i):rep(8)) end");
    assert!(!primary.call(&["EVAL", &populate, "0"]).is_error());
    // Redis answers more often while it loads the snapshot part of the file.
    assert!(!primary.call(&["BGREWRITEAOF"]).is_error());
    wait_until("the file is rewritten", SOON, || {
        primary.info("aof_rewrite_in_progress") == "0" && primary.info("aof_rewrite_scheduled") == "0"
    });
    cluster.monitor(&group, down_after_ms);
    let setting = ["SENTINEL", "SET", "alpha", "refused-after-milliseconds", "1000"];
    assert!(cluster.nodes[0].call(&setting).is_ok());
    (cluster, group)
}

fn slow_down_loading(instance: &Redis, load: Duration) {
    let delay_us = load.as_micros() / u128::from(KEYS);
    assert!(instance.call(&["CONFIG", "SET", "key-load-delay", &delay_us.to_string()]).is_ok());
    assert!(instance.call(&["CONFIG", "REWRITE"]).is_ok());
}

/// Kills the instance, and starts it again at once. Returns while it loads.
fn crash_and_load(instance: &mut Redis, load: Duration) {
    slow_down_loading(instance, load);
    instance.kill();
    instance.start_with(Command::new("redis-server"), Value::is_error);
}

#[test]
fn a_primary_that_loads_is_replaced_and_its_clients_are_sent_away() {
    let Some(world) = Lab::open() else { return };
    let (mut cluster, mut group) = start(&world, NEVER_MS);
    // The client is connected before any failover, however slow this machine is.
    let replica = group.members[1].port;
    let followers = cluster.followers();
    cluster.nodes[followers[0]].kill();
    cluster.nodes[followers[1]].kill();
    crash_and_load(&mut group.members[0], Duration::from_secs(120));
    let mut client = group.members[0].client().unwrap();
    assert!(client.call(&["SET", "key", "value"]).is_error());
    cluster.nodes[followers[0]].start();

    cluster.wait_primary("alpha", replica);
    client.read_to_close(SOON).unwrap();
    assert_eq!(group.members[0].info("loading"), "1");
    assert!(group.members[1].call(&["SET", "key", "value"]).is_ok());
}

/// The client stays with the instance, as StackExchange.Redis does with every one that it knows.
#[test]
fn a_primary_that_was_replaced_while_it_loaded_acknowledges_no_write() {
    let Some(world) = Lab::open() else { return };
    let (mut cluster, mut group) = start(&world, NEVER_MS);
    let replica = group.members[1].port;
    crash_and_load(&mut group.members[0], Duration::from_secs(120));
    cluster.wait_primary("alpha", replica);
    let leader = cluster.leader();
    cluster.nodes[leader].wait_logged("block writes");
    cluster.nodes[leader].kill();
    cluster.leader();

    let old = &group.members[0];
    wait_until("the load is hastened", SOON, || {
        old.try_call(&["CONFIG", "SET", "key-load-delay", "0"]).is_some_and(|reply| reply.is_ok())
    });
    wait_until("it is demoted", FAILOVER, || {
        let reply = old.try_call(&["SET", "stray", "write"]);
        assert!(!reply.as_ref().is_some_and(Value::is_ok));
        reply.is_some_and(|reply| reply.to_string().contains("READONLY"))
    });

    // A replica whose writes were still paused would not apply this.
    assert!(group.members[1].call(&["SET", "after", "switch"]).is_ok());
    wait_until("it replicates", SOON, || old.try_call(&["GET", "after"]).is_some_and(|reply| reply.text() == "switch"));
}

#[test]
fn the_clients_of_a_primary_that_loads_as_a_replica_are_sent_away() {
    let Some(world) = Lab::open() else { return };
    let (mut cluster, mut group) = start(&world, NEVER_MS);
    let followers = cluster.followers();
    cluster.nodes[followers[0]].kill();
    cluster.nodes[followers[1]].kill();
    slow_down_loading(&group.members[0], Duration::from_secs(120));
    group.members[0].kill();
    let file = group.members[0].folder().join("redis.conf");
    fs::write(&file, fs::read_to_string(&file).unwrap() + "replicaof 0.0.0.0 0\n").unwrap();
    group.members[0].start_with(Command::new("redis-server"), Value::is_error);
    let mut client = group.members[0].client().unwrap();
    assert!(client.call(&["SET", "key", "value"]).is_error());
    cluster.nodes[followers[0]].start();

    cluster.wait_primary("alpha", group.members[1].port);
    client.read_to_close(SOON).unwrap();
    assert_eq!(group.members[0].info("loading"), "1");
}

#[test]
fn a_primary_that_loads_is_awaited_if_its_only_replica_was_paused() {
    let Some(world) = Lab::open() else { return };
    let (mut cluster, mut group) = start(&world, NEVER_MS);
    let primary = group.members[0].port;
    group.members[1].freeze();
    // More than the sockets hold for the replica.
    let value = "x".repeat(1 << 20);
    for _ in 0..20 {
        assert!(group.members[0].call(&["SET", "large", &value]).is_ok());
    }
    assert!(group.members[0].call(&["SET", "last", "write"]).is_ok());
    for node in &cluster.nodes {
        wait_until("the node misses the replica", SOON, || {
            let replicas = node.call(&["SENTINEL", "REPLICAS", "alpha"]);
            replicas.items()[0].field("last-ping-sent").is_some_and(|ms| ms.parse::<u64>().unwrap() > 1_000)
        });
    }
    crash_and_load(&mut group.members[0], Duration::from_secs(120));
    // A replica that wakes before the nodes notice the crash looks as if it had been there to the end.
    let leader = cluster.leader();
    wait_until("the leader has decided to wait", SOON, || {
        let explained = cluster.nodes[leader].call(&["CFG", "EXPLAIN", "alpha"]);
        explained.to_string().contains("no eligible replica was connected")
    });
    group.members[1].thaw();
    holds_for("the primary stays while it loads", Duration::from_secs(3), || {
        cluster.nodes[leader].primary_of("alpha") == primary
    });
    wait_until("the load is hastened", SOON, || {
        group.members[0].try_call(&["CONFIG", "SET", "key-load-delay", "0"]).is_some_and(|reply| reply.is_ok())
    });

    wait_until("the replica has the last write", FAILOVER, || {
        let reply = group.members[1].try_call(&["GET", "last"]);
        reply.is_some_and(|reply| reply.text() == "write")
    });
    assert_eq!(cluster.nodes[0].primary_of("alpha"), primary);
}

#[test]
fn a_client_of_the_former_primary_is_disconnected_when_a_late_node_catches_up() {
    let Some(world) = Lab::open() else { return };
    let (mut cluster, mut group) = start(&world, NEVER_MS);
    let (leader, late) = (cluster.leader(), cluster.followers()[0]);
    cluster.nodes[late].kill();
    let switchover = ["SENTINEL", "FAILOVER", "alpha", "COORDINATED"];
    assert!(cluster.nodes[leader].call(&switchover).is_ok());
    group.wait_all_follow(group.members[1].port);

    let mut client = group.members[0].client().unwrap();
    cluster.nodes[late].start();
    client.read_to_close(SOON).unwrap();
}
