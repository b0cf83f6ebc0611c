//! Instances that some nodes reach and others do not. The status goes by the majority; no failover depends on this.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{Address, GroupId, InstanceSetup, NodeId, Sighting};

/// An instance of a group.
pub type InstanceKey = (GroupId, Address);

pub type Disputes = BTreeMap<InstanceKey, Dispute>;

/// How the nodes have voted on an instance.
#[derive(Clone, Debug, Default)]
pub struct Dispute {
    /// The verdict. A tie counts as up.
    pub is_up: bool,
    /// The nodes that have seen otherwise for some seconds.
    pub dissenters: Vec<NodeId>,
    /// The majority's sighting, if this node is outvoted.
    pub sighting: Option<Sighting>,
    /// The setup that a node of the majority has read, if this node cannot.
    pub setup: Option<Arc<InstanceSetup>>,
}
