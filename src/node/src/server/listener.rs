//! The accept loop, which keeps running when the process is out of file descriptors.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_api::view::ListenerMode;
use cfgserver_io::net::{Listener, Stream};
use cfgserver_io::watchdog::Pulse;
use tracing::{info, warn};

use super::registry::ConnectionKind;
use super::{ServerState, connection, http, over_limit};

/// Backoff after a failed accept, so that a process that is out of descriptors does not spin.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A failure that persists is logged at every hundredth attempt: every ten seconds.
const LOG_EVERY: u64 = 100;

/// The protocol that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    Resp(ListenerMode),
    Http,
}

/// Accepts connections for ever.
pub(super) async fn accept(listener: Listener, service: Service, shared: Arc<ServerState>) {
    let mut failures = 0_u64;
    let pulse = Pulse::new("listener", shared.clock);
    loop {
        match pulse.beat_during(listener.accept()).await {
            // Reset the connection at once: the proxy treats that like a refused connect.
            Ok((stream, client)) if is_refused(client.ip(), service, &shared) => _ = stream.reset_on_drop(),
            Ok((stream, _)) => {
                failures = 0;
                admit(stream, service, &shared).await;
            }
            Err(error) if is_about_one_connection(&error) => {}
            Err(error) => {
                if failures.is_multiple_of(LOG_EVERY) {
                    warn!(target: "cfgserver::server", %error, failures, "cannot accept connections, retrying");
                }
                failures += 1;
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }
}

fn is_refused(client: IpAddr, service: Service, shared: &ServerState) -> bool {
    service == Service::Resp(ListenerMode::LegacyProxy) && !shared.proxy_clients.admits(client, shared.clock.now())
}

/// Whether only the connection being accepted has failed, for example because the client has left.
fn is_about_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted)
}

/// Serves a connection, or treats it as over-limit if the limit is reached. Blocks the accept loop
/// while there is no over-limit slot either.
async fn admit(stream: Stream, service: Service, shared: &Arc<ServerState>) {
    if let Err(error) = stream.prepare() {
        // The client has left already: the first read will fail.
        info!(target: "cfgserver::server", %error, "cannot set socket options");
    }
    let (threads, tasks, all) = (&shared.threads, &shared.tasks, shared.clone());
    let listener_mode = match service {
        Service::Resp(listener_mode) => listener_mode,
        Service::Http => {
            if let Some(slot) = shared.http_slots.acquire().await {
                threads.serve(tasks, "http", stream, move |stream| http::serve(stream, slot, all));
            }
            return;
        }
    };
    shared.counters.connection();
    if let Some(registration) = shared.registry.register(ConnectionKind::Client) {
        threads.serve(tasks, "connection", stream, move |stream| {
            connection::serve(stream, listener_mode, registration, all)
        });
    } else if let Some(slot) = shared.over_limit_slots.acquire().await {
        threads.serve(tasks, "over-limit", stream, move |stream| over_limit::serve(stream, listener_mode, slot, all));
    }
}
