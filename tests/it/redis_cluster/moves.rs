//! Primaries move: by `promote`, `drain` and `balance`.

use std::path::Path;
use std::time::Duration;

use cfgserver_test_support::{Cluster, FAILOVER, Lab, Node, SOON, holds_for, is_long_run, now, wait_until};

use super::servers::{TIMEOUT_MS, host};
use super::{NAME, Shards, Writers, expect, manage, run, wait_finding, wait_well, watcher, with_each_release};

#[test]
fn a_primary_moves_there_and_back_without_a_lost_write() {
    with_each_release(|lab, program| {
        let shards = Shards::start(lab, program, Shards::THREE, &[]);
        let (node, writers) = (watcher(lab, &shards, ""), Writers::start(&shards));
        let [first, second] = [0, 1].map(|at| shards.servers[at].name());
        expect(&node, &["redis-cluster", "promote", &first], 0, "already");
        expect(&node, &["redis-cluster", "promote", &second, "--check"], 2, "moves from");
        assert_eq!(shards.times_told("failover"), 0);

        let began = now();
        expect(&node, &["redis-cluster", "promote", &second], 0, "is the primary");
        assert!(shards.servers[1].is_primary());
        wait_well(&node, 6);
        expect(&node, &["redis-cluster", "promote", &first], 0, "is the primary");
        assert!(shards.servers[0].is_primary());
        let may_elect_at_once = shards.servers[0].says(&["INFO", "server"], "valkey_version:9");
        assert!(may_elect_at_once || now() - began >= Duration::from_millis(4 * TIMEOUT_MS));
        assert_eq!((shards.times_told("failover"), writers.lost()), (2, 0));
        expect(&node, &["history", NAME], 0, &second);
    });
}

#[test]
fn a_host_is_drained_rebooted_and_gets_its_primaries_back() {
    with_each_release(|lab, program| {
        let mut shards = Shards::start(lab, program, &[&[1, 2], &[1, 3], &[4, 1], &[5, 2], &[6, 3]], &[]);
        let (node, writers) = (watcher(lab, &shards, ""), Writers::start(&shards));
        let drained = host(1).to_string();
        expect(&node, &["drain", &drained, "--for", "1h", "--yes"], 0, "in Redis Clusters");
        assert_eq!(shards.primaries_on(1), 0);
        expect(&node, &["drain", &host(2).to_string(), "--for", "1h", "--yes"], 1, NAME);

        let there = [0, 2, 5];
        there.iter().for_each(|at| shards.servers[*at].kill());
        wait_finding(&node, "cluster-node-drained", &shards.servers[0].name());
        there.iter().for_each(|at| shards.servers[*at].restart());
        wait_until("the drain ends by itself", FAILOVER, || {
            shards.primaries_on(1) == 2 && run(&node, &["maintenance"]).0 == 0
        });
        wait_well(&node, 10);
        assert_eq!(writers.lost(), 0);
    });
}

#[test]
fn restarted_nodes_do_not_end_a_drain_until_undrain() {
    let Some(lab) = Lab::open() else { return };
    let mut shards = Shards::start(&lab, Path::new("redis-server"), &[&[1, 2], &[3, 4], &[5, 6]], &[]);
    let node = watcher(&lab, &shards, "");
    let drained = host(1).to_string();
    expect(&node, &["drain", &drained, "--for", "1h", "--until-undrain", "--yes"], 0, "After the reboot");

    shards.servers[0].kill();
    wait_finding(&node, "cluster-node-drained", &shards.servers[0].name());
    shards.servers[0].restart();
    wait_until("the node is in sync", FAILOVER, || shards.servers[0].says(&["INFO"], "master_link_status:up"));
    // Any other drain would have ended within a few polls of the cluster.
    std::thread::sleep(Duration::from_secs(3));
    expect(&node, &["maintenance"], 2, "is ready to be rebooted");
    assert_eq!(shards.primaries_on(1), 0);

    expect(&node, &["undrain", &drained, "--wait"], 0, "is back: 1 of 1 primary returned");
    assert_eq!(shards.primaries_on(1), 1);
}

#[test]
fn balance_takes_the_majority_from_one_host() {
    let Some(lab) = Lab::open() else { return };
    let shards = Shards::start(&lab, Path::new("redis-server"), &[&[1, 2], &[1, 3], &[1, 2]], &[]);
    let (node, writers) = (Node::alone(&lab), Writers::start(&shards));
    manage(&node, &shards.section(NAME, ""));
    wait_finding(&node, "cluster-majority-in-one-place", "cfgserver balance");
    expect(&node, &["balance", "--yes"], 0, "in Redis Clusters");
    assert_eq!([1, 2, 3].map(|host| shards.primaries_on(host)), [1, 1, 1]);
    wait_well(&node, 6);
    assert_eq!(writers.lost(), 0);
}

