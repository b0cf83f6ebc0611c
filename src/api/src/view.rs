//! One node as one request sees it: its state, what it knows of the fleet, its clients, and the time.
//!
//! What does not live here: what requests mean, and what a node knows; its board implements [`Knowledge`].

mod listener_mode;
mod lists;
mod switch_counts;

use std::sync::Arc;

use cfgserver_leader::messages::{NodeStatus, PeerStatus};
use cfgserver_leader::rollout::SettingsReport;
use cfgserver_model::access::LoggedDenial;
use cfgserver_model::runtime_settings::RuntimeSettings;
use cfgserver_model::{Instant, Naming, Node, NodeId, Revision, Sightings, Times};
use cfgserver_state::State;
use cfgserver_state::keepers::KeeperRow;
use cfgserver_state::proxies::{ProxyRow, SeenProxy};
use cfgserver_state::scripts::Pending;
pub use listener_mode::ListenerMode;
pub use lists::{Lists, Make, NotKept};
pub use switch_counts::SwitchCounts;

use crate::status::{KnownMap, Loads};

/// The world as one request sees it: one state, one moment.
pub struct View<'a> {
    pub state: Arc<State>,
    /// What this node sees and knows of its fleet.
    pub knowledge: &'a dyn Knowledge,
    /// This node and its place in the cluster.
    pub node: &'a NodeStatus,
    pub clients: &'a dyn Clients,
    pub runtime_settings: Arc<RuntimeSettings>,
    pub scripts: Arc<Vec<Pending>>,
    pub files: &'a dyn Files,
    pub stats: &'a Stats,
    pub now: Instant,
    /// The date.
    pub times: Times,
}

impl View<'_> {
    /// The nodes of the cluster other than this one.
    pub fn other_nodes(&self) -> impl Iterator<Item = (&NodeId, &Node)> {
        let me = self.node.id;
        self.state.nodes().iter().filter(move |(id, _)| **id != me)
    }

    /// How a client is told where instances are. Old proxies understand nothing but IP addresses.
    pub fn naming(&self, listener_mode: ListenerMode) -> Naming {
        match listener_mode {
            ListenerMode::LegacyProxy => Naming::Addresses,
            ListenerMode::Default | ListenerMode::StrictSentinel => self.state.header().shared.naming(),
        }
    }

    pub fn peer(&self, id: NodeId) -> Option<&PeerStatus> {
        self.node.peers.iter().find(|peer| peer.id == id)
    }

    /// Whether another node is silent: every node asks every other one for a sign of life.
    pub fn peer_is_down(&self, id: NodeId) -> bool {
        self.peer(id).is_some_and(|peer| peer.down)
    }

    /// Whether it is known of every other node if it is up. A node that has just started, or whose cluster is new, has to
    /// hear them first.
    pub fn knows_nodes(&self) -> bool {
        self.node.knows_peers() && self.state.electorate().next().is_some()
    }

    /// How many nodes judge; a node that has not heard of its cluster counts itself.
    pub fn electorate_size(&self) -> usize {
        self.state.electorate().count().max(1)
    }
}

/// What this node knows besides the replicated state, and replies that it keeps. What a node does not have, tests for example,
/// is empty.
pub trait Knowledge: Sightings {
    /// Lists of all groups, which are kept for a moment.
    fn lists(&self) -> &dyn Lists {
        &NotKept
    }

    /// Passes the changes of primaries that were counted for metrics.
    fn switch_counts(&self, with: &mut dyn FnMut(&mut SwitchCounts)) {
        with(&mut SwitchCounts::default());
    }

    /// Passes the load that was measured.
    fn loads(&self, with: &mut dyn FnMut(&mut Loads)) {
        with(&mut Loads::default());
    }

    /// Passes the map that was made last, and a number that changes with each verdict.
    fn map(&self, with: &mut dyn FnMut(&mut KnownMap, u64)) {
        with(&mut KnownMap::default(), 0);
    }

    /// The proxies that this node knows.
    fn proxies(&self, _now: Instant) -> Vec<SeenProxy> {
        Vec::new()
    }

    /// How many proxies the whole cluster has whose agents are silent.
    fn silent_proxies(&self, _now: Instant) -> usize {
        0
    }

    /// What only the leader knows of the fleet; `None` on other nodes.
    fn as_leader(&self, _state: &State, _times: Times, _now: Instant) -> Option<LeaderView> {
        None
    }
}

/// What only the leader knows of the fleet.
#[derive(Clone, Debug, Default)]
pub struct LeaderView {
    pub proxies: Vec<ProxyRow>,
    pub keepers: Vec<KeeperRow>,
    /// How far a roll-out of Redis settings is, and which instances differ.
    pub settings: SettingsReport,
}

pub trait Files: Send + Sync {
    /// Whether there is a file at `path` that this process may execute.
    fn is_executable(&self, path: &str) -> bool;
    /// A part of a file with lost writes, from `offset` on; empty at its end. The error is for people.
    fn lost_writes(&self, _file: &str, _offset: u64) -> Result<Vec<u8>, String> {
        Err("this node has saved none".to_owned())
    }
}

pub struct NoFiles;

impl Files for NoFiles {
    fn is_executable(&self, _path: &str) -> bool {
        false
    }
}

/// The client connections of this node, for CLIENT LIST and INFO.
pub trait Clients: Send + Sync {
    /// One line per connection, in the order of their ids, each ending with a line feed.
    fn list(&self) -> String;
    /// How many connections there are.
    fn count(&self) -> u64;
    /// How many there may be.
    fn max(&self) -> u64;
    /// How many of them subscribe to something.
    fn subscribers(&self) -> u64;
    /// What was denied to them, the latest first; at most `count` entries.
    fn denials(&self, _count: usize) -> Vec<LoggedDenial> {
        Vec::new()
    }
}

/// Counters of this node since its start. Read from the server's atomics when INFO asks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    pub connections_received: u64,
    pub commands_processed: u64,
    /// Requests per second over the last seconds.
    pub ops_per_second: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
    /// Bytes read per second over the last seconds.
    pub input_bytes_per_second: u64,
    /// Bytes written per second over the last seconds.
    pub output_bytes_per_second: u64,
    /// Connections refused at the limit.
    pub rejected_connections: u64,
    pub error_replies: u64,
    /// Subscribers disconnected because their queue was full.
    pub slow_subscribers: u64,
    pub channels: u64,
    pub patterns: u64,
    /// CPU time in microseconds: system, user.
    pub cpu_us: (u64, u64),
    /// Wrong passwords.
    pub denied_logins: u64,
    /// Commands that a user may not send.
    pub denied_commands: u64,
    /// Channels that a user may not use.
    pub denied_channels: u64,
    /// Revision of the applied state.
    pub revision: Revision,
}
