//! Runtimes on dedicated threads, for services that must not delay each other: client handling, the
//! Raft core with its peers, and the probe. In a simulation they all share the runtime of their
//! simulated machine.

#[cfg(feature = "sim")]
mod simulated;
#[cfg(not(feature = "sim"))]
mod thread;

#[cfg(feature = "sim")]
pub use simulated::{Runtime, run_all};
#[cfg(not(feature = "sim"))]
pub use thread::{Runtime, run_all};
