//! Enforces ACL users on connections: closes those whose user was deleted or lost access to a
//! subscription, and limits the requests of unauthenticated clients. Also warns if a port is open
//! to remote clients.

use std::sync::Arc;

use cfgserver_api::commands::Session;
use cfgserver_model::access::AuthState;
use tracing::{info, warn};

use super::ServerState;

/// Whether the client is restricted: it has no password, and needs one to change anything. Any number of such clients
/// may connect, so they get small request limits and share one budget for their buffers.
pub(super) fn is_restricted(session: &Session, shared: &ServerState) -> bool {
    match session.login() {
        Some(AuthState::Required) => true,
        Some(AuthState::Unsettled) if !shared.board.state().users().default_user().is_open() => true,
        Some(_) => shared.board.status().protected && session.is_untrusted(&shared.board.state()),
        // Sessions on the port for Sentinel-aware proxies cannot log in, so restrict them whether or not the node is protected.
        None => session.is_untrusted(&shared.board.state()),
    }
}

/// Applies changes of the cluster's ACL users to the open connections.
pub(super) async fn watch_users(shared: Arc<ServerState>) {
    let (mut revision, mut settled) = (shared.board.watch_revision(), shared.board.watch_startup_progress());
    let mut exposure = None;
    loop {
        let (node, state) = shared.present();
        if node.ready {
            let closed = shared.registry.update_users(state.users(), state.revision());
            if closed > 0 {
                info!(target: "cfgserver::server", count = closed, "connections closed: their users have changed");
            }
            let now = node.exposure(state.users());
            if let Some(warning) = now.filter(|_| now != exposure) {
                warn!(target: "cfgserver::server", listen = node.listen, "{warning}");
            }
            exposure = now;
        }
        tokio::select! {
            biased;
            changed = revision.changed() => if changed.is_err() { return },
            changed = settled.changed() => if changed.is_err() { return },
        }
    }
}
