//! Long ways between nodes.

use std::time::{Duration, Instant};

use cfgserver::cluster::consensus::Tuning;
use cfgserver::cluster::peers::RoundTrip;
use cfgserver::core::api::AdminRequest;

use super::cluster::{leader, three, until_true};
use crate::world::bench_limit;

const USUAL_LEASE: Duration = Duration::from_millis(550);

/// How long a leader relies on its followers after they were killed.
async fn lease_after_the_end(round_trips_ms: [u64; 3]) -> Duration {
    let mut nodes = three(|plan| {
        plan.tuning = Tuning {
            round_trip: RoundTrip::from_ms(round_trips_ms[plan.id as usize - 1]),
            ..plan.tuning
        };
    })
    .await;
    if leader(&nodes).await != 0 {
        let away = AdminRequest::TransferLeader { to: Some(1) };
        nodes[1].admin(away).await.unwrap();
    }
    until_true("node 1 leads", || nodes[0].handle.holds_lease()).await;
    if round_trips_ms.iter().all(|ms| *ms > RoundTrip::USUAL_MS) {
        until_true("node 1 has heard what the others are set to", || {
            nodes[0].handle.lease() > USUAL_LEASE
        })
        .await;
    }
    let others: Vec<_> = nodes.drain(1..).collect();
    let begun = Instant::now();
    futures_util::future::join_all(others.into_iter().map(|node| node.kill())).await;
    until_true("the lease ends", || !nodes[0].handle.holds_lease()).await;
    let lease = begun.elapsed();
    nodes.remove(0).kill().await;
    lease
}

#[tokio::test]
async fn a_lease_grows_with_the_round_trip_that_all_nodes_are_set_to() {
    let lease = lease_after_the_end([800, 800, 800]).await;
    assert!(lease > USUAL_LEASE, "{lease:?}");
}

#[tokio::test]
async fn a_leader_relies_on_no_voter_for_longer_than_that_is_set_to_timed() {
    let lease = lease_after_the_end([800, 200, 800]).await;
    bench_limit("the lease", lease, Duration::from_millis(1_500));
}
