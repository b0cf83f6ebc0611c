//! openraft's type configuration, and aliases for its generic types.

use cfgserver_model::{Node, NodeId, Term};
use cfgserver_protocol::WriteReply;
use openraft::impls::leader_id_std;
use openraft::type_config::alias;

#[cfg(feature = "sim")]
type RaftRuntime = super::simulated::SimulatedRuntime;
#[cfg(not(feature = "sim"))]
type RaftRuntime = openraft::impls::TokioRuntime;

openraft::declare_raft_types!(
    /// The types of this cluster's Raft. One leader per term, so a term names a leader.
    pub(crate) TypeConfig:
        D = cfgserver_state::Entry,
        R = WriteReply,
        NodeId = NodeId,
        Node = Node,
        Term = Term,
        LeaderId = leader_id_std::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = RaftRuntime,
);

pub(super) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type LogEntry = alias::EntryOf<TypeConfig>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, SnapshotBytes>;
pub(super) type Metrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type MetricsReceiver = alias::WatchReceiverOf<TypeConfig, Metrics>;
pub(crate) type RaftNode = openraft::Raft<TypeConfig, super::state_machine::StateMachine>;

/// A serialised state.
pub(crate) type SnapshotBytes = bytes::Bytes;
