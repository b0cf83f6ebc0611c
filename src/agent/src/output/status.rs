//! Result and status types for applying a routing table to the proxy and the hook.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cfgserver_model::{Revision, Timestamp};
use cfgserver_state::proxies::UnroutedServer;
use serde::{Deserialize, Serialize};

/// A change of a server's address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressChange {
    pub group: String,
    /// `pool/server` in the proxy's config; `None` without such a config.
    pub server: Option<String>,
    /// Old address as `host:port`; `None`: there was none.
    pub from: Option<String>,
    /// New address as `host:port`.
    pub to: String,
    /// Version of the group that has the new address.
    pub version: Revision,
}

/// The result of applying a routing table to the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// The proxy already ran with these addresses.
    Unchanged,
    /// The proxy was restarted with these addresses.
    Applied {
        /// Servers whose address changed in the file. Empty if the restart had another reason.
        moved: Vec<AddressChange>,
        /// How long the proxy was not listening or, with a restart command, how long the command
        /// took.
        proxy_down_ms: u64,
    },
    /// The change could not be applied. The proxy's config is intact: the old one, or the new one
    /// if the reason says so.
    Refused {
        /// A one-line error message.
        reason: String,
    },
}

/// Status of the proxy's config file, the proxy process and the hook.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputStatus {
    /// The file that the operator maintains.
    pub template: Option<PathBuf>,
    /// The nodes that the file of NetEase's proxy is generated from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sentinels: Vec<String>,
    /// The file that the proxy reads.
    pub file: Option<PathBuf>,
    /// When the proxy's config was last written.
    pub written: Option<Timestamp>,
    /// When the proxy was last restarted for a change.
    pub restarted: Option<Timestamp>,
    /// Downtime of the last restart.
    pub proxy_down_ms: Option<u64>,
    /// The proxy process, if the agent supervises it.
    pub child: Option<ChildStatus>,
    /// Why the proxy is not serving clients, although it runs or should run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_fault: Option<String>,
    /// Why the newest addresses cannot be applied.
    pub fault: Option<String>,
    /// Servers that track no group.
    pub unfollowed: Vec<UntrackedServer>,
    /// Servers that track a group whose address the proxy cannot use.
    pub stuck: Vec<UntrackedServer>,
    /// Servers that the running proxy does not route to their group, as reported to the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unrouted: Vec<UnroutedServer>,
    /// Proxy pools that track a cluster pool, or could.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<String, PoolStatus>,
    /// Number of servers that switch by host name, without a restart.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub named: usize,
    /// Named servers whose group has members on different ports. A new primary on another port
    /// restarts the proxy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_ports: Vec<String>,
    /// Why the agent fell back from host names to IP addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub names_fault: Option<String>,
    pub hook: Option<HookStatus>,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// Status of a proxy pool relative to the cluster pool that it tracks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolStatus {
    /// Name of the tracked cluster pool.
    pub follows: String,
    /// The latest known version of the cluster pool.
    pub newest: Revision,
    /// The version that the proxy runs; `None`: none yet.
    pub runs: Option<Revision>,
    /// Whether a planned change is waiting for the cluster's restart permit.
    pub waits: bool,
    /// Why the pool cannot track the cluster pool.
    pub fault: Option<String>,
}

/// A server whose address the agent leaves unchanged, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UntrackedServer {
    /// `pool/server`, or `pool/address` for a server without a name.
    pub server: String,
    pub reason: String,
}

/// Status of the proxy process that the agent supervises.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildStatus {
    /// Process id; `None`: the proxy is not running.
    pub pid: Option<u32>,
    /// When the proxy was last started.
    pub started: Option<Timestamp>,
    /// How many times the proxy was restarted after an unexpected exit.
    #[serde(rename = "revived")]
    pub restarts: u64,
    /// Why the proxy last exited.
    #[serde(rename = "last_end")]
    pub last_exit: Option<String>,
}

/// Status of the hook command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookStatus {
    /// When the command succeeded last.
    #[serde(rename = "told")]
    pub last_success: Option<Timestamp>,
    /// Whether the command has yet to succeed with the latest change.
    pub pending: bool,
    /// Why the command failed last.
    pub fault: Option<String>,
}
