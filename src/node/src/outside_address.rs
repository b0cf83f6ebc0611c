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
        let settings = vec![SharedSetting::OutsideAddress {
            node,
            address: address.clone(),
        }];
        let why = match handle.write(Write::Command(Command::Share { settings })).await {
            Ok(reply) => match reply.rejection() {
                Some(rejection) => rejection.to_string(),
                None => return,
            },
            Err(error) => error.to_string(),
        };
        if why != last_refusal {
            warn!(target: "cfgserver::app", why, "cannot store outside-address, trying again");
            last_refusal = why;
        }
    }
}
