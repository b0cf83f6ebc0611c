//! Failure detection and failover planning for one group.
//!
//! - [`probing`]: schedules probes of an instance and interprets its replies
//! - [`detection`]: the per-instance failure detector and the leader's vote table
//! - [`planner`]: derives the next log entries and orders from a group's replicated and observed
//!   state
//! - [`successors`]: compares each replica that may take over with the primary
//!
//! Pure code: no clock, socket, disk, task or random number. It returns plans and must not carry them out.
#![warn(clippy::float_arithmetic)] // rounding may differ between machines

pub mod detection;
pub mod planner;
pub mod probing;
pub mod successors;
