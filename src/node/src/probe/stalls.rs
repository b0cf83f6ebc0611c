//! Detects stalls of this node's process, and publishes `+tilt` and `-tilt`.

use std::sync::Arc;

use cfgserver_failover::probing::TICK_MS;
use tracing::warn;

use super::{ProbeState, lock};

pub(super) async fn run(shared: Arc<ProbeState>) {
    loop {
        shared.clock.sleep_until(shared.clock.now().plus(TICK_MS)).await;
        let runtime_settings = shared.board.runtime_settings();
        let (stalls, event) = lock(&shared.health).tick(&runtime_settings, shared.clock.now());
        for stall in stalls {
            warn!(target: "cfgserver::probe", stalled_ms = stall.to.since(stall.from), "this node was stalled");
        }
        if let Some(event) = event {
            shared.announce.announce(event);
        }
    }
}
