//! What the leader has noticed about the processes of a group, and the next leader must know. No plan depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, RunId};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceNotes {
    /// For each member that needs no password, its last process that had no `requirepass` either.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub open: BTreeMap<Address, RunId>,
    /// The processes whose `cfgserver run` reports to the leader.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub runs: BTreeMap<RunId, RunState>,
    /// For each instance that is no member, why its `cfgserver run` does not start it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub waiting: BTreeMap<Address, Arc<str>>,
}

/// The state of the `cfgserver run` of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    Working,
    /// It fails `/ready` for this reason, which the nodes cannot see.
    NotReady(Arc<str>),
    /// Its reports have stopped.
    Silent,
}
