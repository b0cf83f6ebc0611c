//! Results and status of the output.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cfgserver_model::{Revision, Timestamp};
use serde::{Deserialize, Serialize};

/// A server that has a new address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub group: String,
    /// `pool/server` in the proxy's file; `None` without such a file.
    pub server: Option<String>,
    /// Old address as `host:port`; `None`: there was none.
    pub from: Option<String>,
    /// New address as `host:port`.
    pub to: String,
    /// Version of the group that has the new address.
    pub version: Revision,
}

/// Result of applying a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The proxy already ran with these addresses.
    Unchanged,
    /// The proxy was restarted with these addresses.
    Applied {
        /// Servers whose address changed in the file. Empty if the restart had another reason.
        moved: Vec<Move>,
        /// How long the proxy did not listen, or, with a restart command, how long the command took.
        proxy_down_ms: u64,
    },
    /// The change could not be applied. The proxy's file is complete: the old one, or the new one if the reason says so.
    Refused {
        /// One line of text.
        reason: String,
    },
}

/// State of the proxy's file, the proxy and the hook.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputStatus {
    /// The file that the operator maintains.
    pub template: Option<PathBuf>,
    /// The file that the proxy reads.
    pub file: Option<PathBuf>,
    /// When this file was written last.
    pub written: Option<Timestamp>,
    /// When a change restarted the proxy last.
    pub restarted: Option<Timestamp>,
    /// Downtime of that restart.
    pub proxy_down_ms: Option<u64>,
    /// The proxy, if the agent runs it.
    pub child: Option<ChildStatus>,
    /// Why the proxy serves no client, although it runs or should run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_fault: Option<String>,
    /// Why the newest addresses cannot be applied.
    pub fault: Option<String>,
    /// Servers that follow no group.
    pub unfollowed: Vec<Unfollowed>,
    /// Servers that follow a group whose address the proxy cannot use.
    pub stuck: Vec<Unfollowed>,
    /// Pools of the file that follow a pool of the cluster, or could.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<String, PoolStatus>,
    /// How many servers follow by their names, without a restart.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub named: usize,
    /// Those of them whose groups have several ports: a primary with another port restarts the proxy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_ports: Vec<String>,
    /// Why servers have addresses in place of names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub names_fault: Option<String>,
    pub hook: Option<HookStatus>,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// A pool of the proxy's file, and the cluster's pool of its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolStatus {
    /// The pool of the cluster.
    pub follows: String,
    /// Its newest version.
    pub newest: Revision,
    /// The version that the proxy runs; `None`: none yet.
    pub runs: Option<Revision>,
    /// A planned change waits until the cluster permits a restart of the proxy.
    pub waits: bool,
    /// Why the pool does not follow.
    pub fault: Option<String>,
}

/// A server that keeps its address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfollowed {
    /// `pool/server`, or `pool/address` for a server without a name.
    pub server: String,
    pub reason: String,
}

/// State of the proxy that the agent runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildStatus {
    /// Process id; `None`: the proxy is not running.
    pub pid: Option<u32>,
    /// When it was started last.
    pub started: Option<Timestamp>,
    /// How often it was restarted because it had exited by itself.
    #[serde(rename = "revived")]
    pub restarts: u64,
    /// Why it exited last.
    #[serde(rename = "last_end")]
    pub last_exit: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookStatus {
    /// When the command succeeded last.
    #[serde(rename = "told")]
    pub last_success: Option<Timestamp>,
    /// The command has not succeeded with the newest change yet.
    pub pending: bool,
    /// Why the command failed last.
    pub fault: Option<String>,
}
