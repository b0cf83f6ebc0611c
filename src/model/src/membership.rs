//! Instances that join and leave a group by plan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Address, HostName, Lineage, Revision, RunId, Timestamp};

/// What planned work changes about the instances of a group, and the instances that have left it. None of those that join or
/// have left are members, whatever a primary lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Membership {
    /// The revision of its last change. A step that was planned on an earlier one is refused.
    pub version: Revision,
    /// When the present change began.
    pub since: Timestamp,
    /// Instances that become members once they are in sync.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub joining: BTreeMap<Address, Joining>,
    /// Members that leave once the others are in sync.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub leaving: BTreeSet<Address>,
    /// Why there is no further step until an operator resumes the group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held: Option<Arc<str>>,
    /// Instances that have left, until an operator forgets them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub left: BTreeMap<Address, FormerMember>,
    /// Host names of the instances that join or have left.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<Address, HostName>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joining {
    /// The process that was checked: data is discarded in no other one.
    pub run_id: RunId,
    /// An operator has named the address: the data of this process may be discarded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_discard: bool,
    /// This process has begun to copy the group: what it holds is no other data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub copies: bool,
}

/// An instance that has left a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerMember {
    /// Its last process.
    pub run_id: Option<RunId>,
    /// The replication ids of its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// It was a member, and not only on its way to become one.
    pub was_member: bool,
    pub at: Timestamp,
}

impl Membership {
    /// The instance with this host name and port that joins or has left.
    pub fn named(&self, host: &HostName, port: u16) -> Option<Address> {
        let mut named = self.hosts.iter();
        named.find_map(|(address, its)| (address.port == port && its == host).then_some(*address))
    }

    /// Drops the host names of instances that neither join nor have left.
    pub fn forget_unused_names(&mut self) {
        let (joining, left) = (&self.joining, &self.left);
        self.hosts
            .retain(|address, _| joining.contains_key(address) || left.contains_key(address));
    }

    /// Whether an instance has yet to join or to leave.
    pub fn is_active(&self) -> bool {
        !self.joining.is_empty() || !self.leaving.is_empty()
    }

    /// Whether nothing is on record.
    pub fn is_empty(&self) -> bool {
        !self.is_active() && self.left.is_empty()
    }
}
