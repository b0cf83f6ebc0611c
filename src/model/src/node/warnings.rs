//! Health warnings that a node reports about itself. Nodes exchange them, so that any node can
//! report on all.

use serde::{Deserialize, Serialize};

/// A node's self-reported health problems. Alerts fire on the same conditions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeWarnings {
    /// The node has not been serving lookups for a while.
    pub not_ready: bool,
    /// The node stalls repeatedly.
    pub stalls: bool,
    /// The node's disk is nearly full.
    pub little_space: bool,
    /// A certificate has expired, or will soon.
    pub certificate: bool,
    pub many_clients: bool,
    /// The node has disconnected subscribers that did not read their events.
    pub slow_subscribers: bool,
    /// Many authentication attempts have failed.
    pub denied_logins: bool,
    /// The node leads, but has been unable to send orders, commit entries or get votes for a while.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub stuck_leader: bool,
    /// The port of `http-listen`, while another program has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub taken_http_port: Option<u16>,
    /// The node's options name other nodes, but its cluster has never had any.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub started_alone: bool,
    /// Some instance does not reply to the node. That is no problem of the node, but makes the others compare their views.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub misses_instances: bool,
}

impl NodeWarnings {
    /// Continues "is a cluster of one" with the cause and the remedy.
    pub const STARTED_ALONE: &str = ", because it was first started before it got its peers or join. To start over, which deletes its groups \
        and users: stop it, empty its data directory (/var/lib/cfgserver with the package), and start all nodes again. To keep it \
        instead, remove that option, and add the others with cfgserver node add HOST";
}
