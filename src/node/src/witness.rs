//! Reports to the leader which Redis Cluster primaries this node cannot reach, because a takeover
//! needs more than the leader's own view.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::lock;
use cfgserver_model::NodeId;
use cfgserver_protocol::{MissingReport, PlannedRequest, Write};
use cfgserver_raft::consensus::RaftHandle;

use super::board::Board;

const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Periodically reports unreachable Redis Cluster primaries to the leader, until the node stops.
pub(super) async fn report_unreachable_primaries(board: Arc<Board>, handle: RaftHandle, node: NodeId, clock: Clock) {
    loop {
        clock.sleep_until_tick(REPORT_INTERVAL).await;
        let state = board.state();
        let is_seen = |name| lock(&board.redis_clusters).snapshot(name).is_some();
        // Wait until every Redis Cluster was observed: omitting one would report all its primaries as reachable.
        let mut clusters = state.redis_clusters().peekable();
        if clusters.peek().is_none() || !clusters.all(|cluster| is_seen(&cluster.name)) {
            continue;
        }
        let missing = lock(&board.redis_clusters).missing_primaries(clock.now());
        let request = PlannedRequest::Missing(MissingReport { node, missing });
        // The next report replaces one that was lost.
        _ = handle.write(Write::Planned(Box::new(request))).await;
    }
}
