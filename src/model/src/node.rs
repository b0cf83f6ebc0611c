//! A node of the cluster, as in the replicated state and the Raft membership.

pub(crate) mod isolation;
pub(crate) mod options;
pub(crate) mod order_authority;
pub(crate) mod protection;
pub(crate) mod warnings;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::MyId;

/// Free space below which a node's disk counts as nearly full, here and in the alert rule. Saved writes and snapshots leave this much,
/// because a node that cannot write its log cannot lead a failover.
pub const DISK_RESERVE_BYTES: u64 = 256 << 20;

/// A cfgserver node: its address and its identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// `host:port` for peers and clients.
    pub address: String,
    /// Random id of the data directory. Another directory under the same node id is refused.
    pub incarnation: String,
    /// Reply of the node to `SENTINEL MYID`.
    pub my_id: MyId,
    pub role: NodeRole,
    /// Free labels (region, zone). Nothing reads them yet.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    /// Votes in Raft, and its votes about primaries count.
    #[default]
    Voter,
    /// Receives the log; its votes do not count.
    Learner,
}

impl Node {
    /// The host part of the address, without brackets.
    pub fn host(&self) -> &str {
        let host = self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }

    /// The port part of the address; empty when there is none.
    pub fn port(&self) -> &str {
        self.address.rsplit_once(':').map_or("", |(_, port)| port)
    }
}
