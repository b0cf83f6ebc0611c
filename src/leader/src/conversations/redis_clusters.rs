//! What the nodes say to the nodes of Redis Clusters.
//!
//! ```text
//! questions   every node of cfgserver asks every node of a Redis Cluster, and draws the picture
//! watch       does that for ever; on the leader it also takes the next step
//! orders      the orders of a step, each through a `Fence`
//! requests    what operators ask for
//! seeds       which Redis Clusters the seeds of a fleet file lead to
//! slot_run    jobs on slots, with slot_views (what all primaries say of them), slot_keys (MIGRATE) and sizes, over calls
//! survey      the largest and hottest slots, for the status
//! ```
//!
//! What does not live here: which step is next (`cfgserver_redis_cluster`).

mod calls;
mod orders;
mod questions;
mod requests;
mod seeds;
mod sizes;
mod slot_keys;
mod slot_run;
mod slot_views;
mod survey;
mod watch;

pub use requests::check_monitor;
pub(super) use requests::{fresh_pictures, request};
pub(super) use seeds::ask_seeds;
pub use watch::ClusterWatch;
