//! Planned changes to a group's membership: instances that join, leave or have left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, HostName, Lineage, Revision, RunId, Timestamp};

/// The pending membership changes of a group, and its former members. Instances that are joining or
/// have left are not members, even if the primary lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Membership {
    /// Revision of the last change to this record. A step planned against an earlier revision is
    /// rejected.
    pub version: Revision,
    /// When the current change began.
    pub since: Timestamp,
    /// Instances that become members once they are in sync.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub joining: BTreeMap<Address, JoiningInstance>,
    /// Members that leave once the others are in sync.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub leaving: BTreeSet<Address>,
    /// Why the change is paused until an operator resumes the group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held: Option<Arc<str>>,
    /// Former members, kept until an operator removes the record.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub left: BTreeMap<Address, FormerMember>,
    /// Host names of the instances that join or have left.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<Address, HostName>,
}

/// An instance that is being added to a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoiningInstance {
    /// The process that was checked. Data is never discarded in any other process.
    pub run_id: RunId,
    /// An operator explicitly allowed this process's data to be discarded, by naming its address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_discard: bool,
    /// This process has started to replicate from the group, so its data no longer counts as
    /// unrelated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub copies: bool,
}

/// An instance that has left a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerMember {
    /// Run id of its last known process.
    pub run_id: Option<RunId>,
    /// The replication ids of its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// Whether the instance had become a full member, rather than leaving while still joining.
    pub was_member: bool,
    /// Whether the instance belonged to a group that was merged into this one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_merged: bool,
    pub at: Timestamp,
}

impl Membership {
    /// Returns the address of the joining or former instance with this host name and port.
    pub fn named(&self, host: &HostName, port: u16) -> Option<Address> {
        let mut named = self.hosts.iter();
        named.find_map(|(address, its)| (address.port == port && its == host).then_some(*address))
    }

    /// Drops the host names of instances that neither join nor have left.
    pub fn forget_unused_names(&mut self) {
        let (joining, left) = (&self.joining, &self.left);
        self.hosts.retain(|address, _| joining.contains_key(address) || left.contains_key(address));
    }

    /// Whether an instance has yet to join or to leave.
    pub fn is_active(&self) -> bool {
        !self.joining.is_empty() || !self.leaving.is_empty()
    }

    /// Whether there are no pending changes and no former members.
    pub fn is_empty(&self) -> bool {
        !self.is_active() && self.left.is_empty()
    }
}
