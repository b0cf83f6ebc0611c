//! Splits: some servers of a group get a group of their own, and take their keys along.
//!
//! ```text
//! new replicas in sync, all proxies know the new names -> promote two primaries at once
//!     -> all proxies have switched -> the former primary rejoins its group
//!     -> each half deletes the other's keys
//! ```
//!
//! `crate::fleet` decides which servers may be split off; `cfgserver_failover::planner` promotes
//! the two primaries.

mod cleaning;
mod steps;

use cfgserver_model::pools::SplitStage;
use cfgserver_model::text::count;
use cfgserver_model::{DurationMs, Timestamp, is_default};
use cfgserver_state::State;
pub use cleaning::{CleanupBatch, CleanupResult, KeyFate, ScanPosition, key_fate, may_delete};
use serde::{Deserialize, Serialize};
pub(super) use steps::SplitTracker;

use super::document::PlannedRow;

/// Status of a split in `CFG CHANGES`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SplitRow {
    pub pool: String,
    /// The group being split.
    pub from: String,
    /// The new group.
    pub group: String,
    pub phase: SplitPhase,
    /// Reasons why the next step is waiting.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<String>,
    /// Time since the last progress.
    pub waits_ms: DurationMs,
    /// Number of keys scanned in both halves. `keys_deleted` counts those that were deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub keys_seen: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub keys_deleted: u64,
    /// Number of keys kept in both halves, because not all proxies are known to route them the same
    /// way.
    #[serde(skip_serializing_if = "is_default")]
    pub keys_unsure: u64,
}

/// Phase of a split.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SplitPhase {
    /// The new group's instances are syncing from the source group.
    #[default]
    Copying,
    /// Proxies have yet to route the keys to the new group.
    Following,
    /// Each half is deleting the other's keys.
    Cleaning,
    /// Cleanup is done, but some keys remain in both halves because not all proxies are known to
    /// route them the same way.
    Unsure,
}

impl PlannedRow for SplitRow {
    fn waits(&self) -> (&[String], DurationMs) {
        (&self.waits, self.waits_ms)
    }

    fn without_progress(&mut self) {
        self.waits_ms = self.rounded_wait();
        (self.keys_seen, self.keys_deleted) = (0, 0);
    }

    fn line(&self, _wall: Timestamp) -> String {
        let (from, group) = (&self.from, &self.group);
        match self.phase {
            SplitPhase::Copying => format!("{group} is syncing from {from} to take over its share of the keys"),
            SplitPhase::Following => format!("{group} has its keys; waiting for the proxies to pick up the change"),
            SplitPhase::Cleaning => {
                let (seen, deleted) = (count(self.keys_seen, "key"), self.keys_deleted);
                format!("{from} and {group} are deleting each other's keys: {deleted} of {seen} so far")
            }
            SplitPhase::Unsure => {
                let keys = count(self.keys_unsure, "key");
                format!(
                    "{from} and {group} both keep {keys} with non-ASCII bytes: not all proxies of {} report where they route them. \
                     Upgrade their agents",
                    self.pool
                )
            }
        }
    }
}

/// Builds the splits' rows from the replicated state.
pub(super) fn split_rows(state: &State) -> Vec<SplitRow> {
    let row = |(pool, group, split): (&_, &_, &cfgserver_model::pools::Split)| {
        let pool: &std::sync::Arc<cfgserver_model::pools::Pool> = pool;
        let group: &cfgserver_model::GroupName = group;
        SplitRow {
            pool: pool.name.to_string(),
            from: split.from.to_string(),
            group: group.to_string(),
            phase: match split.stage {
                SplitStage::Copying => SplitPhase::Copying,
                SplitStage::Following { .. } => SplitPhase::Following,
                SplitStage::Cleaning { .. } => SplitPhase::Cleaning,
            },
            ..SplitRow::default()
        }
    };
    state.splits().map(row).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
