//! What the control needs of the floor below, as traits: tests put fakes in their place.

use std::net::IpAddr;
use std::time::Duration;

use cfgserver_io::watch;
use cfgserver_leader::messages::{WriteError, WriteReply};
use cfgserver_model::{By, HostName, NodeId};
use cfgserver_raft::consensus::Leadership;
use cfgserver_state::Command;
use futures_util::future::BoxFuture;

/// The log and the leadership.
pub trait Proposals: Send + Sync + 'static {
    /// Puts a command into the log, `by` an operator if one asked for it; resolves when it is applied on this node.
    fn propose(&self, command: Command, by: By) -> BoxFuture<'static, Result<WriteReply, WriteError>>;
    /// This node leads, and no other can, right now.
    fn holds_lease(&self) -> bool;
    /// The leadership, and every change of it.
    fn leadership(&self) -> watch::Receiver<Leadership>;
    /// Gives leadership to a node.
    fn hand_over(&self, to: NodeId) -> BoxFuture<'static, Result<(), WriteError>>;
}

/// Where host names are.
pub trait Names: Send + Sync + 'static {
    /// The IP addresses of a host, those of IPv4 first: old proxies understand no others. An empty list, or an error
    /// text, if there are none or no name server answers within `limit`.
    fn resolve(&self, host: &HostName, limit: Duration) -> BoxFuture<'static, Result<Vec<IpAddr>, String>>;
}