#[test]
fn nothing_moves_while_it_must_not() {
    let Some(lab) = Lab::open() else { return };
    let mut shards = Shards::start(&lab, Path::new("redis-server"), Shards::THREE, &[]);
    let node = watcher(&lab, &shards, "mode = \"observe\"\n");
    let (replica, drained) = (shards.servers[1].name(), host(1).to_string());
    let promote = ["redis-cluster", "promote", &replica];
    expect(&node, &promote, 1, "observe");
    expect(&node, &["drain", &drained, "--for", "1h", "--yes"], 1, "observe");

    manage(&node, &shards.section(NAME, ""));
    expect(&node, &["maintenance", "pause"], 0, "");
    expect(&node, &promote, 1, "paused");
    expect(&node, &["maintenance", "resume"], 0, "");
    expect(&node, &["redis-cluster", "promote", "127.0.1.9:1"], 1, "no node of a Redis Cluster");

    shards.servers[1].kill();
    expect(&node, &promote, 1, "is not responding");
    expect(&node, &["drain", &drained, "--for", "1h", "--yes"], 1, &replica);
    assert_eq!(shards.times_told("failover"), 0);
}

#[test]
fn a_pause_holds_a_move_that_waits_and_the_next_leader_makes_it() {
    let Some(lab) = Lab::open() else { return };
    let shards = Shards::start(&lab, Path::new("redis-server"), Shards::THREE, &[]);
    let (mut cluster, writers) = (Cluster::start(&lab, 3), Writers::start(&shards));
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let node = &cluster.nodes[follower];
    manage(node, &shards.section(NAME, ""));
    cluster.nodes.iter().for_each(|node| wait_well(node, 6));
    let [first, second] = [0, 1].map(|at| shards.servers[at].name());
    expect(node, &["redis-cluster", "promote", &second], 0, "is the primary");
    wait_until("the way back is on record", SOON, || {
        run(node, &["redis-cluster", "promote", &first, "--no-wait"]).0 == 0
    });
    expect(node, &["maintenance", "pause"], 0, "");
    // A slow machine may have let the move begin.
    let told = shards.times_told("failover");
    cluster.nodes[leader].kill();
    holds_for("no order is given", Duration::from_millis(4 * TIMEOUT_MS), || shards.times_told("failover") == told);
    cluster.leader();
    expect(&cluster.nodes[follower], &["maintenance", "resume"], 0, "");
    wait_until("the primary is back", FAILOVER, || shards.servers[0].is_primary());
    assert_eq!(writers.lost(), 0);
}

/// Who is killed during a drain.
#[derive(Clone, Copy, Debug)]
enum Victim {
    Leader,
    /// The server at this place.
    Server(usize),
}

#[test]
fn a_drain_goes_on_whoever_dies() {
    let cases = [Victim::Leader, Victim::Server(0), Victim::Server(3), Victim::Server(4)];
    let cases = cases.into_iter().flat_map(|victim| [1, 0, 2].map(|orders| (victim, orders)));
    for (victim, orders) in cases.take(if is_long_run() { usize::MAX } else { 1 }) {
        let Some(lab) = Lab::open() else { return };
        eprintln!("{victim:?} dies after {orders} orders");
        let hosts: &[&[u8]] = &[&[1, 2, 3], &[1, 3, 4], &[4, 2], &[5, 2], &[6, 3]];
        let mut shards = Shards::start(&lab, Path::new("redis-server"), hosts, &[]);
        let (mut cluster, writers) = (Cluster::start(&lab, 3), Writers::start(&shards));
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        manage(&cluster.nodes[leader], &shards.section(NAME, ""));
        wait_well(&cluster.nodes[leader], 12);
        let begun = cluster.nodes[leader].call(&["CFG", "DRAIN", &host(1).to_string(), "FOR", "1h"]);
        assert!(!begun.is_error(), "{begun}");
        wait_until("the orders are given", FAILOVER, || shards.times_told("failover") >= orders);
        match victim {
            Victim::Leader => cluster.nodes[leader].kill(),
            Victim::Server(at) => shards.servers[at].kill(),
        }
        wait_until("the host has no primary", FAILOVER, || shards.primaries_on(1) == 0);
        wait_until("the host may be rebooted", FAILOVER, || {
            run(&cluster.nodes[follower], &["maintenance"]).1.contains("is ready to be rebooted")
        });
        // A primary that is killed takes the writes with it that it has not sent yet.
        let lost = writers.lost();
        assert!(lost <= usize::from(matches!(victim, Victim::Server(_))), "{lost} writes are lost");
    }
}
