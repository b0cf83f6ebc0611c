//! Tracks the known proxies, and the version of each pool that they run.
//!
//! ```text
//! agents report, Sentinel-aware proxies connect -> KnownProxies of each node -> the leader's registry -> CFG PROXIES
//!                                                  an agent wants to restart -> the leader's registry -> go, or wait
//! ```
//!
//! None of this is in the Raft log. After a leader change the nodes resend what they know, and
//! every node knows the proxies whose agents are unreachable. Nodes also remember these across
//! restarts: such a proxy keeps running, and if the cluster forgot it, a former primary that it
//! still writes to could become the primary of other keys. The agent, messaging and storage are in
//! other crates.

mod forks;
mod known;
mod registry;
mod report;
mod ring_id;
mod routing;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use cfgserver_model::{DAY_MS, DurationMs};
pub use forks::{Fork, NETEASE_CANNOT_SPLIT, NodeAbsence, ServerShape, Subscriber, Subscribers};
pub use known::KnownProxies;
pub use registry::{
    AllowlistSupport, ProxyRegistry, ProxyRow, ProxySilence, RESUBSCRIBE_MS, RunningPool, UNSUBSCRIBED_STATE,
    UnroutedRow,
};
pub use report::{
    COOLDOWN_MS_MAX, COOLDOWN_PREFIX, HANGS_FLAG, NAMED_FLAG, ObservedProxy, ProxyReport, ProxyRequest, ProxyState,
    ProxyUpdate, REFUSED_STATE, char_sign_flag, is_localhost,
};
pub use ring_id::{ring_id, ring_id_of_document};
pub use routing::{ProxyRouting, ROUTING_PREFIX, UnroutedReason, UnroutedServer};

/// An agent counts as unreachable after this long without a report (they report every minute). Its
/// proxy keeps running with its current addresses, and misses any switch.
pub const AGENT_TIMEOUT_MS: DurationMs = 120_000;
/// An agent that has not reported for this long is forgotten.
const FORGET_AFTER_MS: DurationMs = DAY_MS;
