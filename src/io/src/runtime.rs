//! Runtimes with a thread of their own, for services that must not delay each other: clients, the Raft core with its
//! peers, and the probe. In a simulation all of them use the runtime of their machine.

#[cfg(feature = "sim")]
mod simulated;
#[cfg(not(feature = "sim"))]
mod thread;

#[cfg(feature = "sim")]
pub use simulated::{Runtime, run_all};
#[cfg(not(feature = "sim"))]
pub use thread::{Runtime, run_all};
