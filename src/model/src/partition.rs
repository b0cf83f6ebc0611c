//! Decides whether a primary may have been replaced on the other side of a network partition, and so must not acknowledge writes.
//!
//! Nodes and `cfgserver run` both ask [`PartitionWatch`]. `docs/internals/failover-policy.md` has the rules and their reasons.

mod presence;
#[cfg(test)]
mod tests;
mod watch;

pub use presence::{OtherNodes, Presence};
pub use watch::{PartitionView, PartitionWatch, Reading, SuccessorView};

use crate::DurationMs;

/// The duration of each write pause. It outlasts an election or the restart of a node, and ends by itself if nobody renews it.
pub const PAUSE_MS: DurationMs = 10_000;
/// The interval at which a write pause is renewed.
pub const RENEW_MS: DurationMs = 2_000;

/// Nodes are pinged every second. After this long without a reply, the instances are read, so that the decision has fresh facts.
pub const QUIET_MS: DurationMs = 1_500;
/// A node that has not replied for this long is silent.
pub const SILENT_MS: DurationMs = 3_000;
/// What falls silent within this time may have been lost to one partition.
pub const TOGETHER_MS: DurationMs = 10_000;

/// Tells an operator how to end a pause.
pub const RELEASE_ADVICE: &str = "If those hosts are down rather than cut off, let it take writes: cfgserver release";
