//! Connections beyond the limit: the first request decides whether one is served or refused.
//!
//! Peers may use the whole reserve, and local operators half of it. Any other client gets an error
//! reply and is closed. A connection is never closed gracefully before its first request was read,
//! because that makes Sentinel-aware proxies exit. The reserve does not apply to the proxy port:
//! those proxies run on the same machine and send the same requests as operators.
//!
//! [`ConnectionSlots`] bounds the number of these connections.

mod slots;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_api::view::ListenerMode;
use cfgserver_io::net::Stream;
use cfgserver_model::DurationMs;
use cfgserver_model::resp::{ProtocolError, Request, RequestLimits};
pub use slots::SLOTS_PER_WAITING;
pub(super) use slots::{ConnectionSlots, Slot};

use super::classify::is_for_operators;
use super::input::{Input, SocketReadResult};
use super::registry::{ConnectionKind, Registration};
use super::socket::{close_with, reset};
use super::{ServerState, connection};

const REFUSAL: &str = "ERR max number of clients reached";
/// A Sentinel-aware proxy sends its first request within this time. A connection that is idle for
/// longer is not one, so it gets the error reply instead of a reset.
const PROXY_FIRST_REQUEST_MS: DurationMs = 100;

enum FirstRequestOutcome {
    Request(Request),
    /// The bytes are not a valid request.
    Malformed(ProtocolError),
    /// No request arrived in time.
    Silence,
    Disconnected,
}

/// Waits for the first request, then serves the connection or refuses it.
pub(super) async fn serve(stream: Stream, listener_mode: ListenerMode, mut slot: Slot, shared: Arc<ServerState>) {
    let accepted = shared.clock.now();
    let mut input = Input::new(RequestLimits::UNAUTHENTICATED);
    let first = first_request(&stream, &mut input, &slot, &shared).await;
    let refusal = match first {
        FirstRequestOutcome::Disconnected => return,
        FirstRequestOutcome::Silence
            if !input.has_received() && shared.clock.now().since(accepted) < PROXY_FIRST_REQUEST_MS =>
        {
            shared.counters.rejected();
            return reset(stream);
        }
        FirstRequestOutcome::Silence => REFUSAL.to_owned(),
        FirstRequestOutcome::Malformed(error) => format!("ERR Protocol error: {error}"),
        FirstRequestOutcome::Request(request) => match register(&request, &stream, listener_mode, &shared) {
            Some(registration) => {
                drop(slot);
                return connection::serve_from(stream, listener_mode, registration, (input, request), shared).await;
            }
            None => REFUSAL.to_owned(),
        },
    };
    shared.counters.rejected();
    slot.begin_closing();
    tokio::select! {
        biased;
        () = close_with(&stream, &refusal, &shared) => {}
        () = slot.revoked().cancelled() => {}
    }
}

async fn first_request(stream: &Stream, input: &mut Input, slot: &Slot, shared: &ServerState) -> FirstRequestOutcome {
    let limit = Duration::from_millis(shared.options.over_limit_timeout_ms);
    let stopping = shared.tasks.stopping();
    tokio::select! {
        // Poll the request first, so that one that has arrived is answered even if the wait ends at the same time.
        biased;
        first = read_request(stream, input, shared) => first.unwrap_or(FirstRequestOutcome::Disconnected),
        () = tokio::time::sleep(limit) => FirstRequestOutcome::Silence,
        () = slot.revoked().cancelled() => FirstRequestOutcome::Silence,
        () = stopping.cancelled() => FirstRequestOutcome::Silence,
    }
}

async fn read_request(stream: &Stream, input: &mut Input, shared: &ServerState) -> io::Result<FirstRequestOutcome> {
    loop {
        match input.next(shared.clock.now()) {
            Ok(Some(request)) => return Ok(FirstRequestOutcome::Request(request)),
            Ok(None) => {}
            Err(error) => return Ok(FirstRequestOutcome::Malformed(error)),
        }
        stream.readable().await?;
        match input.read(stream)? {
            SocketReadResult::Bytes(count) => shared.counters.input(count),
            SocketReadResult::Nothing => {}
            SocketReadResult::End => return Ok(FirstRequestOutcome::Disconnected),
        }
    }
}

/// Registers the connection, if its first request gives it access to the reserve or another connection has ended
/// meanwhile.
fn register(
    request: &Request,
    stream: &Stream,
    listener_mode: ListenerMode,
    shared: &ServerState,
) -> Option<Registration> {
    let kind = if !listener_mode.is_ordinary() {
        ConnectionKind::Client
    } else if shared.peers.is_peer_request(request.name()) {
        ConnectionKind::Peer
    } else if is_for_operators(request) && is_local(stream) {
        ConnectionKind::Operator
    } else {
        ConnectionKind::Client
    };
    shared.registry.register(kind)
}

fn is_local(stream: &Stream) -> bool {
    stream.peer_addr().is_ok_and(|address| address.ip().to_canonical().is_loopback())
}
