//! Long ways between nodes.

use std::time::{Duration, Instant};

use cfgserver_protocol::AdminRequest;
use cfgserver_raft::peers::RoundTrip;

use super::cluster::{TestNode, leader, listen_again, three, until_true};

const USUAL_LEASE: Duration = Duration::from_millis(550);

/// Three nodes with a round trip of 800 ms. The first one leads, and knows the round trip of the others.
async fn distant_nodes() -> Vec<TestNode> {
    let nodes = three(|plan| plan.tuning.round_trip = RoundTrip::from_ms(800)).await;
    if leader(&nodes).await != 0 {
        let away = AdminRequest::TransferLeader { to: Some(1) };
        nodes[1].admin(away).await.unwrap();
    }
    until_true("node 1 leads with the long lease", || {
        nodes[0].handle.holds_lease() && nodes[0].handle.lease() == 4 * USUAL_LEASE
    })
    .await;
    nodes
}

async fn kill_followers(nodes: &mut Vec<TestNode>) {
    futures_util::future::join_all(nodes.drain(1..).map(TestNode::kill)).await;
}

#[tokio::test]
async fn a_lease_grows_with_the_round_trip_that_all_nodes_are_set_to() {
    let mut nodes = distant_nodes().await;
    let begun = Instant::now();
    kill_followers(&mut nodes).await;
    until_true("the lease ends", || !nodes[0].handle.holds_lease()).await;
    let lease = begun.elapsed();
    assert!(lease > USUAL_LEASE, "{lease:?}");
    nodes.remove(0).kill().await;
}

#[tokio::test]
async fn a_leader_relies_on_no_voter_for_longer_than_that_is_set_to() {
    let mut nodes = distant_nodes().await;
    let near = nodes.remove(1);
    let address = near.address.clone();
    let mut plan = near.kill().await;
    plan.tuning.round_trip = RoundTrip::default();
    nodes.push(TestNode::start(plan, listen_again(&address).await).await.unwrap());
    until_true("node 1 leads with the lease of node 2", || {
        nodes[0].handle.holds_lease() && nodes[0].handle.lease() == USUAL_LEASE
    })
    .await;
    kill_followers(&mut nodes).await;
    // Every answered request was sent before the kill, so a slow machine cannot fail this.
    tokio::time::sleep(USUAL_LEASE).await;
    assert!(!nodes[0].handle.holds_lease());
    nodes.remove(0).kill().await;
}
