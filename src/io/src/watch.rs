//! Watch channels: tokio's, or in a simulation a variant that wakes its receivers in the same order in each run.

#[cfg(feature = "sim")]
mod ordered;

#[cfg(feature = "sim")]
pub use ordered::{Receiver, Sender, channel};
#[cfg(not(feature = "sim"))]
pub use tokio::sync::watch::{Receiver, Sender, channel};
