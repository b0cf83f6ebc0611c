//! The fleet file, the guard of groups, and what `status` names.

use std::path::Path;

use cfgserver_test_support::{Cluster, Lab, Node, Redis, SOON, wait_until};

use super::{
    NAME, Server, Shards, expect, plan, run, spares, status, wait_finding, wait_well, watcher, with_each_release,
};

#[test]
fn a_node_of_a_redis_cluster_is_in_no_group() {
    let Some(lab) = Lab::open() else { return };
    let (server, node) = (Server::start(&lab, Path::new("redis-server"), 1, &[]), Node::alone(&lab));
    let (ip, port) = (server.address.ip().to_string(), server.address.port().to_string());
    let refusal =
        format!("{ip}:{port} is a node of a Redis Cluster: put it into [redis-clusters.NAME] of the fleet file");
    let reply = node.call(&["SENTINEL", "MONITOR", "g", &ip, &port, "1"]);
    assert_eq!(reply.text(), format!("ERR {refusal}"));

    let (code, output) = plan(&lab, &node, &format!("[groups.g]\ninstances = [\"{ip}:{port}\"]\n"));
    assert!(code == 1 && output.contains("[redis-clusters.NAME]"), "{output}");

    let primary = Redis::start(&lab, &[]);
    let monitor = ["SENTINEL", "MONITOR", "g", "127.0.0.1", &primary.port.to_string(), "1"];
    assert!(node.call(&monitor).is_ok());
    wait_until("the replica is refused for what it is", SOON, || {
        let reply = node.call(&["CFG", "REPLICA", "ADD", "g", &server.name()]);
        assert!(reply.is_error(), "{reply}");
        reply.text().contains("[redis-clusters.NAME]")
    });
}

#[test]
fn a_group_that_has_such_a_node_gets_no_orders_and_stays_valid() {
    let Some(lab) = Lab::open() else { return };
    let (mut server, node) = (Server::start(&lab, Path::new("redis-server"), 1, &[]), Node::alone(&lab));
    let (ip, port) = (server.address.ip().to_string(), server.address.port().to_string());
    server.kill();
    assert!(node.call(&["SENTINEL", "MONITOR", "g", &ip, &port, "1"]).is_ok());
    server.restart();
    wait_until("status names it", SOON, || run(&node, &["status", "g"]).1.contains("is a node of a Redis Cluster"));
    let (code, output) = plan(&lab, &node, &expect(&node, &["export", "--format", "toml"], 0, "[groups.g]"));
    assert!(code != 1 && output.contains("Redis Cluster"), "{code}: {output}");
    assert!(!server.says(&["INFO", "commandstats"], "replicaof"));
}

#[test]
fn the_fleet_file_has_redis_clusters() {
    let Some(lab) = Lab::open() else { return };
    let program = Path::new("redis-server");
    let shards = Shards::start(&lab, program, &[&[1, 2]], &[]);
    let (other, spare) = (Shards::start(&lab, program, &[&[3]], &[]), Server::start(&lab, program, 4, &[]));
    let (node, plain) = (Node::alone(&lab), Redis::start(&lab, &[]));
    let seeds = |seeds: &[String]| format!("# first\n[redis-clusters.{NAME}]\nseeds = {seeds:?}\n");
    let (first, plain) = (shards.servers[0].name(), format!("127.0.0.1:{}", plain.port));
    let with_spare = shards.section(NAME, &spares(&[&spare]));
    let refused = [
        (seeds(&[first.clone(), other.servers[0].name()]), ":3", "belongs to a different Redis Cluster"),
        (seeds(&[spare.name()]), ":3", "is not in a Redis Cluster"),
        (seeds(std::slice::from_ref(&plain)), ":3", "cluster-enabled"),
        (seeds(&[]), ":3", "at least one node"),
        (format!("{with_spare}[groups.{NAME}]\ninstances = [{plain:?}]\n"), ":1", "name of both a group"),
        (with_spare.clone() + &other.section("other", &spares(&[&spare])), ":6", "one owner"),
        (with_spare.clone() + &shards.section("twice", ""), ":5", "belong to Redis Cluster carts"),
    ];
    for (file, line, text) in refused {
        let (code, output) = plan(&lab, &node, &file);
        let has_place = output.contains(&format!("planned.toml{line}"));
        assert!(code == 1 && has_place && output.contains(text), "{file}\n{code}: {output}");
    }

    let imported = ["import", "--redis-cluster", &first, "--name", NAME];
    let imported = cfgserver_test_support::cfgserver().args(imported).output().unwrap();
    node.apply_fleet(std::str::from_utf8(&imported.stdout).unwrap());
    wait_well(&node, 2);
    node.apply_fleet(&(with_spare + "replace-after = \"90s\"\nmode = \"manage\"\n"));
    let exported = expect(&node, &["export", "--format", "toml"], 0, &spare.name());
    assert_eq!(plan(&lab, &node, &exported).0, 0, "{exported}");
    expect(&node, &["history", NAME], 0, "replace-after");

    // Sentinel's surface knows groups only.
    assert!(node.call(&["SENTINEL", "MASTERS"]).items().is_empty());
    let taken = node.call(&["SENTINEL", "MONITOR", NAME, "127.0.0.1", &lab.port().to_string(), "1"]);
    assert!(taken.is_error(), "{taken}");
}

#[test]
fn status_names_what_is_amiss_also_without_a_leader() {
    with_each_release(|lab, program| {
        let mut shards = Shards::start(lab, program, &[&[1, 1], &[1, 2], &[3, 2]], &[]);
        let mut cluster = Cluster::start(lab, 3);
        cluster.nodes[0].apply_fleet(&shards.section(NAME, ""));
        let follower = cluster.followers()[0];
        wait_finding(&cluster.nodes[follower], "one-host", "127.0.1.1");
        (0..3).filter(|at| *at != follower).for_each(|at| cluster.nodes[at].kill());
        let node = &cluster.nodes[follower];
        wait_finding(node, "cluster-majority-in-one-place", "127.0.1.1");
        wait_finding(node, "cluster-setting", "cluster-require-full-coverage yes");

        let target = shards.servers[2].id();
        shards.servers[0].call(&["CLUSTER", "SETSLOT", "7", "MIGRATING", &target]);
        shards.servers[5].kill();
        wait_finding(node, "cluster-one-copy", &shards.servers[5].name());
        wait_finding(node, "cluster-slots-open", "slot 7");

        shards.running().for_each(|server| _ = server.try_call(&["CLUSTER", "DELSLOTS", "9"]));
        wait_finding(node, "cluster-slots-uncovered", "slot 9");
        shards.servers[4].kill();
        wait_finding(node, "cluster-primary-down", "no other node has its data");
        assert_eq!(status(node)["redis-cluster"]["nodes-up"], 4);
        let (code, output) = run(node, &["status", NAME]);
        assert!(code != 0 && output.contains(&shards.servers[4].name()), "{output}");
    });
}

#[test]
fn a_failover_of_redis_is_in_the_history() {
    with_each_release(|lab, program| {
        let mut shards = Shards::start(lab, program, Shards::THREE, &[]);
        let node = watcher(lab, &shards, "");
        expect(&node, &["status"], 0, NAME);
        shards.servers[0].kill();
        let moved = shards.servers[1].name();
        wait_finding(&node, "cluster-node-down", &shards.servers[0].name());
        wait_until("the history has the new primary", SOON, || run(&node, &["history", NAME]).1.contains(&moved));
        assert_eq!(shards.times_told("failover"), 0);
    });
}
