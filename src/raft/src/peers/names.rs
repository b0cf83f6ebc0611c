//! Resolves the host names of peers, and remembers the answers, so that a DNS outage stops no election.
//!
//! A lookup runs in a task of its own, and all links to a peer share it. A resolver that does not reply blocks a thread
//! for 10 s or more, so only a few lookups of one name may be pending.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use cfgserver_io::{lock, net};
use cfgserver_model::{DurationMs, Instant};
use futures_util::future::{BoxFuture, FutureExt, Shared};
use tracing::{info, warn};

use super::LinkParts;

/// Longer than the system resolver takes to give up, so that a lookup counts as pending while it blocks a thread.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of pending lookups of one name. Further callers share the newest.
const PENDING_MAX: usize = 3;
/// Age at which a pending lookup is repeated. The resolver repeats a lost query only after 5 s.
const REPEAT_AFTER_MS: DurationMs = 2_000;
/// Maximum number of names. When it is reached, the name that was looked up longest ago is forgotten.
const NAMES_MAX: usize = 256;

type Resolver = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> + Send + Sync;

/// A lookup of a name, pending or finished.
#[derive(Clone)]
pub(super) struct Lookup {
    pub(super) started: Instant,
    /// At least one address, or the resolver's error.
    pub(super) answer: Shared<BoxFuture<'static, Result<Vec<IpAddr>, String>>>,
}

#[derive(Default)]
struct KnownName {
    /// The last answer that had addresses.
    addresses: Vec<IpAddr>,
    /// Whether the last lookup failed, so that an outage is logged only once.
    is_failing: bool,
    /// The pending lookups and the newest one, oldest first.
    lookups: Vec<Lookup>,
}

/// The host names of peers, with their last addresses. Clones share them.
#[derive(Clone)]
pub struct PeerNames {
    resolver: Arc<Resolver>,
    known: Arc<Mutex<BTreeMap<String, KnownName>>>,
}

impl fmt::Debug for PeerNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerNames(..)")
    }
}

impl Default for PeerNames {
    /// Uses the system resolver.
    fn default() -> Self {
        Self::new(Arc::new(|host| net::resolve(host, LOOKUP_TIMEOUT).boxed()))
    }
}

impl PeerNames {
    pub(super) fn new(resolver: Arc<Resolver>) -> Self {
        let known = Arc::default();
        Self { resolver, known }
    }

    /// Returns the addresses that `host` last resolved to; empty if it never has.
    pub(super) fn last_addresses(&self, host: &str) -> Vec<IpAddr> {
        let known = lock(&self.known);
        known.get(host).map(|name| name.addresses.clone()).unwrap_or_default()
    }

    /// Starts a lookup of `host`, or returns one that is pending. Its answer is remembered even if no caller waits for it.
    pub(super) fn look_up(&self, host: &str, parts: &LinkParts) -> Lookup {
        let now = parts.clock.now();
        let mut known = lock(&self.known);
        if known.len() >= NAMES_MAX && !known.contains_key(host) {
            forget_oldest(&mut known);
        }
        let lookups = &mut known.entry(host.to_owned()).or_default().lookups;
        lookups.retain(|lookup| lookup.answer.peek().is_none());
        if let Some(newest) = lookups.last()
            && (lookups.len() >= PENDING_MAX || now.since(newest.started) < REPEAT_AFTER_MS)
        {
            return newest.clone();
        }
        let answer = self.clone().resolve(host.to_owned()).boxed().shared();
        let lookup = Lookup { started: now, answer };
        lookups.push(lookup.clone());
        drop(known);
        let running = parts.tasks.until_stopped(lookup.answer.clone().map(drop));
        parts.tasks.spawn_on("peer-name", &parts.runtime, running);
        lookup
    }

    async fn resolve(self, host: String) -> Result<Vec<IpAddr>, String> {
        let answer = match (self.resolver)(host.clone()).await {
            Ok(addresses) if addresses.is_empty() => Err("the name has no address".to_owned()),
            answer => answer.map_err(|error| error.to_string()),
        };
        if let Some(name) = lock(&self.known).get_mut(&host) {
            name.record(&host, &answer);
        }
        answer
    }
}

impl KnownName {
    fn record(&mut self, host: &str, answer: &Result<Vec<IpAddr>, String>) {
        let was_failing = std::mem::replace(&mut self.is_failing, answer.is_err());
        match answer {
            Ok(addresses) => {
                if was_failing {
                    info!(target: "cfgserver::peer", host, ?addresses, "a peer's name resolves again");
                }
                self.addresses.clone_from(addresses);
            }
            Err(error) if !was_failing => {
                warn!(target: "cfgserver::peer", host, error, last = ?self.addresses, "a peer's name does not resolve");
            }
            Err(_) => {}
        }
    }
}

fn forget_oldest(known: &mut BTreeMap<String, KnownName>) {
    let looked_up = |name: &KnownName| name.lookups.last().map(|lookup| lookup.started);
    let oldest = known.iter().min_by_key(|(_, name)| looked_up(name));
    if let Some(host) = oldest.map(|(host, _)| host.clone()) {
        known.remove(&host);
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests;
