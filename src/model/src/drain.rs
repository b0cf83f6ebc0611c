//! Host drains: moving primaries off a host so that it can be rebooted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, GroupId, Revision, RunId, Timestamp};

/// The replicated record of one host's drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// Revision of the last change to this record. A step planned against an earlier revision is
    /// rejected.
    pub version: Revision,
    pub since: Timestamp,
    /// When the host is expected back, by the wall clock.
    pub until: Timestamp,
    pub reason: Arc<str>,
    /// The current stage.
    pub stage: DrainStage,
    /// Skip groups whose primary cannot move. The host must then not be rebooted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partly: bool,
    /// Allow primaries older than Redis 6.2 to lose their last writes when they move.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub write_loss: bool,
    /// Only an operator ends the drain. Restarted instances do not, because a package upgrade restarts them before the reboot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub until_undrain: bool,
    /// Proxies that no step waits for.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ignored_proxies: BTreeSet<String>,
    /// The primaries that the host had when the drain began and that have not moved back yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub primaries: BTreeMap<GroupId, DrainedPrimary>,
}

/// A primary that is moved off a drained host, and moved back when the drain ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainedPrimary {
    pub address: Address,
    /// The revision at which this instance was the primary. If several drained hosts held the same
    /// group's primary, the earliest gets it back.
    pub at: Revision,
}

/// The stage of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrainStage {
    /// Primaries are being moved off the host.
    Moving,
    /// The host may be rebooted.
    Ready {
        /// Run ids of the host's instances when it became ready. Different run ids show that it was
        /// rebooted.
        processes: BTreeMap<Address, Option<RunId>>,
    },
    /// The drain has ended; primaries are moving back to the host.
    Returning,
}

impl Drain {
    /// Whether the host must currently hold no primaries.
    pub fn is_active(&self) -> bool {
        self.stage != DrainStage::Returning
    }
}
