//! Spares take the places of nodes.

use std::path::Path;
use std::time::Duration;

use cfgserver_test_support::{Cluster, FAILOVER, Lab, holds_for, is_long_run, wait_until};

use super::servers::{TIMEOUT_MS, host};
use super::{
    NAME, Server, Shards, Writers, expect, manage, spares, wait_finding, wait_well, watcher, with_each_release,
};

const AFTER: &str = "replace-after = \"1s\"\n";

#[test]
fn a_dead_replica_is_replaced_in_another_zone_and_is_a_spare_when_it_is_back() {
    with_each_release(|lab, program| {
        let mut shards = Shards::start(lab, program, Shards::THREE, &[]);
        let [used, small, near, far] = [(5, ""), (5, "maxmemory 1000"), (4, ""), (5, "")]
            .map(|(on, option)| Server::start(lab, program, on, &[option]));
        used.call(&["CLUSTER", "ADDSLOTS", "1"]);
        let zones = format!("[zones]\na = [\"{}/32\", \"{}/32\"]\nb = [\"{}/32\"]\n", host(1), host(4), host(5));
        let node = watcher(lab, &shards, &(spares(&[&used, &small, &near, &far]) + AFTER + &zones));
        wait_finding(&node, "cluster-spare-unfit", "has 1 slot");
        wait_finding(&node, "cluster-spare-unfit", "maxmemory");

        let (writers, dead) = (Writers::start(&shards), shards.servers[1].id());
        shards.servers[1].kill();
        wait_until("the spare has its place", FAILOVER, || {
            far.copies(&shards.servers[0]) && shards.running().all(|server| !server.knows(&dead))
        });
        wait_well(&node, 6);
        assert!([&used, &small, &near].iter().all(|spare| spare.times_told("meet") == 0));

        shards.servers[1].restart();
        wait_until("the old node is reset", FAILOVER, || shards.servers[1].id() != dead);
        wait_well(&node, 6);
        expect(&node, &["export", "--format", "toml"], 0, &far.name());
        assert_eq!(writers.lost(), 0);
    });
}

#[test]
fn a_primary_that_runs_moves_before_it_is_replaced() {
    with_each_release(|lab, program| {
        let shards = Shards::start(lab, program, Shards::THREE, &[]);
        let (spare, node) = (Server::start(lab, program, 4, &[]), watcher(lab, &shards, ""));
        let (writers, old) = (Writers::start(&shards), &shards.servers[0]);
        let (address, id) = (old.name(), old.id());
        let replace = ["redis-cluster", "replace", &address];
        expect(&node, &[&replace[..], &["--yes"]].concat(), 1, "there is no spare");
        let (member, by) = (shards.servers[3].name(), spare.name());
        expect(&node, &[&replace[..], &["--by", &member, "--yes"]].concat(), 1, &member);
        expect(&node, &[&replace[..], &["--by", &by]].concat(), 64, "--yes");
        expect(&node, &[&replace[..], &["--by", &by, "--yes"]].concat(), 0, "has been replaced");
        assert!(spare.copies(&shards.servers[1]));
        wait_until("all have forgotten it", FAILOVER, || {
            shards.running().chain([&spare]).all(|server| !server.knows(&id))
        });
        wait_well(&node, 6);
        assert_eq!(writers.lost(), 0);
    });
}

