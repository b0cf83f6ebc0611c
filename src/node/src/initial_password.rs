//! Gives a cluster without users its first password, from `--initial-password-file`.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::secret::Secret;
use cfgserver_model::access::{AclRule, PasswordHash, UserName};
use cfgserver_protocol::{Requester, Write};
use cfgserver_raft::consensus::RaftHandle;
use cfgserver_state::Command;
use tracing::info;

use crate::board::Board;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Returns once the cluster has a user. Until then the node is not ready, so it serves no client
/// without a password.
pub(crate) async fn set(password: Secret, board: Arc<Board>, handle: RaftHandle) {
    let rule = format!("#{}", PasswordHash::of(password.bytes()).as_str());
    let rules: Vec<AclRule> = ["resetpass", &rule]
        .iter()
        .flat_map(|rule| AclRule::new(rule.as_bytes()))
        .collect();
    let Ok(name) = UserName::new("default") else { return };
    loop {
        let state = board.state();
        if !state.users().is_empty() {
            return;
        }
        // The leader refuses this if users have changed since, so a lagging node cannot undo a rotation.
        let requester = Requester {
            users: Some(state.header().users_changed),
            by: None,
        };
        let command = Command::SetUser {
            name: name.clone(),
            rules: rules.clone(),
        };
        if board.status().leader.is_some()
            && let Ok(reply) = handle.write_for(Write::Command(command), requester).await
            && reply.rejection().is_none()
        {
            info!(target: "cfgserver::app", "set the initial password of the default user");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
