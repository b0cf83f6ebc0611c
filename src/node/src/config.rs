//! The validated configuration of a node. Parsing and validation are in the `cli` crate.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cfgserver_failover::detection::Probing;
use cfgserver_io::secret::Secret;
use cfgserver_io::telemetry::{LogFormat, LogLevel};
use cfgserver_io::tls::TlsFiles;
use cfgserver_model::access::PasswordHash;
use cfgserver_model::{HostPort, InitialDefaults, Networks, NodeId};
use cfgserver_raft::peers::RoundTrip;
use clap::ValueEnum;

use crate::LostWritesFolder;
use crate::events::QUEUE_BYTES_MAX;

/// The validated configuration of `cfgserver serve`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServeConfig {
    /// Id of this node, at least 1.
    pub node_id: NodeId,
    /// Address to listen on; the port is never 0.
    pub listen: SocketAddr,
    /// Additional listen address for Sentinel-aware proxies. Its port differs from that of
    /// `listen`.
    pub proxy_listen: Option<SocketAddr>,
    /// The address of a Sentinel, at which the node also listens once that has stopped.
    pub sentinel_listen: Option<SocketAddr>,
    /// The port that answers with outside addresses, and where clients reach it.
    pub outside_listen: Option<SocketAddr>,
    pub outside_address: Option<cfgserver_model::Endpoint>,
    /// Networks that may connect to `proxy_listen`; `None` allows all.
    pub proxy_allow: Option<Networks>,
    /// Listen address for HTTP monitoring. Its port differs from all the others.
    pub http_listen: Option<SocketAddr>,
    pub data_dir: PathBuf,
    /// Directory in which writes lost in a switch are saved.
    pub lost_writes: Option<LostWritesFolder>,
    /// How a node with an empty data directory bootstraps or joins a cluster. Ignored once the node
    /// has data.
    pub bootstrap: BootstrapMode,
    /// Address of this node as advertised to peers and clients.
    pub advertise: HostPort,
    /// Path of the cluster secret, for display only.
    pub cluster_secret_file: Option<PathBuf>,
    /// The cluster secret; without one only nodes on the same machine are accepted.
    pub secret: Option<Secret>,
    /// Path of the previous cluster secret, for display only.
    pub previous_cluster_secret_file: Option<PathBuf>,
    /// The previous cluster secret, still accepted during rotation.
    pub previous_secret: Option<Secret>,
    pub initial_password_file: Option<PathBuf>,
    /// The password that the default user gets if the cluster has no users.
    pub initial_password: Option<Secret>,
    /// A file whose password is added to the default user.
    pub default_password_file: Option<PathBuf>,
    /// A file whose password is added to the user of `cfgserver run`.
    pub run_password_file: Option<PathBuf>,
    /// The password of the user `admin`, which is created if the cluster has no users.
    pub initial_admin_hash: Option<PasswordHash>,
    /// Whether a new cluster starts with maintenance enabled.
    pub initial_maintenance: bool,
    /// Whether a new cluster starts with `protect-local`.
    pub initial_protect_local: bool,
    /// The default timings of groups in a cluster that this node bootstraps; `None` for the recommended ones.
    pub initial_defaults: Option<InitialDefaults>,
    pub log_level: LogLevel,
    pub log_format: LogFormat,
    /// Whether every subscriber gets all events that Sentinel would send, instead of events
    /// filtered by what the client looked up.
    pub strict_sentinel: bool,
    /// Overrides the cluster's protected mode on this node.
    pub protected: Option<bool>,
    /// Whether a cluster that this node bootstraps is protected.
    pub protect_new_cluster: bool,
    pub read_policy: ReadPolicy,
    /// How many nodes probe each primary at the full rate.
    pub probed_by: Probing,
    /// Whether scripts are disabled: clients cannot set them, and this node runs none.
    pub deny_scripts_reconfig: bool,
    pub run_scripts: RunScripts,
    pub tls: TlsConfig,
    pub limits: Limits,
    pub config_file: Option<PathBuf>,
    /// Warnings collected while the configuration was read.
    pub remarks: Vec<String>,
}

/// TLS settings of a node: which connections use TLS, and the certificate files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// Whether clients of [`ServeConfig::listen`] must use TLS. Otherwise TLS is optional, provided
    /// there is a certificate.
    pub is_required: bool,
    /// Additional TLS-only listen address.
    pub listen: Option<SocketAddr>,
    /// Whether this node uses TLS to connect to its peers.
    pub to_peers: bool,
    pub files: TlsFiles,
}

/// How a node without data bootstraps or joins a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapMode {
    /// Bootstraps a single-node cluster.
    SingleNode,
    /// Bootstraps a cluster with these nodes, including itself.
    Peers(BTreeMap<NodeId, HostPort>),
    /// Waits to be added to the cluster of the node at this address.
    Join(HostPort),
}

/// Resource limits, timeouts and probe intervals of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum round-trip time between nodes that the Raft timeouts allow for.
    pub round_trip: RoundTrip,
    /// Maximum number of concurrent inbound connections, including those from peers.
    pub connections_max: usize,
    /// Number of connections, out of `connections_max`, reserved for peers and operators.
    pub connections_reserve: usize,
    /// Maximum bytes of events queued for one subscriber.
    pub subscriber_queue_bytes: usize,
    /// Timeout for the rest of a partially received request.
    pub partial_request_timeout: Duration,
    /// Timeout for a write, including forwarding to the leader.
    pub write_timeout: Duration,
    /// Minimum interval between two probes of an instance.
    pub probe_interval_min: Duration,
    /// Interval between INFO requests to a healthy instance.
    pub info_interval: Duration,
    /// Minimum duration for a pause of this node to count as a stall, which is subtracted from the
    /// time that instances were unreachable.
    pub stall_threshold: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            round_trip: RoundTrip::default(),
            connections_max: 10_000,
            connections_reserve: 64,
            subscriber_queue_bytes: QUEUE_BYTES_MAX,
            partial_request_timeout: Duration::from_secs(60),
            write_timeout: Duration::from_secs(5),
            probe_interval_min: Duration::from_millis(50),
            info_interval: Duration::from_secs(10),
            stall_threshold: Duration::from_millis(500),
        }
    }
}

impl ServeConfig {
    /// Returns warnings about settings that are valid but probably unintended.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.remarks.clone();
        if let BootstrapMode::Peers(peers) = &self.bootstrap
            && peers.len() % 2 == 0
        {
            let count = peers.len();
            warnings.push(format!("a cluster of {count} nodes tolerates no more failures than one of {}", count - 1));
        }
        if let Some(proxy_listen) = self.proxy_listen
            && proxy_listen.port() == self.advertise.port
        {
            warnings.push(format!(
                "other nodes connect to {}, but proxy-listen {proxy_listen} uses the same port and does not accept connections from nodes",
                self.advertise
            ));
        }
        if let (Some(secret), Some(previous)) = (&self.secret, &self.previous_secret) {
            let warning = if secret.bytes() == previous.bytes() {
                "cluster-secret-file and previous-cluster-secret-file hold the same secret"
            } else {
                "the previous cluster secret is still accepted: remove previous-cluster-secret-file once every node has the new one"
            };
            warnings.push(warning.to_owned());
        }
        warnings
    }
}

/// When a node answers lookups. It always answers them from the state that it has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ReadPolicy {
    /// Always, even without a majority.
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
