//! The Raft leader's fleet-wide logic.
//!
//! - [`leadership`]: runs the failover planner for all groups
//! - [`conversations`]: the exchanges with Redis instances, step by step
//!
//! Pure code: no clock, socket, disk, task or random number. All input and output goes through traits that the node
//! and the simulators implement.
#![warn(clippy::float_arithmetic)] // rounding may differ between machines

pub mod conversations;
pub mod leadership;
