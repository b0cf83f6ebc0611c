//! Lengths of time on which several parts of the planner must agree.

use cfgserver_model::{DurationMs, InstanceInfo};

/// The spread of a time that Redis reports in whole seconds.
pub(crate) const ROUNDING_MS: DurationMs = 2 * InstanceInfo::LINK_ROUNDING_MS;
/// A broken link is back within a second or two, and a busy replica catches up as fast. Anything longer counts.
pub(crate) const SHORT_GAP_MS: DurationMs = 5_000;
/// Age beyond which a snapshot is not promoted automatically. By then the clients of a replaced
/// primary have found the new one, and any delayed order has taken effect.
pub(crate) const LONG_AGO_MS: DurationMs = 600_000;
/// Window within which instances that lose power together are judged down, or start again.
pub(crate) const SIMULTANEOUS_MS: DurationMs = 30_000;
/// How long a primary must report `role:slave` before that counts as an outage.
pub(crate) const DEMOTED_MS: DurationMs = 1_000;
/// How long the nodes have to apply a switch. The clients of the former primary are disconnected again when a later node catches up.
pub(crate) const LATE_NODE_MS: DurationMs = 3_000;
/// How long a client may take to connect after a node has given it the old address.
pub(crate) const CLIENT_CONNECT_MS: DurationMs = 250;
