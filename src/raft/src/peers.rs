//! Connections between nodes: RESP requests named `RAFT.*` on the port for clients.
//!
//! ```text
//! Link      one per node and purpose: HELLO, PROOF, then RAFT.<CALL> <number> <body> ... -> <number> <reply> ...
//! Acceptor  the other side: HELLO, PROOF, then Service::call; requests start in order and are answered as they finish
//! ```
//!
//! Both sides prove that they know the cluster secret, and name their data directory; see `handshake`. Frames have no
//! checksum besides that of TCP. Only a snapshot, the one large body, has a digest.
//! What does not live here: what a body means (`crate::consensus`), and which node to call.

mod acceptor;
mod codec;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzed;
#[cfg(test)]
mod golden;
mod handshake;
mod link;
mod local;
mod round_trip;
#[cfg(all(test, not(feature = "sim")))]
mod secrets;

pub use acceptor::{Acceptor, Answer, Caller, Service};
use cfgserver_model::macros::named_enum;
pub use handshake::HandshakeRefusal;
pub use link::{CallError, Link, LinkParts, Links, Pending, Purpose};
pub use local::{Local, Secret};
pub use round_trip::RoundTrip;

/// Version of the requests between nodes. Nodes of different versions refuse each other.
pub const PROTOCOL: u32 = 1;

named_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Call {
        /// Log entries, or a heartbeat.
        Append = "RAFT.APPEND",
        Vote = "RAFT.VOTE",
        /// Whether the node would vote for the caller.
        PreVote = "RAFT.PREVOTE",
        Snapshot = "RAFT.SNAPSHOT",
        /// Take over leadership.
        Transfer = "RAFT.TRANSFER",
        Write = "RAFT.WRITE",
        Votes = "RAFT.VOTES",
        /// Identity and log position of a node. The only request that a node without a cluster may send.
        Probe = "RAFT.PROBE",
        Form = "RAFT.FORM",
        /// Join the caller's cluster, for a node that waits for that.
        Adopt = "RAFT.ADOPT",
        /// Stop, because the node was removed from the cluster.
        Retire = "RAFT.RETIRE",
        /// Reply, to show that the node is alive.
        Ping = "RAFT.PING",
    }

    /// Its name on the wire.
    pub fn name;
}

impl Call {
    pub fn parse(name: &[u8]) -> Option<Self> {
        let same = |call: &Self| name.eq_ignore_ascii_case(call.name().as_bytes());
        Self::ALL.into_iter().find(same)
    }
}
