//! `config-rewrite no`: another tool owns `redis.conf`, and restarts the instances with the roles of its template.

use std::fs;

use cfgserver_test_support::{Cluster, Group, Lab, Redis, SOON, wait_until};

fn files(group: &Group) -> Vec<String> {
    let read = |redis: &Redis| fs::read_to_string(redis.folder().join("redis.conf")).unwrap();
    group.members.iter().map(read).collect()
}

fn wait_whole(cluster: &mut Cluster, group: &Group) {
    wait_until("all replicate from the published primary, and have the key", 2 * SOON, || {
        let primary = cluster.nodes[0].primary_of("alpha");
        group.members.iter().all(|redis| {
            let has_role = if redis.port == primary { redis.info("role") == "master" } else { redis.follows(primary) };
            has_role && redis.try_call(&["GET", "key"]).is_some_and(|value| value.to_string().contains("kept"))
        })
    });
    cluster.wait_healthy(group);
}

#[test]
fn a_group_whose_files_are_never_rewritten_recovers_from_restarts() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 1);
    let mut group = Group::start_with(&lab, "alpha", 2, &["appendonly yes", "appendfsync always"]);
    cluster.monitor(&group, 1_000);
    assert!(group.members[0].call(&["SET", "key", "kept"]).is_ok());
    let templates = files(&group);
    let first = group.members[0].address().to_string();
    for command in [
        &["group", "set", "alpha", "config-rewrite=no"][..],
        &["group", "add", "alpha", &first, "--check-rewrite"],
        &["switchover", "alpha", "--yes"],
    ] {
        let (code, text) = cluster.nodes[0].run(command);
        assert_eq!(code, 0, "{command:?}: {text}");
    }
    wait_whole(&mut cluster, &group);
    group.members.iter_mut().for_each(Redis::kill);
    group.members.iter_mut().for_each(Redis::restart);
    wait_whole(&mut cluster, &group);
    // The files name the first instance as the primary, and Redis has resynced from it unasked. Both had the same.
    let (_, status) = cluster.nodes[0].run(&["status", "alpha"]);
    assert!(!status.contains("lost writes"), "{status}");
    for index in 0..group.members.len() {
        group.members[index].kill();
        group.members[index].restart();
        wait_whole(&mut cluster, &group);
    }
    assert_eq!(files(&group), templates);
}

/// Starts a group whose instances all restart as masters.
fn start_without_replicaof(lab: &Lab) -> (Cluster, Group) {
    let mut cluster = Cluster::start(lab, 1);
    let members = (0..3).map(|_| Redis::start(lab, &["appendonly yes"])).collect();
    let mut group = Group { name: "alpha".to_owned(), members };
    let port = group.members[0].port;
    for replica in &group.members[1..] {
        assert!(replica.call(&["REPLICAOF", "127.0.0.1", &port.to_string()]).is_ok());
    }
    assert!(group.members[0].call(&["SET", "key", "kept"]).is_ok());
    group.wait_all_follow(port);
    cluster.monitor(&group, 1_000);
    assert_eq!(cluster.nodes[0].run(&["group", "set", "alpha", "config-rewrite=no"]).0, 0);
    (cluster, group)
}

#[test]
fn a_power_cut_is_one_doubt_however_many_replicas_restart_as_masters() {
    let Some(lab) = Lab::open() else { return };
    let (mut cluster, mut group) = start_without_replicaof(&lab);
    wait_whole(&mut cluster, &group);
    wait_until("the append-only files are written", SOON, || {
        group
            .members
            .iter()
            .all(|redis| redis.info("aof_rewrite_in_progress") == "0" && redis.info("aof_rewrite_scheduled") == "0")
    });
    cluster.nodes[0].kill();
    group.members.iter_mut().for_each(Redis::kill);
    group.members.iter_mut().for_each(Redis::restart);
    cluster.start_all();
    wait_whole(&mut cluster, &group);
    let (_, listed) = cluster.nodes[0].run(&["lost"]);
    assert!(cluster.nodes[0].lost_entries().len() == 1 && listed.contains("it was a replica"), "{listed}");
}

#[test]
fn with_a_template_without_replicaof_only_a_write_to_a_restarted_replica_is_reported() {
    let Some(lab) = Lab::open() else { return };
    let (mut cluster, mut group) = start_without_replicaof(&lab);
    let templates = files(&group);
    for index in [1, 2] {
        group.members[index].kill();
        group.members[index].restart();
        wait_whole(&mut cluster, &group);
    }
    assert_eq!(cluster.nodes[0].lost_entries(), Vec::<String>::new());

    cluster.nodes[0].freeze();
    group.members[1].kill();
    group.members[1].restart();
    assert!(group.members[1].call(&["SET", "stray", "1"]).is_ok());
    cluster.nodes[0].thaw();
    wait_whole(&mut cluster, &group);
    let entries = cluster.nodes[0].lost_entries();
    assert!(entries.len() == 1 && entries[0].contains(&group.members[1].address().to_string()), "{entries:?}");
    assert_eq!(files(&group), templates);
}

#[test]
fn the_start_fence_needs_the_file() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 1);
    let settings = ["config-rewrite=no", "confirming-replicas=1"];
    for (name, first, second) in [("alpha", settings[0], settings[1]), ("beta", settings[1], settings[0])] {
        cluster.monitor(&Group::start(&lab, name, 1), 30_000);
        assert!(matches!(cluster.nodes[0].run(&["group", "set", name, first]), (0, _)));
        let (code, text) = cluster.nodes[0].run(&["group", "set", name, second]);
        assert!(code == 1 && text.contains("needs config-rewrite yes"), "{text}");
    }
}
