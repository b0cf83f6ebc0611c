//! The record of joined pools: two pools in different regions with the same data, which clients write in both.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::PoolName;
use crate::{Address, Revision, Timestamp, is_default};

/// All that is replicated about joined pools. How far their data are is in Redis.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Joins {
    /// By the name of their section, which no pool has.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<PoolName, Joined>,
    /// The keepers that the leader hears, while there are joined pools. Each relay runs on one of them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub keepers: BTreeSet<Address>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<StreamCheck>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// In the order of the file. A side is a place here.
    pub pools: [PoolName; 2],
    pub regions: [String; 2],
    /// The revision at which the file changed it last.
    pub changed: Revision,
    /// The side that is to decide. The relays run in the other region.
    pub decider: usize,
    /// When the pools were joined, in milliseconds since 1970. Marks from before that are void.
    pub epoch: u64,
    /// The side that is replaced where no mark vouches for either, and when that was ordered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fill: Option<(usize, u64)>,
    /// When operators ordered a comparison of all keys, and copies of big keys; 0 when the order has served. Until then it holds for
    /// every keeper that gets a pair.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compare: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub big: u64,
}

/// Keepers read the streams of these pools, and count what would not fit if they were joined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamCheck {
    pub pools: BTreeSet<PoolName>,
    pub until: Timestamp,
}

impl Joined {
    pub fn side_of(&self, pool: &PoolName) -> Option<usize> {
        self.pools.iter().position(|own| own == pool)
    }

    pub fn side_in(&self, region: &str) -> Option<usize> {
        self.regions.iter().position(|own| own == region)
    }
}
