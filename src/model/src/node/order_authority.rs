//! Whether a cluster may send orders to instances, and how its connection names advertise that to
//! other clusters.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{ClusterId, MyId};

/// Whether a cluster may send orders to instances.
///
/// ```text
/// restored or recovered -> Watches -> no other cluster acts -> Ready -> first order -> Acts
///                             |  ^---- another cluster acts -----|                      ^
///                             \---------- an operator resumes planned work -------------/
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OrderAuthority {
    /// The cluster sends orders.
    #[default]
    Acts,
    /// The cluster only observes, because another cluster may be managing the instances.
    Watches {
        /// The other cluster's nodes that were observed; empty if none.
        others: Arc<str>,
    },
    /// No other cluster was found. The cluster checks once more before its first order.
    Ready,
    /// A later generation of the same cluster has taken over, and this one no longer sends orders.
    Replaced {
        /// Nodes of that generation.
        others: Arc<str>,
        generation: u64,
    },
}

impl OrderAuthority {
    /// Whether the cluster leaves the instances alone. False for `Ready`, which plans and becomes
    /// `Acts` with its first order.
    pub fn is_observe_only(&self) -> bool {
        matches!(self, Self::Watches { .. } | Self::Replaced { .. })
    }

    /// Returns the hosts of the nodes that manage the instances instead: empty if none was
    /// observed, `None` unless this cluster only observes.
    pub fn others(&self) -> Option<&str> {
        match self {
            Self::Acts | Self::Ready => None,
            Self::Watches { others } | Self::Replaced { others, .. } => Some(others),
        }
    }

    /// Returns the value that the history stores. Nodes of all versions must store the same text.
    pub fn history_label(&self) -> &'static str {
        match self {
            Self::Acts | Self::Ready => "given",
            Self::Watches { .. } => "not given",
            Self::Replaced { .. } => "given by a later generation",
        }
    }
}

impl fmt::Display for OrderAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acts | Self::Ready => f.write_str("is active"),
            Self::Watches { others } if others.is_empty() => {
                f.write_str("is on standby until it knows that no other cluster manages its instances")
            }
            Self::Watches { others } => {
                write!(f, "is on standby: nodes of another cluster manage its instances ({others})")
            }
            Self::Replaced { others, .. } => write!(
                f,
                "is superseded: a cluster that was restored or recovered from it manages its instances ({others})"
            ),
        }
    }
}

/// Identifies a node's cluster in the names of its connections to instances: `<8 characters of the
/// id>.<generation>`, plus `.watches` while it sends no orders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterTag {
    /// Prefix of the cluster id.
    pub cluster: Arc<str>,
    /// The cluster's generation, which increases with each restore and each recovery.
    pub generation: u64,
    /// Whether the cluster sends orders.
    pub acts: bool,
}

impl Default for ClusterTag {
    fn default() -> Self {
        Self::new(None, 0, &OrderAuthority::Acts)
    }
}

const WATCHES: &str = ".watches";

impl ClusterTag {
    const CLUSTER_CHARS: usize = 8;

    pub fn new(cluster: Option<&ClusterId>, generation: u64, standing: &OrderAuthority) -> Self {
        let id = cluster.map_or("", |cluster| &cluster.0);
        Self {
            cluster: id.get(..Self::CLUSTER_CHARS).unwrap_or(id).into(),
            generation,
            acts: *standing == OrderAuthority::Acts,
        }
    }

    /// Returns the client name of a node's probe connections: `cfgserver-<first 8 characters of the
    /// node's id>/<tag>-probe`.
    pub fn probe_name(&self, node: &MyId) -> String {
        let node = node.0.get(..NODE_CHARS).unwrap_or(&node.0);
        match self.cluster.as_ref() {
            "" => format!("cfgserver-{node}-probe"),
            _ => format!("cfgserver-{node}/{self}-probe"),
        }
    }

    /// Parses the tag part of a connection name. Returns `None` if `text` is not a tag.
    pub fn parse(text: &str) -> Option<Self> {
        let (rest, acts) = match text.strip_suffix(WATCHES) {
            Some(rest) => (rest, false),
            None => (text, true),
        };
        let (cluster, generation) = rest.split_once('.')?;
        let is_id = !cluster.is_empty() && cluster.bytes().all(|byte| byte.is_ascii_alphanumeric());
        Some(Self { cluster: cluster.into(), generation: generation.parse().ok().filter(|_| is_id)?, acts })
    }
}

impl fmt::Display for ClusterTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let watches = if self.acts { "" } else { WATCHES };
        write!(f, "{}.{}{watches}", self.cluster, self.generation)
    }
}

/// Number of characters of a node's id that appear in its connection names.
pub const NODE_CHARS: usize = 8;

/// Identifies a node's own cluster, to tell its connections to an instance from those of other
/// clusters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnCluster {
    pub side: ClusterTag,
    /// Id prefixes of the cluster's nodes.
    pub nodes: BTreeSet<Arc<str>>,
    /// Whether connections of other leaders may be closed.
    pub may_close: bool,
}

impl Default for OwnCluster {
    fn default() -> Self {
        Self { side: ClusterTag::default(), nodes: BTreeSet::new(), may_close: true }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_side_of_a_node_is_read_from_the_name_of_its_connection() {
        let id = ClusterId("00112233445566778899aabbccddeeff".into());
        for standing in [OrderAuthority::Acts, OrderAuthority::Ready] {
            let side = ClusterTag::new(Some(&id), 1_700_000_000_000, &standing);
            assert_eq!(ClusterTag::parse(&side.to_string()), Some(side));
        }
        let side = ClusterTag::new(Some(&id), 0, &OrderAuthority::Ready);
        assert_eq!(side.to_string(), "00112233.0.watches");
        // Older releases put an address in this part of the connection name.
        for other in ["10.0.0.1:6379", "[fd00::1]:6379", "settings", "", ".1", "a.b.c"] {
            assert_eq!(ClusterTag::parse(other), None, "{other}");
        }
    }
}
