//! Where a node or a Redis server runs.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::{Client, SOON};

/// The address of a server's host, and how long a test waits for the server.
#[derive(Clone, Copy, Debug)]
pub struct Site {
    pub ip: Ipv4Addr,
    /// The limit for a connection, and for each reply.
    pub patience: Duration,
    /// The limit from the start of a process to its first reply.
    pub start_limit: Duration,
}

impl Site {
    pub(crate) const LOOPBACK: Self = Self { ip: Ipv4Addr::LOCALHOST, patience: SOON, start_limit: SOON };

    pub(crate) fn connect(&self, port: u16) -> io::Result<Client> {
        Client::reach((self.ip, port).into(), self.patience)
    }
}
