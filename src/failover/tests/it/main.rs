//! Failover scenarios: the detector and the planner against simulated instances.
#![allow(clippy::unwrap_used, clippy::expect_used)]
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests read files and use threads")]

mod scenarios;
mod structure;
