//! What nodes tell each other about instances that one of them does not reach. Times are ages, because the nodes' clocks differ.

use cfgserver_model::{DurationMs, InstanceKey, InstanceSetup, WriteRefusal};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpinionRequest {
    /// The reply covers these, and all that the asked node misses itself.
    pub instances: Vec<InstanceKey>,
    /// Those of them for which the caller needs [`InstanceDetails`].
    pub detailed: Vec<InstanceKey>,
}

pub type Opinions = Vec<(InstanceKey, Opinion)>;

/// One node's view of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Opinion {
    Reached {
        replied_ms: DurationMs,
        details: Option<Box<InstanceDetails>>,
    },
    /// The instance does not reply, and does not count as down yet.
    Silent,
    Down {
        silent_ms: DurationMs,
        is_locked_out: bool,
        error: String,
    },
}

/// What a node needs for the status of an instance that it cannot read itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceDetails {
    pub info: String,
    pub info_age_ms: DurationMs,
    pub write_refusals: Vec<WriteRefusal>,
    pub setup: Option<InstanceSetup>,
}
