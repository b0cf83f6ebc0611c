//! Splits: moving some servers of a pool, with their keys, to a new group.
//!
//! ```text
//! Copying    the new group's instances replicate from the old group; proxies pick up the server names
//! Following  each half has a primary; proxies pick up their addresses, and the former primary waits outside
//! Cleaning   each half deletes the other half's keys
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::pools::ServerName;
use crate::{Address, GroupName, Revision, SettingOverrides, Timestamp};

/// The record of a split: servers that are moving to a new group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Split {
    /// The group that holds the servers' keys until the cutover.
    pub from: GroupName,
    pub servers: BTreeSet<ServerName>,
    /// The source group and all groups that split from it. Together they hold its keys.
    pub kin: BTreeSet<GroupName>,
    /// The instances of the new group, in fleet file order.
    pub instances: Vec<Address>,
    /// Down votes needed for a failover of the new group, at least 1.
    pub quorum: u32,
    /// The new group's setting overrides.
    #[serde(default, skip_serializing_if = "SettingOverrides::is_empty")]
    pub own: SettingOverrides,
    /// The pool version that introduced the server names. Proxies running an earlier version do not
    /// know them.
    #[serde(default)]
    pub names: Revision,
    #[serde(default)]
    pub since: Timestamp,
    /// Revision of the split's last step.
    #[serde(default)]
    pub version: Revision,
    /// Proxies that no step waits for, at an operator's request.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ignored_proxies: BTreeSet<String>,
    #[serde(default)]
    pub stage: SplitStage,
    /// The replication id with which each half continued from the data it had at the cutover. A
    /// primary without that id may have lost the data, in which case the former primary and the
    /// other half hold the last copies. Nodes running older versions do not store this.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub histories: BTreeMap<GroupName, Arc<str>>,
}

/// The stage of a split.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SplitStage {
    #[default]
    Copying,
    Following {
        /// The primary of the group before it was split.
        former: Address,
    },
    Cleaning {
        /// The groups that still hold keys of the other half.
        left: BTreeSet<GroupName>,
    },
}

impl Split {
    /// Whether the servers still belong to the source group.
    pub fn is_pending(&self) -> bool {
        self.stage == SplitStage::Copying
    }

    /// Whether the halves may delete each other's keys.
    pub fn is_cleaning(&self) -> bool {
        matches!(self.stage, SplitStage::Cleaning { .. })
    }
}
