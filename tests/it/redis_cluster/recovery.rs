//! A Redis Cluster that cannot heal itself.

use cfgserver_test_support::{Cluster, FAILOVER, SOON, wait_until};

use super::servers::host;
use super::{NAME, Shards, Writers, expect, manage, run, wait_finding, wait_well, watcher, with_each_release};

/// Five shards, each node on a host of its own.
pub(super) const FIVE: &[&[u8]] = &[&[1, 6], &[2, 7], &[3, 8], &[4, 9], &[5, 10]];
pub(super) const TAKEOVER: [&str; 3] = ["redis-cluster", "takeover", NAME];

#[test]
fn a_takeover_brings_the_majority_back() {
    with_each_release(|lab, program| {
        let mut shards = Shards::start(lab, program, FIVE, &[]);
        let (mut cluster, writers) = (Cluster::start(lab, 3), Writers::start(&shards));
        let follower = cluster.followers()[0];
        let node = &cluster.nodes[follower];
        manage(node, &shards.section(NAME, ""));
        cluster.nodes.iter().for_each(|node| wait_well(node, 10));
        let [check, confirmed] = ["--check", "--yes"].map(|option| [&TAKEOVER[..], &[option]].concat());
        expect(node, &confirmed, 1, "Redis fails over automatically");

        [0, 2, 4].into_iter().for_each(|at| shards.servers[at].kill());
        wait_finding(node, "cluster-no-majority", "3 of 5 primaries");
        wait_until("the primaries count as dead", SOON, || run(node, &check).0 == 2);
        let shown = expect(node, &TAKEOVER, 64, "Prefer restarting the dead nodes");
        for part in ["relative to the primary as last seen", "cfgserver node 3"] {
            assert!(shown.contains(part), "{shown}");
        }
        assert_eq!(shards.times_told("failover"), 0);

        expect(node, &confirmed, 0, "all slots are served");
        assert!([1, 3, 5].iter().all(|at| shards.servers[*at].is_primary()));
        let log: String = cluster.nodes.iter().map(cfgserver_test_support::Node::log_text).collect();
        assert_eq!(log.matches("CLUSTER FAILOVER TAKEOVER").count(), 1);
        // Each dead primary can take one write with it.
        assert!(writers.lost() <= 3);
        [0, 2, 4].into_iter().for_each(|at| shards.servers[at].restart());
        wait_well(node, 10);
    });
}

#[test]
fn nodes_that_all_have_new_addresses_find_each_other() {
    with_each_release(|lab, program| {
        let mut shards = Shards::start(lab, program, Shards::THREE, &["appendonly yes"]);
        let node = watcher(lab, &shards, "");
        shards.servers.iter_mut().for_each(super::Server::kill);
        for (number, server) in (11..).zip(&mut shards.servers) {
            server.address.set_ip(host(number).into());
            server.restart();
        }
        wait_finding(&node, "cluster-no-majority", "--at");
        let at = Vec::from_iter(shards.servers.iter().map(super::Server::name)).join(",");
        expect(&node, &[&TAKEOVER[..], &["--at", &at, "--yes"]].concat(), 0, "new addresses");
        wait_until("each replica copies the new address", FAILOVER, || {
            let mut pairs = shards.servers.chunks(2);
            pairs.all(|pair| pair[1].copies(&pair[0]) || pair[0].copies(&pair[1]))
        });
        wait_well(&node, 6);
    });
}
