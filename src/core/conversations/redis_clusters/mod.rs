//! What the nodes say to the nodes of Redis Clusters.
//!
//! ```text
//! questions   every node of cfgserver asks every node of a Redis Cluster, and draws the picture
//! watch       does that for ever; on the leader it also takes the next step
//! orders      the orders of a step, each through a `Fence`
//! requests    what operators ask for, and which Redis Clusters the seeds of a fleet file lead to
//! ```
//!
//! What does not live here: which step is next (`core/redis_clusters`).

mod orders;
mod questions;
mod requests;
mod watch;

pub use requests::check_monitor;
pub(super) use requests::{ask_seeds, fresh_pictures, request};
pub use watch::ClusterWatch;
