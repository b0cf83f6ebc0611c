//! Rewrites a data directory as a single-node cluster: after a restore, or when the other nodes are
//! lost.
//!
//! ```text
//! state of a backup                   \
//!                                       -> snapshot, membership of one node, empty log behind it -> an ordinary start
//! state on the disk + its whole log   /
//! ```
//!
//! The new log starts with an entry that no former node has, so a node with old data is detected
//! and rejected.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use cfgserver_model::{Node, NodeId, NodeRole, RequestedBy, Timestamp};
use cfgserver_state::backup::Backup;
use cfgserver_state::{State, apply};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, Membership};

use super::identity::{MembershipOrigin, NodeIdentity};
use super::records::{decode, decode_some, encode};
use super::state_machine::{AppliedRecord, SnapshotRecord, StoredStateMachine};
use super::types::{LogEntry, LogId, StoredMembership, Vote};
use crate::storage::{MetaKey, Store};

/// Summary of the data with which a surviving node continues as a single-node cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    pub node: NodeId,
    /// Addresses of the other nodes, which can never rejoin with their data.
    pub lost: BTreeMap<NodeId, String>,
    /// The quorum of each group.
    pub quorums: Vec<u32>,
    /// Number of log entries that the node did not know to be committed.
    pub unconfirmed: u64,
}

/// Returns the data with which this node would continue alone, without changing anything.
pub fn inspect_survivor(store: &dyn Store) -> io::Result<Survivor> {
    let (identity, left) = read(store)?;
    Ok(left.survivor(&identity))
}

/// Makes this node the only member of its cluster, applying its whole log, including uncommitted
/// entries.
pub fn force_single_node(store: &dyn Store, now: Timestamp) -> io::Result<Survivor> {
    let (identity, left) = read(store)?;
    let survivor = left.survivor(&identity);
    let state = left.state.rebootstrapped(identity.node_id, now);
    write(store, &identity, &state, Some(left.last), left.node)?;
    Ok(survivor)
}

/// Initializes a new data directory from a backup, as a single-node cluster. `incarnation` is the
/// id of that directory.
pub fn restore(
    store: &dyn Store,
    backup: Backup,
    (node_id, incarnation): (NodeId, String),
    (now, by): (Timestamp, RequestedBy),
) -> io::Result<()> {
    let identity = NodeIdentity {
        cluster: Some(backup.cluster),
        origin: Some(MembershipOrigin::Alone),
        ..NodeIdentity::generate(node_id, Some(incarnation))?
    };
    let state = backup.state.restored(node_id, backup.taken, now, by);
    // The node's address stays empty until the node starts.
    write(store, &identity, &state, None, Node::default())
}

/// The contents of a data directory, with its whole log applied.
struct SurvivorData {
    state: State,
    last: LogId,
    /// This node's entry in the old membership.
    node: Node,
    others: BTreeMap<NodeId, String>,
    unconfirmed: u64,
}

impl SurvivorData {
    fn survivor(&self, identity: &NodeIdentity) -> Survivor {
        Survivor {
            node: identity.node_id,
            lost: self.others.clone(),
            quorums: self.state.groups().map(|group| group.config.quorum).collect(),
            unconfirmed: self.unconfirmed,
        }
    }
}

fn read(store: &dyn Store) -> io::Result<(NodeIdentity, SurvivorData)> {
    let none = || io::Error::other("it does not belong to a cluster yet");
    let identity = NodeIdentity::load(store)?.filter(|identity| identity.cluster.is_some());
    let identity = identity.ok_or_else(none)?;
    let StoredStateMachine { mut state, applied } = StoredStateMachine::from(store)?;
    let mut membership = applied.membership;
    let mut last = applied.last;
    let committed: Option<LogId> = decode_some(store.get(MetaKey::Committed)?)?;
    let mut unconfirmed = 0;
    let from = last.map_or(0, |last| last.index + 1);
    for (_, bytes) in store.read(from, u64::MAX, usize::MAX)? {
        let entry: LogEntry = decode(&bytes)?;
        last = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(changed) => membership = StoredMembership::new(last, changed),
            EntryPayload::Normal(command) => {
                // Apply uncommitted entries too: a client may have been told that they succeeded.
                apply(&mut state, &command);
                unconfirmed += u64::from(last > committed);
            }
        }
    }
    let nodes: BTreeMap<NodeId, Node> = membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
    let node = nodes.get(&identity.node_id).cloned().unwrap_or_default();
    let others = nodes.into_iter().filter(|(id, _)| *id != identity.node_id);
    let left = SurvivorData {
        state,
        last: last.ok_or_else(none)?,
        node,
        others: others.map(|(id, node)| (id, node.address)).collect(),
        unconfirmed,
    };
    Ok((identity, left))
}

/// Rewrites the store with this node as the only voter, and a snapshot of `state` at the index
/// after `last`.
fn write(store: &dyn Store, identity: &NodeIdentity, state: &State, last: Option<LogId>, node: Node) -> io::Result<()> {
    let saved: Option<Vote> = decode_some(store.get(MetaKey::Vote)?)?;
    let terms = [saved.map(|vote| vote.leader_id.term), last.map(|last| last.leader_id.term)];
    let term = terms.into_iter().flatten().max().unwrap_or(0) + 1;
    // Leave the vote uncommitted: the node elects itself in the next term when it starts.
    let vote = Vote::new(term, identity.node_id);
    let first = LogId::new(vote.leader_id.to_committed(), last.map_or(1, |last| last.index + 1));
    let node = Node {
        incarnation: identity.incarnation.clone(),
        my_id: identity.my_id.clone(),
        role: NodeRole::Voter,
        ..node
    };
    let nodes = BTreeMap::from([(identity.node_id, node)]);
    let voters = vec![BTreeSet::from([identity.node_id])];
    let membership = Membership::new(voters, nodes).map_err(io::Error::other)?;
    let applied = AppliedRecord { last: Some(first), membership: StoredMembership::new(Some(first), membership) };
    let snapshot = SnapshotRecord::of(state, &applied);
    let meta = vec![
        (MetaKey::Identity, encode(identity)),
        (MetaKey::Vote, encode(&vote)),
        (MetaKey::Committed, encode(&first)),
        (MetaKey::Applied, encode(&applied)),
        (MetaKey::Snapshot, encode(&snapshot)),
    ];
    // The state already contains the purged entries. Closing the store makes the purge durable.
    store.replace_state(&state.all_records(), meta)?;
    store.purge(first.index, encode(&first))
}
