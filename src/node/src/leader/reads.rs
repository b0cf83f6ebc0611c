//! On the leader, commits which replicas may serve reads for each pool. Runs in its own task, so
//! that a large fleet does not delay failovers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_leader::conversations::LeaderContext;
use cfgserver_leader::leadership::ReadReplicaTracker;
use cfgserver_state::Command;
use tracing::{info, warn};

use crate::leader::LeaderState;
use crate::leader::services::next_term;

/// Interval between evaluations. All changes within one interval become a single log entry.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the set of read replicas up to date whenever this node leads, until the node stops.
pub(super) async fn run(shared: Arc<LeaderState>) {
    let mut leadership = shared.proposals.leadership();
    while let Some(term) = next_term(&mut leadership).await {
        let mut watch = ReadReplicaTracker::default();
        while shared.term() == Some(term) {
            look(&shared, &mut watch).await;
            shared.clock.sleep_until_tick(POLL_INTERVAL).await;
        }
    }
}

async fn look(shared: &LeaderState, watch: &mut ReadReplicaTracker) {
    let state = shared.board.state();
    let mut pools = BTreeMap::new();
    for pool in state.pools().filter(|pool| pool.config.reads.read_replicas) {
        let (wall, now) = (shared.clock.times().wall, shared.now());
        let changes = watch.poll(&state, pool, |group| shared.board.sightings(group), wall, now);
        for (group, replicas) in &changes {
            let replicas: Vec<String> = replicas.iter().map(ToString::to_string).collect();
            info!(
                target: "cfgserver::control", pool = %pool.name, %group, replicas = replicas.join(","),
                "read replicas changed"
            );
        }
        if !changes.is_empty() {
            pools.insert(pool.name.clone(), changes);
        }
        tokio::task::yield_now().await;
    }
    if pools.is_empty() || !shared.proposals.holds_lease() {
        return;
    }
    if let Err(error) = shared.proposals.propose(Command::SetReadable { pools }, None).await {
        warn!(target: "cfgserver::control", %error, "read replicas not committed yet");
    }
}
