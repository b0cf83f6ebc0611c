//! The key with which a local client proves that it can read the node's data directory, as root and the node's user can.

use std::net::SocketAddr;

use super::PasswordHash;

/// A random text that a node writes to its data directory at each start.
#[derive(Clone)]
pub struct LocalKey(pub String);

impl LocalKey {
    /// The key's file in the data directory. It holds a JSON string.
    pub const FILE: &str = "CFGSERVER.local-key";

    /// Returns the proof for one connection. It is of no use on another, so a program that poses as the node gains nothing from it.
    pub fn proof(&self, client: SocketAddr, node: SocketAddr) -> PasswordHash {
        let [client, node] = [client, node].map(|end| SocketAddr::new(end.ip().to_canonical(), end.port()));
        PasswordHash::of(format!("{client} {node} {}", self.0).as_bytes())
    }
}

/// Whether a connection is within one machine. A node may listen only on an external address; a local client then connects from that
/// same address.
pub fn is_local_connection(client: SocketAddr, node: SocketAddr) -> bool {
    let client = client.ip().to_canonical();
    client.is_loopback() || client == node.ip().to_canonical()
}
