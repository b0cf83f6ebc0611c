//! Raft consensus: the only module that uses openraft.
//!
//! ```text
//! write on the leader: log -> commit -> StateMachine -> state::apply -> ApplyFeed -> ApplySink
//! write on a follower: forwarded in one hop, answered once the entry is applied locally too
//! ```
//!
//! The Raft core and all peer traffic run on a dedicated thread (`runtime`). Disk I/O is in
//! `storage`, connections are in `peers`, and command semantics are in `cfgserver_state`.

mod acknowledged;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod conformance;
mod elections;
mod feed;
mod formation;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzed;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod golden;
mod handle;
mod handover;
mod identity;
mod leader_api;
mod levels;
mod log;
mod membership;
mod monitors;
mod network;
mod opinions;
mod preflight;
mod recent_names;
mod records;
mod refounded;
mod requests;
mod room;
mod sequences;
mod service;
mod shared;
#[cfg(feature = "sim")]
mod simulated;
mod start;
mod state_machine;
mod stored_node;
mod tuning;
mod types;
mod wire;
mod write;

pub use feed::{AppliedEntry, ApplySink};
pub use handle::RaftHandle;
pub use identity::{MembershipOrigin, NodeIdentity};
pub use leader_api::{LeaderApi, Leadership, NodeFailure, PreflightFuture, WriteFuture};
pub use refounded::{Survivor, force_single_node, inspect_survivor, restore};
pub use start::{RaftBootstrap, StartError, StartOptions, start};
pub use stored_node::{StoredNode, prepare_to_join};
pub use tuning::Tuning;
