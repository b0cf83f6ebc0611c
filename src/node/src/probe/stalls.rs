//! Detects stalls of this node's process, and publishes `+tilt` and `-tilt`.

use std::sync::Arc;

use cfgserver_model::DurationMs;
use tracing::warn;

use super::{ProbeState, lock};

pub(super) async fn run(shared: Arc<ProbeState>) {
    let (mut revision, mut shortest_down_after_ms) = (None, DurationMs::MAX);
    loop {
        let state = shared.board.state();
        if revision.replace(state.revision()) != revision {
            let down_after_ms = state.groups().map(|group| group.config.effective_down_after_ms());
            shortest_down_after_ms = down_after_ms.min().unwrap_or(DurationMs::MAX);
        }
        drop(state);
        let due = lock(&shared.health).schedule_tick(shortest_down_after_ms, shared.clock.now());
        shared.clock.sleep_until(due).await;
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
