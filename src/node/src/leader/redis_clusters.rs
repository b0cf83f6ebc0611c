//! Monitors each Redis Cluster in its own loop. The loops run on every node; on the leader they
//! also execute the next steps.
//!
//! The queries and steps are in `cfgserver_leader::conversations::redis_clusters`.

use std::collections::BTreeSet;
use std::sync::Arc;

use cfgserver_leader::conversations::ClusterWatch;
use cfgserver_model::RedisClusterName;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::LeaderState;

/// Monitors every Redis Cluster in the replicated state until the node stops.
pub(super) async fn run(shared: Arc<LeaderState>) {
    let mut revision = shared.board.watch_revision();
    let (mut names, mut watches) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        for cluster in shared.board.state().redis_clusters() {
            if names.insert(cluster.name.clone()) {
                watches.push(watch(&shared, cluster.name.clone()));
            }
        }
        tokio::select! {
            biased;
            changed = revision.changed() => if changed.is_err() { return },
            Some(gone) = watches.next() => {
                names.remove(&gone);
            }
        }
    }
}

/// Watches one Redis Cluster until it is gone from the state, and returns its name.
async fn watch(shared: &LeaderState, name: RedisClusterName) -> RedisClusterName {
    let mut watch = ClusterWatch::new(name.clone());
    let mut revision = shared.board.watch_revision();
    let mut leadership = shared.proposals.leadership();
    while let Some(pause) = watch.turn(shared).await {
        let until = shared.now().plus(pause.as_millis() as u64);
        let mut is_over = false;
        while !is_over && !watch.has_relevant_change(&shared.board.state()) {
            is_over = tokio::select! {
                biased;
                Ok(()) = revision.changed() => false,
                Ok(()) = leadership.changed() => true,
                () = shared.clock.sleep_until(until) => true,
            };
        }
    }
    name
}
