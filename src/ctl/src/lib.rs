//! The subcommands that operators run against a cluster.
//!
//! They reach nodes only over the network. This crate must not depend on the crates of a running node, or open a data directory.

mod admission;
pub mod call;
pub mod changes;
mod current_node;
pub mod fleet_file;
pub mod history;
pub mod import;
pub mod lost;
pub mod manage;
pub mod merge;
pub mod redis_config;
pub mod release;
pub mod snapshot;
pub mod split;
pub mod status;
