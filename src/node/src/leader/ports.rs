//! Traits for the leader service's access to Raft and DNS, so that tests can substitute fakes.

use std::net::IpAddr;
use std::time::Duration;

use cfgserver_io::watch;
use cfgserver_model::{HostName, NodeId, RequestedBy};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_raft::consensus::Leadership;
use cfgserver_state::Command;
use futures_util::future::BoxFuture;

/// The leader service's access to the Raft log and leadership.
pub trait RaftProposer: Send + Sync + 'static {
    /// Proposes a command, and resolves when it is applied on this node. `by` names the requesting
    /// operator, if any.
    fn propose(&self, command: Command, by: RequestedBy) -> BoxFuture<'static, Result<WriteReply, WriteError>>;
    /// Whether this node holds the leader lease, so that no other node can be leader right now.
    fn holds_lease(&self) -> bool;
    /// Subscribes to the current leadership and its changes.
    fn leadership(&self) -> watch::Receiver<Leadership>;
    /// Transfers leadership to another node.
    fn hand_over(&self, to: NodeId) -> BoxFuture<'static, Result<(), WriteError>>;
}

/// Resolves host names to IP addresses.
pub trait DnsResolver: Send + Sync + 'static {
    /// Returns the IP addresses of a host, IPv4 first because Sentinel-aware proxies support
    /// nothing else. Returns an empty list or an error if there are none, or if no name server
    /// answers within `limit`.
    fn resolve(&self, host: &HostName, limit: Duration) -> BoxFuture<'static, Result<Vec<IpAddr>, String>>;
}
