//! What a leader does with the plans of all groups, as an engine: news and the time go in, actions come out.
//!
//! ```text
//! votes, sightings, log, timers -> due -> plan -> LeaderAction -> the driver carries them out
//!              results of actions, requests of operators -> due again
//! ```
//!
//! Two drivers: `node::leader` with real sockets and tasks, and the fast simulator. Everything is volatile and belongs to
//! one term: the next leader begins with an empty engine.
//! What does not live here: rules about a group. Every one of them is in [`planner`](cfgserver_failover::planner) and
//! [`state`](cfgserver_state).

mod action;
mod engine;
mod order_connections;
mod others;
mod reads;
mod requests;
mod reset;
mod term_votes;
mod timers;

pub use action::{ConnectionId, Job, LeaderAction, News, Owner};
pub use engine::{LeaderEngine, PlanContext};
pub use others::{NodeConnection, Others, Whose};
pub use reads::ReadWatch;
pub use reset::Reset;
pub use term_votes::TermVotes;
