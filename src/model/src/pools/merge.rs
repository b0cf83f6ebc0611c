//! Merges: pointing all servers of one group at another group of the pool, once that has their keys.
//!
//! The group that gives up its keys is the *source*, and the other one the *target*.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::pools::ServerName;
use crate::{Address, DurationMs, Group, GroupName, Revision, RunId, Switch, Timestamp, is_default};

/// What an operator has asked of a merge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct DesiredMerge {
    pub into: GroupName,
    /// How long the source's writes may be paused.
    pub max_pause_ms: DurationMs,
    /// Whether keys that are in the wrong one of the two groups may be dropped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub drops_foreign_keys: bool,
    /// Proxies that no step waits for.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ignored_proxies: BTreeSet<String>,
}

impl DesiredMerge {
    pub const DEFAULT_PAUSE_MS: DurationMs = 100;
}

impl fmt::Display for DesiredMerge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "into {}, pausing up to {} ms", self.into, self.max_pause_ms)?;
        if self.drops_foreign_keys {
            f.write_str(", dropping foreign keys")?;
        }
        self.ignored_proxies.iter().try_for_each(|proxy| write!(f, ", ignoring {proxy}"))
    }
}

/// The record of a merge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Merge {
    pub desired: DesiredMerge,
    pub stage: MergeStage,
    /// The revision of the last change of the stage or of the pool's ring. A copy that began earlier starts over.
    pub version: Revision,
    /// The only connection that may change the target's keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writer: Option<MergeWriter>,
    /// How often the copy has begun. From the first time on, the target may hold keys of the source.
    #[serde(default, skip_serializing_if = "is_default")]
    pub copies: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MergeStage {
    Copying,
    /// An operator has cancelled the merge, and the copied keys are being deleted.
    Cancelling,
    /// The fleet file no longer has the merge, and the copied keys are being deleted.
    Withdrawing,
    /// Nothing is left to do. The record keeps the next `apply` of the same file from starting the merge again.
    Cancelled,
}

/// A connection to the target's primary. Its successor closes it, because a delayed write on it would overwrite newer values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct MergeWriter {
    pub process: RunId,
    pub client_id: u64,
}

impl Merge {
    pub fn is_active(&self) -> bool {
        self.stage != MergeStage::Cancelled
    }
}

/// The name of a merged group, which proxies and clients may still look up. It leads to the group that has one of its servers now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct GroupAlias {
    pub server: ServerName,
    pub group: GroupName,
    /// The revision since which the name leads to `group`.
    pub since: Revision,
    /// The address that the name had until then.
    pub former: Address,
}

impl GroupAlias {
    /// Returns the group as clients see it under the alias `name`: the merge is its first switch.
    pub fn view_of(&self, name: &GroupName, group: &Group) -> Group {
        let mut switches: Vec<Switch> =
            group.switches.iter().filter(|switch| switch.revision > self.since).cloned().collect();
        let merged = Switch {
            revision: self.since,
            from: self.former,
            from_host: None,
            to: switches.first().map_or(group.primary, |next| next.from),
            epoch: group.config_epoch,
            at: Timestamp::default(),
            automatic: false,
            fork: None,
            from_run_id: None,
            to_run_id: None,
            to_replid: None,
        };
        switches.insert(0, merged);
        Group { name: name.clone(), created: 0, switches, ..group.clone() }
    }
}
