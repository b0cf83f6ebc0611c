//! Which proxies there are, and which version of each pool they run.
//!
//! ```text
//! agents report, old proxies are connected -> KnownProxies of each node -> Registry of the leader -> CFG PROXIES
//!                                             an agent wants to restart -> Registry -> go, or wait
//! ```
//!
//! None of it is in the log: after a change of leadership the nodes send again what they know, and each knows the proxies whose
//! agents are silent. A node remembers them when it restarts: a proxy whose agent is silent runs on, and if the cluster forgot
//! it, a former primary that it still writes to could become the primary of other keys. What does not live here: the agent,
//! and how nodes send and save anything.

mod known;
mod registry;
mod report;
mod ring_id;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use cfgserver_model::{Age, DAY_MS};
pub use known::KnownProxies;
pub use registry::{ClientLists, ProxyRow, Registry, RunningPool};
pub use report::{
    HANGS, NAMED, ProxyNews, ProxyReport, ProxyRequest, ProxyState, REST_MS_MAX, RESTS, SeenProxy, char_word,
    is_localhost,
};
pub use ring_id::{ring_id, ring_id_of_document};

/// An agent reports every minute. One that has been silent for so long needs attention: its proxy runs on with the addresses
/// that it has, and follows no primary that moves.
pub const SILENT_MS: Age = 120_000;
/// An agent that was silent for so long is forgotten.
const FORGOTTEN_MS: Age = DAY_MS;
