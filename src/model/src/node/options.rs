//! The options of a node that the other nodes know of.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// What a node's options let it do in the place of a Sentinel, and where it serves HTTP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeOptions {
    pub scripts: ScriptPolicy,
    /// The node has a certificate for its clients, and so accepts TLS.
    pub accepts_tls: bool,
    /// The node has a CA file, and so can verify instances.
    pub has_ca: bool,
    pub requires_client_certificates: bool,
    /// Where the node serves HTTP, so that the web UIs of the others can link to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_listen: Option<SocketAddr>,
}

/// When a node runs scripts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScriptPolicy {
    /// Scripts are disabled, because the operator does not allow clients to configure them.
    #[default]
    Never,
    WhenLeading,
    Always,
}
