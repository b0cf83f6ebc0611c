//! Test support: fail points, and a simulated network with its hosts.

pub mod fail_points;
#[cfg(feature = "sim")]
pub mod host;
#[cfg(feature = "sim")]
pub(crate) mod network;
#[cfg(feature = "sim")]
pub mod network_faults;
