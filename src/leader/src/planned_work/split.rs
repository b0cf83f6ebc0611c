//! Servers that get a group of their own, and take their keys along: a split of their group.
//!
//! ```text
//! all copies in sync, all proxies know the names -> two primaries at one moment -> all proxies know them
//!     -> the former primary joins its group again -> each half deletes the keys of the other
//! ```
//!
//! What does not live here: which servers may (`crate::fleet`), and how two primaries come about (`cfgserver_failover::planner`).

mod cleaning;
mod steps;

use cfgserver_model::pools::SplitStage;
use cfgserver_model::text::count;
use cfgserver_model::{Age, Timestamp, is_default};
use cfgserver_state::State;
pub use cleaning::{CleanOrder, Cleaned, KeyFate, ScanPlace, key_fate, may_delete};
use serde::{Deserialize, Serialize};
pub(super) use steps::Splitting;

use super::document::PlannedRow;

/// A group that becomes two.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SplitRow {
    pub pool: String,
    /// The group that it is a part of, or was.
    pub from: String,
    /// The new group.
    pub group: String,
    pub phase: SplitPhase,
    /// What the next step waits for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<String>,
    /// For how long nothing has moved on.
    pub waits_ms: Age,
    /// Keys that were looked at in both halves, and those of them that were deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub keys_seen: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub keys_deleted: u64,
    /// Keys that stay in both halves, because it is not known where all proxies send them.
    #[serde(skip_serializing_if = "is_default")]
    pub keys_unsure: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SplitPhase {
    /// Its instances copy the old group.
    #[default]
    Copying,
    /// Proxies have yet to send the keys to the new group.
    Following,
    /// Both groups delete the keys of the other.
    Cleaning,
    /// Both have, and some keys stay in both: it is not known where all proxies send them.
    Unsure,
}

impl PlannedRow for SplitRow {
    fn waits(&self) -> (&[String], Age) {
        (&self.waits, self.waits_ms)
    }

    fn without_progress(&mut self) {
        self.waits_ms = self.rounded_wait();
        (self.keys_seen, self.keys_deleted) = (0, 0);
    }

    fn line(&self, _wall: Timestamp) -> String {
        let (from, group) = (&self.from, &self.group);
        match self.phase {
            SplitPhase::Copying => format!("{group} copies {from}, and takes its keys along"),
            SplitPhase::Following => format!("{group} has its keys; proxies follow"),
            SplitPhase::Cleaning => {
                let (seen, deleted) = (count(self.keys_seen, "key"), self.keys_deleted);
                format!("{from} and {group} delete the keys of each other: {deleted} of {seen} so far")
            }
            SplitPhase::Unsure => {
                let keys = count(self.keys_unsure, "key");
                format!(
                    "{from} and {group} both keep {keys} with bytes beyond ASCII: not all proxies of {} say where they send them. Update \
                     their agents",
                    self.pool
                )
            }
        }
    }
}

/// The splits as they are committed.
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
