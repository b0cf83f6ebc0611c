//! What operators do for shards and nodes that Redis does not bring back.

use std::net::Ipv4Addr;

use cfgserver_test_support::{FAILOVER, Node, SOON, wait_until};

use super::{
    NAME, Server, Shards, expect, manage, run, spares, status, wait_finding, wait_status, wait_well, watcher,
    with_each_release,
};

/// Runs `cfgserver redis-cluster VERB ADDRESS` as soon as its checks pass.
#[track_caller]
fn repair(node: &Node, verb: &str, server: &Server, done: &str) {
    let line = format!("redis-cluster {verb} {}", server.name());
    let with = |option| Vec::from_iter(line.split(' ').chain([option]));
    wait_until("the checks pass", SOON, || run(node, &with("--check")).0 == 2);
    expect(node, &with("--json"), 64, "needs --yes");
    expect(node, &with("--yes"), 0, done);
}

#[test]
fn a_restarted_replica_is_promoted_and_a_lost_shard_is_abandoned() {
    with_each_release(|lab, program| {
        let mut shards = Shards::start(lab, program, Shards::THREE, &["cluster-require-full-coverage no"]);
        shards.fill("key", 300, 10);
        let (node, keys) = (watcher(lab, &shards, ""), shards.keys());
        wait_until("the replica has the keys", SOON, || shards.servers[1].number(&["DBSIZE"]) == keys[0]);
        shards.servers[1].call(&["SAVE"]);
        [1, 0].into_iter().for_each(|at| shards.servers[at].kill());
        shards.servers[1].restart();
        wait_finding(&node, "cluster-primary-down", &format!("promote {}", shards.servers[1].name()));
        repair(&node, "promote --force", &shards.servers[1], "is the primary");
        assert_eq!(shards.keys(), keys);

        [5, 4].into_iter().for_each(|at| shards.servers[at].kill());
        wait_finding(&node, "cluster-primary-down", &format!("abandon {}", shards.servers[4].name()));
        repair(&node, "abandon", &shards.servers[4], "are served again");
        shards.wait_closed(keys[0] + keys[1]);
        repair(&node, "forget", &shards.servers[0], "forgotten");
        wait_until("only the running nodes are left", SOON, || {
            let is_whole = |server: &Server| server.says(&["CLUSTER", "INFO"], "cluster_known_nodes:3\r");
            shards
                .running()
                .all(|server| is_whole(server) && server.says(&["CLUSTER", "INFO"], "cluster_slots_ok:16384"))
        });
    });
}

#[test]
fn a_node_that_is_back_without_its_files_is_taken_back() {
    with_each_release(|lab, program| {
        let mut shards = Shards::start(lab, program, Shards::THREE, &[]);
        let (node, former) = (watcher(lab, &shards, ""), shards.servers[1].id());
        shards.servers[1].kill();
        shards.servers[1].restart_wiped();
        wait_finding(&node, "cluster-node-down", "an empty instance is now running there");
        repair(&node, "replace", &shards.servers[1], "has been replaced");
        assert!(shards.servers[1].copies(&shards.servers[0]));
        wait_well(&node, 6);
        assert!(!shards.running().any(|server| server.knows(&former)));
    });
}

#[test]
fn a_primary_that_died_before_the_import_is_replaced_and_its_instance_released() {
    with_each_release(|lab, program| {
        let mut shards = Shards::start(lab, program, Shards::THREE, &[]);
        let (spare, node) = (Server::start(lab, program, 9, &[]), Node::alone(lab));
        shards.servers[0].kill();
        wait_until("Redis fails over", FAILOVER, || shards.servers[1].is_primary());
        let (seed, spares) = (shards.servers[1].name(), spares(&[&spare]));
        manage(&node, &format!("[redis-clusters.{NAME}]\nseeds = [\"{seed}\"]\n{spares}replace-after = \"1s\"\n"));
        wait_until("the spare copies the new primary", FAILOVER, || spare.copies(&shards.servers[1]));
        wait_well(&node, 6);
        shards.servers[0].restart();
        let former = shards.servers[0].name();
        wait_status(&node, "it is a spare", |status| {
            (status["spares"][0]["address"] == former && status["spares"][0]["unfit"] == "").then_some(())
        });
        expect(&node, &["redis-cluster", "release", &former], 0, "no longer a spare");
        assert_eq!(status(&node)["spares"].as_array().map(Vec::len), Some(0));
    });
}

#[test]
fn a_node_that_announces_a_host_name_is_found() {
    with_each_release(|lab, program| {
        let mut shards = Shards::start(lab, program, Shards::THREE, &[]);
        let named = &mut shards.servers[5];
        named.kill();
        named.address.set_ip(Ipv4Addr::LOCALHOST.into());
        named.restart();
        // Newer releases take only addresses here.
        if named.try_call(&["CONFIG", "SET", "cluster-announce-ip", "localhost"]).is_error() {
            return;
        }
        wait_until("the name is known", FAILOVER, || {
            shards.servers[..5].iter().all(|server| server.knows(" localhost:"))
        });
        let node = watcher(lab, &shards, "");
        expect(&node, &["redis-cluster", "promote", &shards.servers[5].name()], 0, "is the primary");
        wait_well(&node, 6);
    });
}
