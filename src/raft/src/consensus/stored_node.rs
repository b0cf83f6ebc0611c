//! What a data directory says about its node's place in a cluster. Where it says anything, it outranks the start options.

use std::collections::BTreeMap;
use std::io;

use cfgserver_model::NodeId;
use openraft::EntryPayload;

use super::identity::{MembershipOrigin, NodeIdentity};
use super::records::{decode, decode_some, encode};
use super::state_machine::AppliedRecord;
use super::types::LogEntry;
use crate::storage::{MetaKey, Store};

/// A node that has a log, or that is waiting to be added to a cluster. It never bootstraps one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredNode {
    pub id: NodeId,
    /// Whether the node was added to an existing cluster, or is waiting for that.
    pub is_added: bool,
    /// The addresses of the last membership in the log. That of a restored node is empty until it has started.
    pub members: BTreeMap<NodeId, String>,
}

impl StoredNode {
    /// Returns `None` if the start options still decide how the node enters a cluster.
    pub fn load(store: &dyn Store) -> io::Result<Option<Self>> {
        let Some(identity) = NodeIdentity::load(store)? else {
            return Ok(None);
        };
        let applied: AppliedRecord = decode_some(store.get(MetaKey::Applied)?)?.unwrap_or_default();
        let is_added = identity.origin == Some(MembershipOrigin::Adopted);
        let has_log = applied.last.is_some() || store.last()?.is_some();
        if !has_log && !is_added {
            return Ok(None);
        }
        let mut members = applied.membership.nodes().map(|(id, node)| (*id, node.address.clone())).collect();
        let unapplied = applied.last.map_or(0, |last| last.index + 1);
        for (_, bytes) in store.read(unapplied, u64::MAX, usize::MAX)? {
            let entry: LogEntry = decode(&bytes)?;
            if let EntryPayload::Membership(changed) = entry.payload {
                members = changed.nodes().map(|(id, node)| (*id, node.address.clone())).collect();
            }
        }
        Ok(Some(Self { id: identity.node_id, is_added, members }))
    }
}

/// Initializes a new data directory for a node that waits to be added under this id. `incarnation` is the id of that directory.
pub fn prepare_to_join(store: &dyn Store, id: NodeId, incarnation: String) -> io::Result<()> {
    let identity =
        NodeIdentity { origin: Some(MembershipOrigin::Adopted), ..NodeIdentity::generate(id, Some(incarnation))? };
    store.replace_state(&[], vec![(MetaKey::Identity, encode(&identity))])
}
