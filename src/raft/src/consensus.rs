//! Consensus: the only place that names openraft.
//!
//! ```text
//! Handle::write -> (leader) log -> committed -> StateMachine -> state::apply -> Feed -> ApplySink
//!               -> (follower) forwarded, one hop, and answered when the entry is applied here too
//! ```
//!
//! The Raft core and everything between nodes runs on a thread of its own (`runtime`).
//! What does not live here: the disk (`storage`), connections (`peers`), what a command does (`cfgserver_state`), subscribers.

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
mod identity;
mod leader_api;
mod levels;
mod log;
mod membership;
mod monitors;
mod network;
mod recent_names;
mod records;
mod refounded;
mod requests;
mod room;
mod runtime;
mod sequences;
mod service;
mod shared;
#[cfg(feature = "sim")]
mod simulated;
mod start;
mod state_machine;
mod tuning;
mod types;
mod write;

pub use feed::{Applied, ApplySink};
pub use handle::Handle;
pub use identity::{Identity, Origin};
pub use leader_api::{Checking, Failure, LeaderApi, Leadership, Working};
pub use refounded::{Survivor, go_on_alone, restore, survivor};
pub use start::{Formation, StartError, StartOptions, start};
pub use tuning::Tuning;
