//! Waits for a listen address that this host does not have yet. At boot, it can appear long after the network is reported up.

use std::io;
use std::net::SocketAddr;

use cfgserver_model::DurationMs;
use tracing::warn;

use super::{BoundSocket, Listener, bind};
use crate::clock::Clock;
use crate::service_manager;

/// After this time the program exits, so that a mistyped address is noticed. A service manager starts it again.
const WAIT_MS: DurationMs = 10_000;
const RETRY_MS: DurationMs = 100;

/// Binds `address` once this host has it.
pub async fn bind_when_assigned(address: SocketAddr) -> io::Result<BoundSocket> {
    let clock = Clock::start();
    let until = clock.now().plus(WAIT_MS);
    let mut has_waited = false;
    loop {
        match bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable && clock.now() < until => {}
            bound => return bound,
        }
        if !has_waited {
            warn!(target: "cfgserver::app", %address, "this host does not have the address yet, waiting for it");
            service_manager::notify(&format!("STATUS=Waiting until this host has the address {address}"));
        }
        has_waited = true;
        clock.sleep_until(clock.now().plus(RETRY_MS)).await;
    }
}

/// Listens on `address` once this host has it.
pub async fn listen_when_assigned(address: SocketAddr) -> io::Result<Listener> {
    bind_when_assigned(address).await?.listen()
}
