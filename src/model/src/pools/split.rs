//! Servers of a pool that get a group of their own, and take their keys along.
//!
//! ```text
//! Copying    the instances of the new group copy the old one; proxies learn the names of the servers
//! Following  each half has a primary; proxies learn where they are, and the former primary waits outside
//! Cleaning   each half deletes the keys of the other one
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::pools::ServerName;
use crate::{Address, GroupName, OwnSettings, Revision, Timestamp};

/// Servers that are to have a group of their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Split {
    /// The group that has their keys until then.
    pub from: GroupName,
    pub servers: BTreeSet<ServerName>,
    /// The group and all groups that part from it: together they have its keys.
    pub kin: BTreeSet<GroupName>,
    /// The instances of the new group, in the order of the file.
    pub instances: Vec<Address>,
    /// Down votes that a failover of the new group asks for, at least 1.
    pub quorum: u32,
    /// What the new group does not inherit.
    #[serde(default, skip_serializing_if = "OwnSettings::is_empty")]
    pub own: OwnSettings,
    /// Proxies that run an earlier version of the pool do not know the names of the servers.
    #[serde(default)]
    pub names: Revision,
    #[serde(default)]
    pub since: Timestamp,
    /// The revision of its last step.
    #[serde(default)]
    pub version: Revision,
    /// Proxies for which no step waits, because an operator says so.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ignored_proxies: BTreeSet<String>,
    #[serde(default)]
    pub stage: SplitStage,
    /// The replication id under which each half goes on with the data that it got when they parted. A primary without it may have
    /// lost that data: then the former primary and the other half have the last copies. Nodes of earlier versions do not keep this.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub histories: BTreeMap<GroupName, Arc<str>>,
}

/// How far a split is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SplitStage {
    #[default]
    Copying,
    Following {
        /// The primary of both halves before.
        former: Address,
    },
    Cleaning {
        /// The groups that still have keys of the other half.
        left: BTreeSet<GroupName>,
    },
}

impl Split {
    /// Whether the servers still have the old group.
    pub fn is_pending(&self) -> bool {
        self.stage == SplitStage::Copying
    }

    /// Whether the halves may delete the keys of each other.
    pub fn is_cleaning(&self) -> bool {
        matches!(self.stage, SplitStage::Cleaning { .. })
    }
}
