//! A host that is drained: its primaries are elsewhere while it is rebooted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, GroupId, Revision, RunId, Timestamp};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The revision of its last change. A step that was planned on an earlier one is refused.
    pub version: Revision,
    pub since: Timestamp,
    /// When the host is expected back, by the wall clock.
    pub until: Timestamp,
    pub reason: Arc<str>,
    /// How far it is.
    pub stage: DrainStage,
    /// Groups whose primary cannot move are left as they are: the host must not be rebooted then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partly: bool,
    /// Primaries older than Redis 6.2 may lose their last writes when they move.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub write_loss: bool,
    /// Proxies that no step waits for.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ignored_proxies: BTreeSet<String>,
    /// The primaries that the host had when the drain began, and has not got back.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub primaries: BTreeMap<GroupId, TakenPrimary>,
}

/// A primary that moves away from a drained host, and back at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenPrimary {
    pub address: Address,
    /// The revision at which it was the primary. Where several drained hosts had the same group, the first one gets it back.
    pub at: Revision,
}

/// How far a drain is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrainStage {
    /// The primaries move away.
    Moving,
    /// The host may be rebooted.
    Ready {
        /// The processes that ran there then: others show that the host was rebooted.
        processes: BTreeMap<Address, Option<RunId>>,
    },
    /// The drain is over; the host gets its primaries back.
    Returning,
}

impl Drain {
    /// Whether the host is to have no primary now.
    pub fn is_in_force(&self) -> bool {
        self.stage != DrainStage::Returning
    }
}
