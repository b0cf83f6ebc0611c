//! One layer of node settings: from the command line, the environment or the configuration file.
//!
//! All three sources share one type, so every setting exists in each of them with the same value
//! syntax.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::anyhow;
use cfgserver_failover::detection::Probing;
use cfgserver_io::telemetry::{LogFormat, LogLevel};
use cfgserver_io::tls::AuthClients;
use cfgserver_model::access::PasswordHash;
use cfgserver_model::{HostPort, InitialDefaults, Networks};
use cfgserver_node::{ReadPolicy, RunScripts};
use cfgserver_raft::peers::RoundTrip;
use clap::{Arg, Args, Command, FromArgMatches, ValueEnum, ValueHint};

use crate::Peers;

const ENVIRONMENT_PREFIX: &str = "CFGSERVER_";
const HOUR_MS: u64 = 3_600_000;

/// Adds [`Layer::over`] to the settings, so that each is declared once.
macro_rules! layer {
    ($(#[$about:meta])* pub struct Layer { $($(#[$option:meta])* pub $name:ident: $value:ty,)* }) => {
        $(#[$about])*
        pub struct Layer { $($(#[$option])* pub $name: $value,)* }

        impl Layer {
            /// Merges two sources: the settings of `below` apply where this source has none.
            #[must_use]
            pub fn over(self, below: Self) -> Self {
                Self { $($name: self.$name.or(below.$name),)* }
            }
        }
    };
}

layer! {
    /// The settings of one source. Each may be missing.
    #[derive(Clone, Debug, Default, PartialEq, Args)]
    pub struct Layer {
        /// ID of this node; must be unique in the cluster and never reused. A node with data needs none [default: that in the
        /// data directory, the position in --peers, or 1]
        #[arg(long, value_name = "ID", help_heading = "Cluster")]
        pub node_id: Option<BoundedInt<1, { i64::MAX as u64 }>>,
        /// Address to listen on [default: 127.0.0.1:26379]
        #[arg(long, value_name = "IP:PORT", value_parser = ip_port, help_heading = "Addresses")]
        pub listen: Option<SocketAddr>,
        /// Address of a Sentinel that this node replaces. The node also listens there, as on --listen, once the port has been free
        /// for 10 s. Use the same port on every node [default: none]
        #[arg(long, value_name = "IP:PORT", value_parser = ip_port, help_heading = "Addresses")]
        pub sentinel_listen: Option<SocketAddr>,
        /// Address of a second, read-only listener for Sentinel-aware proxies. It publishes only address changes, and only for
        /// groups that these proxies support. Must use a different port from --listen [default: none]
        #[arg(long, value_name = "IP:PORT", value_parser = ip_port, help_heading = "Addresses")]
        pub proxy_listen: Option<SocketAddr>,
        /// Addresses and networks allowed to connect to --proxy-listen. Other connections are reset, and logged at most once a
        /// minute per address [default: all]
        #[arg(long, value_name = "CIDR,...", help_heading = "Addresses")]
        pub proxy_allow: Option<Networks>,
        /// Address of a read-only listener for clients beyond a NAT, which answers with outside addresses. Must use a port of its
        /// own [default: none]
        #[arg(long, value_name = "IP:PORT", value_parser = ip_port, help_heading = "Addresses")]
        pub outside_listen: Option<SocketAddr>,
        /// Address at which those clients reach --outside-listen [default: none]
        #[arg(long, value_name = "HOST:PORT", value_parser = cfgserver_model::parse_outside_address, help_heading = "Addresses")]
        pub outside_address: Option<cfgserver_model::Endpoint>,
        /// HTTP address for the web UI, Prometheus metrics, health checks and JSON status. Must use a port of its own [default:
        /// none]
        #[arg(long, value_name = "IP:PORT", value_parser = ip_port, help_heading = "Addresses")]
        pub http_listen: Option<SocketAddr>,
        /// Data directory of this node [default: ./cfgserver-data]
        #[arg(long, value_name = "FOLDER")]
        pub data_dir: Option<PathBuf>,
        /// Directory in which to save writes lost in a failover, as commands; readable only by the node's user
        /// [default: lost-writes in --data-dir]
        #[arg(long, value_name = "FOLDER", help_heading = "Log and lost writes")]
        pub lost_writes_dir: Option<PathBuf>,
        /// Maximum total size of --lost-writes-dir; the oldest files are deleted first, and 0 saves nothing [default: 1073741824]
        #[arg(long, value_name = "BYTES", help_heading = "Log and lost writes")]
        pub lost_writes_bytes: Option<BoundedInt<0, { 1 << 50 }>>,
        /// Bootstrap a cluster from these nodes (up to 15, including this one). Use the same value on every node. Without
        /// IDs, they are numbered from 1, and a node finds itself by its address or host name. A node with data takes its
        /// peers from there [default: a single-node cluster]
        #[arg(long, value_name = "[ID=]HOST[:PORT],...", help_heading = "Cluster")]
        pub peers: Option<Peers>,
        /// Start without data and wait to be added to the given node's cluster; cannot be used with --peers
        #[arg(long, value_name = "HOST[:PORT]", value_parser = HostPort::parse_node, help_heading = "Cluster")]
        pub join: Option<HostPort>,
        /// Address to advertise to peers and clients. Required if they cannot connect to the --listen address, such as 0.0.0.0,
        /// or behind NAT [default: this node's entry in --peers, the address in its data, or --listen]
        #[arg(long, value_name = "HOST:PORT", help_heading = "Cluster")]
        pub advertise: Option<HostPort>,
        /// File containing the secret shared by the cluster's nodes. Required for a multi-node cluster with any non-loopback
        /// address
        #[arg(long, value_name = "FILE", help_heading = "Cluster")]
        pub cluster_secret_file: Option<PathBuf>,
        /// File containing the previous secret, which is also accepted during secret rotation [default: none]
        #[arg(long, value_name = "FILE", help_heading = "Cluster")]
        pub previous_cluster_secret_file: Option<PathBuf>,
        /// File containing the first password of the default user, or the password in CFGSERVER_INITIAL_PASSWORD. Ignored once
        /// the cluster has a user or password [default: none]
        #[arg(long, value_name = "FILE", help_heading = "Access")]
        pub initial_password_file: Option<PathBuf>,
        /// File containing a password that is added to the default user, at the start and whenever the file changes [default: none]
        #[arg(long, value_name = "FILE", help_heading = "Access")]
        pub default_password_file: Option<PathBuf>,
        /// The same for the user cfgserver-run, which is created with the role run if it does not exist [default: none]
        #[arg(long, value_name = "FILE", help_heading = "Access")]
        pub run_password_file: Option<PathBuf>,
        /// SHA-256 of the password of a first user, admin. Ignored once the cluster has a user or password [default: none]
        #[arg(long, value_name = "HEX", value_parser = password_hash, help_heading = "Access")]
        pub initial_admin_hash: Option<PasswordHash>,
        /// Enable maintenance in a new cluster, without cfgserver maintenance resume [default: yes]
        #[arg(long, value_name = "YES|NO", help_heading = "Cluster")]
        pub initial_maintenance: Option<YesNo>,
        /// In a new cluster, make the node's own account read-only too, as cfgserver user protect-local does [default: no]
        #[arg(long, value_name = "YES|NO", help_heading = "Access")]
        pub initial_protect_local: Option<YesNo>,
        /// Default down-after-milliseconds, refused-after-milliseconds and busy-down-after-milliseconds for the groups of a new
        /// cluster. Keys that you leave out get 30000, 0 and 0, as in Sentinel. Ignored once the cluster exists [default: 5000, 1000
        /// and 30000]
        #[arg(long, value_name = "KEY=VALUE,...", help_heading = "Cluster")]
        pub initial_defaults: Option<InitialDefaults>,
        /// Address to listen on for TLS connections only. Without --listen, the node listens only here [default: none]
        #[arg(long, value_name = "IP:PORT", value_parser = ip_port, help_heading = "TLS")]
        pub tls_listen: Option<SocketAddr>,
        /// This node's certificate in PEM format, followed by any intermediate CA certificates. Also lets clients use TLS on
        /// --listen
        #[arg(long, value_name = "FILE", help_heading = "TLS")]
        pub tls_cert_file: Option<PathBuf>,
        /// Private key for --tls-cert-file
        #[arg(long, value_name = "FILE", help_heading = "TLS")]
        pub tls_key_file: Option<PathBuf>,
        /// Client certificate to present to Redis instances and peers [default: --tls-cert-file]
        #[arg(long, value_name = "FILE", help_heading = "TLS")]
        pub tls_client_cert_file: Option<PathBuf>,
        /// Private key for --tls-client-cert-file
        #[arg(long, value_name = "FILE", help_heading = "TLS")]
        pub tls_client_key_file: Option<PathBuf>,
        /// Trusted CA certificates
        #[arg(long, value_name = "FILE", help_heading = "TLS")]
        pub tls_ca_cert_file: Option<PathBuf>,
        /// Require a certificate from TLS clients; optional: verify it only if one is presented [default: yes with
        /// --tls-ca-cert-file, otherwise no]
        #[arg(long, value_name = "YES|NO|OPTIONAL", help_heading = "TLS")]
        pub tls_auth_clients: Option<AuthClients>,
        /// Use TLS to connect to the other nodes [default: no]
        #[arg(long, value_name = "YES|NO", help_heading = "TLS")]
        pub tls_peers: Option<YesNo>,
        /// Log level [default: info]
        #[arg(long, value_name = "LEVEL", help_heading = "Log and lost writes")]
        pub log_level: Option<LogLevel>,
        /// Log format [default: text]
        #[arg(long, value_name = "FORMAT", help_heading = "Log and lost writes")]
        pub log_format: Option<LogFormat>,
        /// Behave exactly like Sentinel on --listen: every subscriber gets every event, and INFO sentinel uses Sentinel's order
        /// and count, even for proxies that cannot handle this. Point such proxies at --proxy-listen [default: no]
        #[arg(long, value_name = "YES|NO", help_heading = "Clients and scripts")]
        pub strict_sentinel: Option<YesNo>,
        /// no: let every client make changes through this node without a password, for tools that manage Sentinels remotely.
        /// Only protect-local overrides that [default: as the cluster]
        #[arg(long, value_name = "YES|NO", help_heading = "Access")]
        pub protected: Option<YesNo>,
        /// Not needed: every new cluster is protected. Also protects a cluster whose other nodes run a release
        /// before 0.9.0 [default: no]
        #[arg(long, value_name = "YES|NO", help_heading = "Access")]
        pub protect_new_cluster: Option<YesNo>,
        /// applied: answer lookups from this node's applied state, even without a majority; contact: reply -LOADING once the
        /// leader has had no contact with a majority for 550 ms. Connections stay open [default: applied]
        #[arg(long, value_name = "POLICY", help_heading = "Clients and scripts")]
        pub read_policy: Option<ReadPolicy>,
        /// Refuse SENTINEL SET of notification-script and client-reconfig-script on this node, and run no scripts
        /// [default: yes]
        #[arg(long, value_name = "YES|NO", help_heading = "Clients and scripts")]
        pub deny_scripts_reconfig: Option<YesNo>,
        /// leader: run scripts only while this node is the leader, so that they run once per event; always: run them whether or
        /// not it is the leader, as every Sentinel does [default: leader]
        #[arg(long, value_name = "WHEN", help_heading = "Clients and scripts")]
        pub run_scripts: Option<RunScripts>,
        /// all: every node probes every primary at full rate, and the leader also probes the replicas; few (for large fleets):
        /// each primary is probed only by the leader and enough other nodes for a quorum plus one. Use the same value on every
        /// node [default: all]
        #[arg(long, value_name = "NODES", help_heading = "Limits and timing")]
        pub probed_by: Option<ProbedBy>,
        /// Maximum round-trip time between nodes at which leadership stays stable, in milliseconds, 200 to 800. Use the same
        /// value on every node. A failed leader is replaced after 5 to 8 times this value, and a partitioned leader can keep
        /// sending commands for up to 3 times this value [default: 200]
        #[arg(long, value_name = "MS", help_heading = "Limits and timing")]
        pub round_trip_ms: Option<BoundedInt<{ RoundTrip::DEFAULT_MS }, 800>>,
        /// Maximum number of concurrent connections, 128 to 1000000 [default: 10000]
        #[arg(long, value_name = "COUNT", help_heading = "Limits and timing")]
        pub connections_max: Option<BoundedInt<128, 1_000_000>>,
        /// Number of connections reserved for peers and operators, at least 8 [default: 64]
        #[arg(long, value_name = "COUNT", help_heading = "Limits and timing")]
        pub connections_reserve: Option<BoundedInt<8, 1_000_000>>,
        /// Bytes that may be queued for a subscriber before it is disconnected, 4096 to 1073741824 [default: 33554432]
        #[arg(long, value_name = "BYTES", help_heading = "Limits and timing")]
        pub subscriber_queue_bytes: Option<BoundedInt<4_096, 1_073_741_824>>,
        /// Timeout for receiving the rest of an incomplete request, in milliseconds, 100 to 3600000 [default: 60000]
        #[arg(long, value_name = "MS", help_heading = "Limits and timing")]
        pub half_frame_ms: Option<BoundedInt<100, HOUR_MS>>,
        /// Timeout for a write forwarded to the leader, in milliseconds, 100 to 3600000 [default: 5000]
        #[arg(long, value_name = "MS", help_heading = "Limits and timing")]
        pub forward_ms: Option<BoundedInt<100, HOUR_MS>>,
        /// Minimum interval between probes of an instance, in milliseconds, 10 to 1000 [default: 50]
        #[arg(long, value_name = "MS", help_heading = "Limits and timing")]
        pub probe_floor_ms: Option<BoundedInt<10, 1_000>>,
        /// Interval between INFO requests to a healthy instance, in milliseconds, 100 to 3600000 [default: 10000]
        #[arg(long, value_name = "MS", help_heading = "Limits and timing")]
        pub info_every_ms: Option<BoundedInt<100, HOUR_MS>>,
        /// If this node stalls for at least this long, the stall does not count as instance downtime; in milliseconds, 100 to
        /// 60000 [default: 500]
        #[arg(long, value_name = "MS", help_heading = "Limits and timing")]
        pub stall_ms: Option<BoundedInt<100, 60_000>>,
        /// Configuration file (TOML); its keys are the names of these options
        #[arg(long, value_name = "FILE")]
        pub config: Option<PathBuf>,
    }
}

impl Layer {
    /// Reads the settings from the environment.
    ///
    /// An empty variable counts as not set. Unknown variables with our prefix are ignored, because Kubernetes sets some for a
    /// service called cfgserver.
    pub fn from_environment(environment: impl IntoIterator<Item = (OsString, OsString)>) -> anyhow::Result<Self> {
        let set: BTreeMap<OsString, OsString> =
            environment.into_iter().filter(|(_, value)| !value.is_empty()).collect();
        let mut layer = Self::default();
        for option in Self::names().iter().map(String::as_str).chain(["config"]) {
            let variable = format!("{ENVIRONMENT_PREFIX}{}", option.to_ascii_uppercase().replace('-', "_"));
            let Some(value) = set.get(&OsString::from(&variable)) else {
                continue;
            };
            let one = Self::of_option(option, value);
            layer = one.map_err(|fault| anyhow!("{variable}: {fault}"))?.over(layer);
        }
        Ok(layer)
    }

    /// Returns the setting names that are allowed in a configuration file.
    pub(super) fn names() -> Vec<String> {
        let options = options();
        let names = options.get_arguments().filter_map(Arg::get_long);
        names.filter(|name| *name != "config").map(str::to_owned).collect()
    }

    /// Parses one setting. The error is one line.
    pub(super) fn of_option(option: &str, value: &OsStr) -> Result<Self, String> {
        let options = options();
        let argument = options.get_arguments().find(|argument| argument.get_long() == Some(option));
        let value = argument.map_or_else(|| value.to_owned(), |argument| as_typed(argument, value));
        let mut word = OsString::from(format!("--{option}="));
        word.push(value);
        let matches = options.try_get_matches_from([word]);
        let layer = matches.and_then(|matches| Self::from_arg_matches(&matches));
        layer.map_err(|error| crate::error::one_line(&error))
    }
}

fn options() -> Command {
    Layer::augment_args(Command::new("settings").no_binary_name(true).disable_help_flag(true))
}

/// Normalises a value of a file or variable for the command line parser: `true` means `yes`, keywords may have capital
/// letters, and spaces or line ends around the value are removed.
fn as_typed(argument: &Arg, value: &OsStr) -> OsString {
    let Some(text) = value.to_str() else {
        return value.to_owned();
    };
    let text = text.trim_end_matches(['\r', '\n']);
    if argument.get_value_hint() != ValueHint::Unknown {
        return text.into();
    }
    if argument.get_possible_values().is_empty() {
        return text.trim().into();
    }
    match text.trim().to_ascii_lowercase().as_str() {
        "true" => "yes".into(),
        "false" => "no".into(),
        word => word.into(),
    }
}

fn password_hash(text: &str) -> Result<PasswordHash, String> {
    PasswordHash::parse(&text.to_ascii_lowercase()).ok_or_else(|| "expected 64 hexadecimal digits".to_owned())
}

fn ip_port(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| format!("'{text}' is not IP:PORT, such as 127.0.0.1:26379 or [::1]:26379"))
}

/// An integer option value in the range `MIN..=MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoundedInt<const MIN: u64, const MAX: u64>(u64);

impl<const MIN: u64, const MAX: u64> BoundedInt<MIN, MAX> {
    pub fn get(self) -> u64 {
        self.0
    }
}

impl<const MIN: u64, const MAX: u64> FromStr for BoundedInt<MIN, MAX> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // A text that is not a number gets the same error as one out of range.
        let number = text.parse().ok().filter(|number| (MIN..=MAX).contains(number));
        let fault = || format!("must be a whole number from {MIN} to {MAX}");
        number.map(Self).ok_or_else(fault)
    }
}

/// `yes` or `no`, as in a redis.conf.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum YesNo {
    Yes,
    No,
}

/// [`Probing`], as a word of the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProbedBy {
    /// All nodes
    All,
    /// The leader and enough other nodes for a quorum plus one
    Few,
}

