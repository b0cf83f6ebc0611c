//! The client-facing API: computes the reply to each request from a view of the node.
//!
//! - [`commands`]: RESP commands
//! - [`http`], [`metrics`]: HTTP routes, the web page, and Prometheus metrics
//! - [`status`]: the health of the fleet
//! - [`view`]: the node as one request sees it
//!
//! Pure code: no clock, socket, disk, task or random number. It must not change state: a write is returned as a
//! request to the leader.
#![warn(clippy::float_arithmetic)] // rounding may differ between machines

pub mod commands;
pub mod http;
pub mod metrics;
pub mod status;
pub mod view;
