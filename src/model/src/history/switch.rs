//! The record of a change of a group's primary.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, Epoch, Fork, HostName, Revision, RunId, Timestamp};

/// Why a primary is replaced, in words for the history. The nodes decide nothing by them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchReason {
    /// The named cases of the decision, if the planner has made one.
    pub case: Option<Arc<str>>,
    /// What led to the decision, such as a drain.
    pub cause: Arc<str>,
}

/// A completed change of the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    pub revision: Revision,
    pub from: Address,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_host: Option<HostName>,
    pub to: Address,
    /// Config epoch after.
    pub epoch: Epoch,
    pub at: Timestamp,
    /// The failover was automatic.
    pub automatic: bool,
    /// The point at which the new primary's history diverged from the former primary's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<Fork>,
    /// The process that was the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_run_id: Option<RunId>,
    /// The process that was promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_run_id: Option<RunId>,
    /// The replication id that the promotion gave it, which continues `fork`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_replid: Option<Arc<str>>,
}
