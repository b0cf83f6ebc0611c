//! Queries about the Redis settings of instances.

use cfgserver_model::GroupName;
use serde::{Deserialize, Serialize};

/// A query to the leader about the instances' Redis settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingsQuery {
    /// `CFG ROLLOUT`: the rollout's progress, and the instances that differ from the desired
    /// settings.
    Rollout,
    /// `CFG CONFIG`: the settings on which instances differ from each other.
    Config {
        /// A glob pattern of setting names, as for `CONFIG GET`.
        pattern: String,
    },
    /// `CFG CHECK`: the mistakes in the configuration of a group's instances.
    Check {
        name: GroupName,
        /// Whether to try `CONFIG REWRITE`.
        rewrites: bool,
    },
}
