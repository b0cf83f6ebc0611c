//! The checked configuration of a node.
//!
//! What does not live here: reading and checking it (`cli`).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cfgserver_failover::detection::Probing;
use cfgserver_io::secret::Secret;
use cfgserver_io::telemetry::{LogFormat, LogLevel};
use cfgserver_io::tls::TlsFiles;
use cfgserver_model::{HostPort, Networks, NodeId};
use cfgserver_raft::peers::RoundTrip;
use clap::ValueEnum;

use crate::LostWritesFolder;
use crate::events::QUEUE_BYTES_MAX;

/// The configuration of `cfgserver serve`, free of contradictions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServeConfig {
    /// Id of this node, at least 1.
    pub node_id: NodeId,
    /// Address to listen on; the port is never 0.
    pub listen: SocketAddr,
    /// Second address to listen on, for old proxies; another port than that of `listen`.
    pub proxy_listen: Option<SocketAddr>,
    /// Clients that may connect to `proxy_listen`; `None`: all.
    pub proxy_allow: Option<Networks>,
    /// Address for monitoring by HTTP; another port than the others.
    pub http_listen: Option<SocketAddr>,
    pub data_dir: PathBuf,
    /// Folder for lost writes.
    pub lost_writes: Option<LostWritesFolder>,
    /// How a node with an empty data directory gets into a cluster. A node with data ignores it.
    pub founding: Founding,
    /// Address that other nodes and clients get for this node.
    pub advertise: HostPort,
    /// File of the cluster secret; only shown.
    pub cluster_secret_file: Option<PathBuf>,
    /// The cluster secret; without one only nodes on the same machine are accepted.
    pub secret: Option<Secret>,
    /// File of the former cluster secret; only shown.
    pub previous_cluster_secret_file: Option<PathBuf>,
    /// The former cluster secret, which is accepted too.
    pub previous_secret: Option<Secret>,
    pub log_level: LogLevel,
    pub log_format: LogFormat,
    /// Every subscriber gets the events that Sentinel would send; events are not filtered by what its client looked up.
    pub strict_sentinel: bool,
    pub protected: Protection,
    pub read_policy: ReadPolicy,
    /// How many nodes watch a primary closely.
    pub probed_by: Probing,
    /// Clients cannot set scripts, and this node runs none.
    pub deny_scripts_reconfig: bool,
    pub run_scripts: RunScripts,
    pub tls: TlsConfig,
    pub limits: Limits,
    pub config_file: Option<PathBuf>,
    pub remarks: Vec<String>,
}

/// Where a node speaks TLS, and with which files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// Clients of [`ServeConfig::listen`] must speak TLS. Otherwise they may, if there is a certificate.
    pub is_required: bool,
    /// Another address, where clients must speak TLS.
    pub listen: Option<SocketAddr>,
    /// Whether this node connects to the others by TLS.
    pub towards_peers: bool,
    pub files: TlsFiles,
}

/// How a node without data gets into a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Founding {
    Alone,
    /// It founds a cluster with these nodes, itself included.
    Peers(BTreeMap<NodeId, HostPort>),
    /// It waits until it is added to the cluster of this node.
    Join(HostPort),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The longest round trip between nodes that the timeouts of Raft allow for.
    pub round_trip: RoundTrip,
    /// Client connections at the same time, those of other nodes included.
    pub connections_max: usize,
    /// How many of them are kept for other nodes and operators.
    pub connections_reserve: usize,
    /// Bytes of events that may wait for one subscriber.
    pub subscriber_queue_bytes: usize,
    /// How long a request may stay incomplete.
    pub half_frame: Duration,
    /// How long a write may take, forwarding included.
    pub forward: Duration,
    /// Shortest pause between two probes of an instance.
    pub probe_floor: Duration,
    /// Pause between two INFO of a healthy instance.
    pub info_every: Duration,
    /// A stall of this node from this length on is subtracted from the silences that it measured.
    pub stall: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            round_trip: RoundTrip::default(),
            connections_max: 10_000,
            connections_reserve: 64,
            subscriber_queue_bytes: QUEUE_BYTES_MAX,
            half_frame: Duration::from_secs(60),
            forward: Duration::from_secs(5),
            probe_floor: Duration::from_millis(50),
            info_every: Duration::from_secs(10),
            stall: Duration::from_millis(500),
        }
    }
}

impl ServeConfig {
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.remarks.clone();
        if let Founding::Peers(peers) = &self.founding
            && peers.len() % 2 == 0
        {
            let count = peers.len();
            warnings.push(format!(
                "a cluster of {count} nodes survives no more failures than one of {}",
                count - 1
            ));
        }
        if let Some(proxy_listen) = self.proxy_listen
            && proxy_listen.port() == self.advertise.port
        {
            warnings.push(format!(
                "other nodes connect to {}, but proxy-listen {proxy_listen} has the same port and accepts no nodes",
                self.advertise
            ));
        }
        if let (Some(secret), Some(previous)) = (&self.secret, &self.previous_secret) {
            let warning = if secret.bytes() == previous.bytes() {
                "cluster-secret-file and previous-cluster-secret-file hold the same secret"
            } else {
                "the former cluster secret is accepted too: remove previous-cluster-secret-file when every node has the \
                 new one"
            };
            warnings.push(warning.to_owned());
        }
        warnings
    }
}

/// Whether clients on other machines can only read until they have logged in with a password.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protection {
    #[default]
    Off,
    On,
    /// On if this node has founded its cluster with this setting.
    OfNewCluster,
}

/// When a node answers lookups. It always answers them from the state that it has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ReadPolicy {
    /// Always, also without a majority.
    #[default]
    Applied,
    /// Only while a majority is known to be in contact with the leader.
    Contact,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum RunScripts {
    #[default]
    Leader,
    /// Always, on the leader and on followers.
    Always,
}