impl From<ProbedBy> for Probing {
    fn from(word: ProbedBy) -> Self {
        match word {
            ProbedBy::All => Self::All,
            ProbedBy::Few => Self::Few,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    fn environment(pairs: &[(&str, &str)]) -> Vec<(OsString, OsString)> {
        pairs.iter().map(|(name, value)| (name.into(), value.into())).collect()
    }

    #[test]
    fn every_option_is_read_from_the_environment() {
        let options = Layer::augment_args(Command::new("test"));
        for option in options.get_arguments().filter_map(|option| option.get_long()) {
            let variable = format!("CFGSERVER_{}", option.to_uppercase().replace('-', "_"));
            let value = match option {
                "listen" | "tls-listen" | "proxy-listen" | "outside-listen" | "outside-address" | "http-listen"
                | "sentinel-listen" | "join" | "advertise" => "127.0.0.1:7",
                "peers" => "1=127.0.0.1:7",
                "proxy-allow" => "10.0.0.0/8",
                "log-level" => "warn",
                "log-format" => "json",
                "strict-sentinel"
                | "protected"
                | "protect-new-cluster"
                | "initial-maintenance"
                | "initial-protect-local"
                | "deny-scripts-reconfig"
                | "tls-auth-clients"
                | "tls-peers" => "yes",
                "read-policy" => "contact",
                "initial-admin-hash" => &"a".repeat(64),
                "initial-defaults" => "down-after-milliseconds=700",
                "probed-by" => "few",
                "run-scripts" => "always",
                "round-trip-ms" => "300",
                _ => "4096",
            };
            let layer = Layer::from_environment(environment(&[(&variable, value)]));
            if option == "probe-floor-ms" {
                assert!(layer.unwrap_err().to_string().contains("from 10 to 1000"));
            } else {
                assert_ne!(layer.unwrap(), Layer::default(), "{variable} is not read");
            }
        }
    }

    #[test]
    fn an_empty_or_unknown_variable_counts_as_not_set() {
        let pairs = [("CFGSERVER_NODE_ID", ""), ("CFGSERVER_PORT", "tcp://10.0.0.1"), ("PATH", "/bin")];
        assert_eq!(Layer::from_environment(environment(&pairs)).unwrap(), Layer::default());
    }

    #[test]
    fn a_bad_variable_is_named_on_one_line() {
        let error = Layer::from_environment(environment(&[("CFGSERVER_NODE_ID", "0")])).unwrap_err();
        let text = error.to_string();
        assert!(text.starts_with("CFGSERVER_NODE_ID: ") && text.lines().count() == 1, "{text}");
    }

    #[test]
    fn a_listen_address_must_be_an_ip_address() {
        let fault = ip_port("localhost:26379").unwrap_err();
        assert!(fault.starts_with("'localhost:26379' is not IP:PORT"), "{fault}");
        assert!(ip_port("[::1]:26379").is_ok());
    }

    #[test]
    fn the_upper_source_wins() {
        let above = Layer::of_option("node-id", "3".as_ref()).unwrap();
        let below = [("CFGSERVER_NODE_ID", "4"), ("CFGSERVER_STALL_MS", "700")];
        let below = Layer::from_environment(environment(&below)).unwrap();
        let both = above.over(below);
        assert_eq!(both.node_id.unwrap().get(), 3);
        assert_eq!(both.stall_ms.unwrap().get(), 700);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod values_tests {
    use super::*;

    #[test]
    fn peers_are_shown_in_the_order_of_their_ids() {
        let peers: Peers = "3=c:3, 1=a:1,2=[::2]:2".parse().unwrap();
        assert_eq!(peers.to_string(), "1=a:1,2=[::2]:2,3=c:3");
        let without_ports: Peers = "1=10.0.0.1,2=10.0.0.2".parse().unwrap();
        assert_eq!(without_ports.to_string(), "1=10.0.0.1:26379,2=10.0.0.2:26379");
    }

    #[test]
    fn malformed_peers_are_refused_with_the_reason() {
        for (text, fault) in [
            ("", "'' is not HOST:PORT"),
            ("1=a:1,", "'' is not ID=HOST:PORT"),
            ("a:1,2=b:1", "'a:1' is not ID=HOST:PORT"),
            ("0=a:1", "'0' is not a node id of 1 or more"),
            ("-1=a:1", "'-1' is not a node id of 1 or more"),
            ("1=a:", "'a:' is not HOST:PORT"),
            ("1=a:1,1=b:1", "node id 1 is given twice"),
            ("1=a:1,2=A:1", "nodes 1 and 2 have the same address a:1"),
        ] {
            assert_eq!(text.parse::<Peers>().unwrap_err().to_string(), fault, "{text}");
        }
    }

    #[test]
    fn the_error_for_a_number_has_its_range() {
        type Small = BoundedInt<2, 9>;
        assert_eq!("9".parse::<Small>().unwrap().get(), 9);
        for text in ["1", "10", "-3", "x", "", "99999999999999999999"] {
            let fault = text.parse::<Small>().unwrap_err().to_string();
            assert_eq!(fault, "must be a whole number from 2 to 9", "{text}");
        }
    }
}
