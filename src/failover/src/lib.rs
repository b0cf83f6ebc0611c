//! Failure detection and failover planning for one group.
//!
//! - [`probing`]: when to probe an instance, and what its replies mean to this node
//! - [`detection`]: the failure detector of one instance, the parser of INFO, and the leader's vote table
//! - [`planner`]: the next log entries and orders, given a group's state and what is seen of it
//!
//! Pure code: no clock, socket, disk, task or random number. It returns plans and must not carry them out.
#![warn(clippy::float_arithmetic)] // rounding may differ between machines

pub mod detection;
pub mod planner;
pub mod probing;
