//! `snapshot.json`, which describes the files of a snapshot. Field names and meanings are a stable JSON interface.

use std::collections::BTreeMap;

use cfgserver_model::pools::{PoolServer, ServerName};
use cfgserver_model::ring::RingConfig;
use cfgserver_model::{ClusterId, GroupName, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Manifest {
    /// The group or pool that the operator has named.
    pub(super) name: String,
    pub(super) cluster: ClusterId,
    /// When the snapshot began, as [`utc`] writes it.
    pub(super) time: String,
    pub(super) groups: Vec<SavedGroup>,
    pub(super) pools: Vec<SavedRing>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct SavedGroup {
    pub(super) group: GroupName,
    pub(super) file: String,
    /// When the source forked.
    pub(super) time: String,
    /// `ip:port`.
    pub(super) source: String,
    pub(super) from_primary: bool,
    /// Such as `Redis 7.0.15`.
    pub(super) release: String,
    /// The source's number of keys right after the fork.
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// The verified checksum in hexadecimal; `None` if the source writes none.
    pub(super) crc64: Option<String>,
    /// The group's primary runs an older release, which cannot load the file.
    pub(super) is_too_new: bool,
    pub(super) flushes: FlushCount,
}

/// Shows whether a group was flushed between two snapshots.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct FlushCount {
    /// The primary's process.
    pub(super) run_id: String,
    /// The `FLUSHALL` commands in its statistics, right after the fork.
    pub(super) calls: u64,
    /// Higher than in the previous snapshot if the group may have been flushed since.
    pub(super) generation: u64,
}

impl FlushCount {
    pub(super) fn continue_from(&mut self, previous: &Self) {
        let is_unchanged = self.run_id == previous.run_id && self.calls == previous.calls;
        self.generation = previous.generation + u64::from(self.calls > 0 && !is_unchanged);
    }
}

/// How a pool placed its keys in the groups.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct SavedRing {
    pub(super) pool: String,
    #[serde(flatten)]
    pub(super) rules: RingConfig,
    pub(super) servers: Vec<PoolServer>,
    pub(super) parts: BTreeMap<ServerName, ServerName>,
    /// A split or a merge was running, so a file may also have copies of another group's keys.
    pub(super) has_foreign_keys: bool,
}

impl Manifest {
    pub(super) const FILE: &str = "snapshot.json";

    /// Returns what an operator should know before relying on this snapshot.
    pub(super) fn warnings(&self) -> Vec<String> {
        let unchecked = self.groups.iter().filter(|group| group.crc64.is_none()).map(|group| {
            format!("{} has no checksum to verify, because {} has rdbchecksum no", group.file, group.source)
        });
        let foreign = self.pools.iter().filter(|ring| ring.has_foreign_keys).map(|ring| {
            format!(
                "pool {} is being split or merged, so a file may also have copies of another group's keys. Take another snapshot afterwards",
                ring.pool
            )
        });
        let too_new = self.groups.iter().filter(|group| group.is_too_new).map(|group| {
            format!("{} is from {}, and the older release of the primary cannot load it", group.file, group.release)
        });
        unchecked.chain(too_new).chain(foreign).collect()
    }
}

/// Formats a time like `2027-01-08T02:15:00Z`. Such texts sort by time.
pub(super) fn utc(time: Timestamp) -> String {
    let (date, time) = time.date_and_time();
    format!("{date}T{time}Z")
}
