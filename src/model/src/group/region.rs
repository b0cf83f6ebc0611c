//! Policies for regions: data centres, each with its own zones.

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// Whether an automatic failover may leave the region of the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailoverRegion {
    /// Only if the group has no other instance there that may be promoted.
    #[default]
    Auto,
    /// Never.
    Same,
    /// Always.
    Any,
}

/// Which replicas `SENTINEL REPLICAS` lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicasListed {
    #[default]
    All,
    /// Those in the region of the client, while one there is in sync.
    Near,
}

/// An operator's decision to abandon a region: groups whose primaries are down there fail over to
/// another region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionTakeover {
    /// The region that takes over.
    pub to: String,
    /// When the takeover expires. Groups that are still in the region then stay there.
    pub until: Timestamp,
}