#[test]
fn a_node_that_was_reset_does_not_get_its_keys_back_from_its_files() {
    for files in ["appendonly yes", "appendonly no"] {
        let Some(lab) = Lab::open() else { return };
        let program = Path::new("redis-server");
        let mut shards = Shards::start(&lab, program, Shards::THREE, &[files]);
        let (spare, node) = (Server::start(&lab, program, 4, &[]), watcher(&lab, &shards, ""));
        shards.fill("key:", 100, 10);
        let old = &mut shards.servers[1];
        wait_until("the replica has keys", FAILOVER, || old.number(&["DBSIZE"]) > 0);
        wait_until("they are saved", FAILOVER, || old.try_call(&["SAVE"]).is_ok());
        old.call(&["CONFIG", "RESETSTAT"]);
        let replace = ["redis-cluster", "replace", &old.name(), "--by", &spare.name(), "--yes"];
        expect(&node, &replace, 0, "has been replaced");
        wait_until("its files are written", FAILOVER, || {
            let command = if files.ends_with("yes") { "bgrewriteaof" } else { "save" };
            old.says(&["INFO", "commandstats"], &format!("cmdstat_{command}:"))
                && old.says(&["INFO"], "aof_rewrite_in_progress:0")
        });
        old.kill();
        old.restart();
        assert_eq!(old.number(&["DBSIZE"]), 0, "{files}");
    }
}

#[test]
fn a_primary_without_a_replica_is_never_replaced() {
    let Some(lab) = Lab::open() else { return };
    let program = Path::new("redis-server");
    let mut shards = Shards::start(&lab, program, &[&[1], &[2], &[3]], &[]);
    let (spare, node) = (Server::start(&lab, program, 4, &[]), cfgserver_test_support::Node::alone(&lab));
    manage(&node, &shards.section(NAME, &(spares(&[&spare]) + AFTER)));
    wait_finding(&node, "cluster-one-copy", "has no healthy replica: none exists");
    let replace = ["redis-cluster", "replace", &shards.servers[0].name(), "--yes"];
    expect(&node, &replace, 1, "it has no replica");
    shards.servers[0].kill();
    wait_finding(&node, "cluster-primary-down", "it is not replaced");
    expect(&node, &replace, 1, "no other node has its data");
    holds_for("the spare stays alone", Duration::from_millis(2 * TIMEOUT_MS), || spare.times_told("meet") == 0);
}

/// Who is killed during a replacement.
#[derive(Clone, Copy, Debug)]
enum Victim {
    Leader,
    Spare,
    Primary,
}

#[test]
fn a_replacement_goes_on_whoever_dies() {
    let cases = [Victim::Leader, Victim::Spare, Victim::Primary].into_iter();
    let cases = cases.flat_map(|victim| ["meet", "replicate", "forget"].map(|order| (victim, order)));
    for (victim, order) in cases.take(if is_long_run() { usize::MAX } else { 1 }) {
        let Some(lab) = Lab::open() else { return };
        eprintln!("{victim:?} dies after {order}");
        let program = Path::new("redis-server");
        let mut shards = Shards::start(&lab, program, &[&[1, 2, 3], &[7, 8], &[8, 7]], &[]);
        let [mut first, second] = [4, 5].map(|on| Server::start(&lab, program, on, &[]));
        let (mut cluster, writers) = (Cluster::start(&lab, 3), Writers::start(&shards));
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let third = Server::start(&lab, program, 6, &[]);
        let section = shards.section(NAME, &(spares(&[&first, &second, &third]) + AFTER));
        manage(&cluster.nodes[leader], &section);
        wait_well(&cluster.nodes[leader], 7);
        let mut dead = vec![shards.servers[1].id()];
        shards.servers[1].kill();
        // A spare that joins quickly may never hear of the dead node, and so has nothing to forget.
        let recipient = if order == "forget" { &shards.servers[0] } else { &first };
        wait_until("the order is given", FAILOVER, || recipient.times_told(order) > 0);
        match victim {
            Victim::Leader => cluster.nodes[leader].kill(),
            Victim::Spare => {
                dead.push(first.id());
                first.kill();
            }
            Victim::Primary => {
                dead.push(shards.servers[0].id());
                shards.servers[0].kill();
            }
        }
        wait_until("the dead are forgotten", 2 * FAILOVER, || {
            shards.running().all(|server| !dead.iter().any(|id| server.knows(id)))
        });
        wait_well(&cluster.nodes[follower], 7);
        let lost = writers.lost();
        assert!(lost <= usize::from(matches!(victim, Victim::Primary)), "{lost} writes are lost");
    }
}
