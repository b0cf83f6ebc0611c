//! Stores this node's `outside-address` in the replicated state, from which the other nodes give it to their clients.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_protocol::Write;
use cfgserver_raft::consensus::RaftHandle;
use cfgserver_state::{Command, SharedSetting};
use tracing::warn;

use crate::board::Board;

const RETRY: Duration = Duration::from_secs(1);

/// Returns once it is stored. In a rolling upgrade, that is after the last node.
pub(super) async fn store(board: Arc<Board>, handle: RaftHandle, address: String, clock: Clock) {
    let mut last_refusal = String::new();
    loop {
        clock.sleep_until_tick(RETRY).await;
        let node = board.status().id;
        if !board.status().ready || !board.state().nodes().contains_key(&node) {
            continue;
        }
        if board.state().header().shared.outside.get(&node) == Some(&address) {
            return;
        }
        let write = |address: String| {
            let settings = vec![SharedSetting::OutsideAddress { node, address }];
            handle.write(Write::Command(Command::Share { settings }))
        };
        let why = match write(address.clone()).await {
            Ok(reply) => {
                let Some(rejection) = reply.rejection() else { return };
                // The node that still has the new address may be waiting for this one's former address.
                if board.state().header().shared.outside.contains_key(&node) {
                    _ = write(String::new()).await;
                }
                rejection.to_string()
            }
            Err(error) => error.to_string(),
        };
        if why != last_refusal {
            warn!(target: "cfgserver::app", why, "cannot store outside-address, trying again");
            last_refusal = why;
        }
    }
}
