//! Whether a cluster gives orders, and how the names of its connections to instances show that.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::MyId;
use crate::ClusterId;

/// Whether a cluster gives orders to instances.
///
/// ```text
/// restored or recovered -> Watches -> no other cluster acts -> Ready -> first order -> Acts
///                             |  ^---- another cluster acts -----|                      ^
///                             \---------- an operator resumes planned work -------------/
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Standing {
    /// It does.
    #[default]
    Acts,
    /// It only watches: another cluster may act on the instances.
    Watches {
        /// The nodes that were seen; empty while none was.
        others: Arc<str>,
    },
    /// No other cluster acts. Before its first order, the cluster looks once more.
    Ready,
    /// A later generation of the same cluster acts, and this one gives no orders any more.
    Replaced {
        /// Nodes of that generation.
        others: Arc<str>,
        generation: u64,
    },
}

impl Standing {
    /// Whether the cluster leaves the instances alone. One that is `Ready` plans, and acts with its first order.
    pub fn only_watches(&self) -> bool {
        matches!(self, Self::Watches { .. } | Self::Replaced { .. })
    }

    /// The hosts of nodes that act instead; empty while none was seen.
    pub fn others(&self) -> Option<&str> {
        match self {
            Self::Acts | Self::Ready => None,
            Self::Watches { others } | Self::Replaced { others, .. } => Some(others),
        }
    }

    /// One word for the history.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Acts | Self::Ready => "given",
            Self::Watches { .. } => "not given",
            Self::Replaced { .. } => "given by a later generation",
        }
    }
}

impl fmt::Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acts | Self::Ready => f.write_str("gives orders"),
            Self::Watches { others } if others.is_empty() => {
                f.write_str("only watches until it knows that no other cluster acts on its instances")
            }
            Self::Watches { others } => write!(
                f,
                "only watches: nodes of another cluster act on its instances ({others})"
            ),
            Self::Replaced { others, .. } => write!(
                f,
                "gives no orders any more: a cluster that was restored or recovered from it acts on its instances ({others})"
            ),
        }
    }
}

/// The cluster of a node, as the names of its connections to instances have it: `<8 characters of the id>.<generation>`, and
/// `.watches` while it gives no orders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Side {
    /// The beginning of the cluster's id.
    pub cluster: Arc<str>,
    /// Its generation: it rises with each restore and each recovery.
    pub generation: u64,
    /// Whether it gives orders.
    pub acts: bool,
}

impl Default for Side {
    fn default() -> Self {
        Self::new(None, 0, &Standing::Acts)
    }
}

const WATCHES: &str = ".watches";

impl Side {
    const CLUSTER_CHARS: usize = 8;

    pub fn new(cluster: Option<&ClusterId>, generation: u64, standing: &Standing) -> Self {
        let id = cluster.map_or("", |cluster| &cluster.0);
        Self {
            cluster: id.get(..Self::CLUSTER_CHARS).unwrap_or(id).into(),
            generation,
            acts: *standing == Standing::Acts,
        }
    }

    /// The name of the connections on which a node watches instances: `cfgserver-<first 8 characters of the id>/<side>-probe`.
    pub fn probe_name(&self, node: &MyId) -> String {
        let node = node.0.get(..NODE_CHARS).unwrap_or(&node.0);
        match self.cluster.as_ref() {
            "" => format!("cfgserver-{node}-probe"),
            _ => format!("cfgserver-{node}/{self}-probe"),
        }
    }

    /// Reads a part of a name; `None` if it is something else.
    pub fn parse(text: &str) -> Option<Self> {
        let (rest, acts) = match text.strip_suffix(WATCHES) {
            Some(rest) => (rest, false),
            None => (text, true),
        };
        let (cluster, generation) = rest.split_once('.')?;
        let is_id = !cluster.is_empty() && cluster.bytes().all(|byte| byte.is_ascii_alphanumeric());
        Some(Self {
            cluster: cluster.into(),
            generation: generation.parse().ok().filter(|_| is_id)?,
            acts,
        })
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let watches = if self.acts { "" } else { WATCHES };
        write!(f, "{}.{}{watches}", self.cluster, self.generation)
    }
}

/// How many characters of a node's id its connections have.
pub const NODE_CHARS: usize = 8;

/// What a node knows of its own cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnCluster {
    pub side: Side,
    /// The beginnings of the ids of its nodes.
    pub nodes: BTreeSet<Arc<str>>,
    /// Whether connections of other leaders may be closed.
    pub may_close: bool,
}

impl Default for OwnCluster {
    fn default() -> Self {
        Self {
            side: Side::default(),
            nodes: BTreeSet::new(),
            may_close: true,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_side_of_a_node_is_read_from_the_name_of_its_connection() {
        let id = ClusterId("00112233445566778899aabbccddeeff".into());
        for standing in [Standing::Acts, Standing::Ready] {
            let side = Side::new(Some(&id), 1_700_000_000_000, &standing);
            assert_eq!(Side::parse(&side.to_string()), Some(side));
        }
        let side = Side::new(Some(&id), 0, &Standing::Ready);
        assert_eq!(side.to_string(), "00112233.0.watches");
        // Addresses stand at the same place in names of released versions.
        for other in ["10.0.0.1:6379", "[fd00::1]:6379", "settings", "", ".1", "a.b.c"] {
            assert_eq!(Side::parse(other), None, "{other}");
        }
    }
}
