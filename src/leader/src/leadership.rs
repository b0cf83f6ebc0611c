//! The leader engine: a state machine that schedules the planner for all groups. Events and time go
//! in, actions come out.
//!
//! ```text
//! votes, sightings, log, timers -> due -> plan -> LeaderAction -> the driver carries them out
//!              results of actions, requests of operators -> due again
//! ```
//!
//! It has two drivers: `node::leader`, with real sockets and tasks, and the fast simulator. All its
//! state is volatile and belongs to one term, so each new leader starts with an empty engine.
//!
//! The rules about a group are all in [`planner`](cfgserver_failover::planner) and
//! [`state`](cfgserver_state).

mod action;
mod engine;
mod order_connections;
mod others;
mod reads;
mod reasons;
mod requests;
mod reset;
mod term_votes;
mod timers;

pub use action::{ConnectionEvent, ConnectionId, ConnectionJob, ConnectionOwner, LeaderAction};
pub use engine::{LeaderEngine, PlanContext};
pub use others::{ConnectionOrigin, NodeConnection, OtherClusterNodes};
pub use reads::ReadReplicaTracker;
pub use reset::ResetRequest;
pub use term_votes::TermVotes;
