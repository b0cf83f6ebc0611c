//! Replicated records of joined (active-active) pools: two pools in different regions that hold the
//! same data and both accept writes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::PoolName;
use crate::{Address, Revision, Timestamp, is_default};

/// All replicated state about joined pools. Relay progress is stored in Redis, not here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JoinedPoolsRecord {
    /// The joined pairs, keyed by the name of their fleet file section, which is not the name of
    /// any pool.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<PoolName, JoinedPair>,
    /// The keepers that currently report to the leader; tracked only while there are joined pools.
    /// Each relay runs on one of them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub keepers: BTreeSet<Address>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<StreamCheck>,
}

/// Two pools that are joined for active-active replication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedPair {
    /// The two pools, in fleet file order. A "side" is an index into this array.
    pub pools: [PoolName; 2],
    pub regions: [String; 2],
    /// The revision at which the fleet file last changed this record.
    pub changed: Revision,
    /// The side that should be the decider. The relays run in the other region.
    pub decider: usize,
    /// When the pools were joined, in Unix milliseconds. Earlier relay marks are invalid.
    pub epoch: u64,
    /// The side to overwrite in an initial sync when neither side has a valid mark, and when that
    /// was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fill: Option<(usize, u64)>,
    /// When an operator requested a comparison of all keys (`big` is the same for copying big
    /// keys); 0 once the request has been served. Until then it applies to every keeper that is
    /// assigned a pair.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compare: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub big: u64,
    /// When an operator requested that both regions be emptied; 0 once that is over.
    #[serde(default, skip_serializing_if = "is_default")]
    pub flush: u64,
}

/// A dry run for joining pools: keepers read the replication streams of `pools` and count the
/// writes that would be incompatible with joining them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamCheck {
    pub pools: BTreeSet<PoolName>,
    pub until: Timestamp,
}

impl JoinedPair {
    pub fn side_of(&self, pool: &PoolName) -> Option<usize> {
        self.pools.iter().position(|own| own == pool)
    }

    pub fn side_in(&self, region: &str) -> Option<usize> {
        self.regions.iter().position(|own| own == region)
    }
}
