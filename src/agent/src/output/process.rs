//! Finds the proxy's process, and remembers it: the search may read the open files of every process on the host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use cfgserver_io::clock::Clock;
use cfgserver_io::lock;
use cfgserver_model::{Address, DurationMs, Instant};

use super::sockets::SocketOwner;

/// How long a search that found nothing holds. A proxy that starts meanwhile has no outdated connections.
const MISSING_MS: DurationMs = 900;
/// How long a search holds that found only the listener's user. That also happens while the process is exiting.
const USER_MS: DurationMs = 5_000;

#[derive(Clone)]
pub(super) struct ProxyProcess {
    last: Arc<Mutex<Option<Search>>>,
    clock: Clock,
}

#[derive(Clone)]
struct Search {
    listen: String,
    at: Instant,
    owner: Option<Arc<SocketOwner>>,
}

impl ProxyProcess {
    pub(super) fn new(clock: Clock) -> Self {
        let last = Arc::default();
        Self { last, clock }
    }

    /// Returns the result of the last search, unless it is outdated.
    fn known(&self, listen: &str) -> Option<Option<Arc<SocketOwner>>> {
        let last = lock(&self.last).clone().filter(|last| last.listen == listen)?;
        let age_ms = self.clock.now().since(last.at);
        let is_current = match last.owner.as_deref() {
            Some(SocketOwner::User(_)) => age_ms < USER_MS,
            Some(processes) => !processes.has_exited(),
            None => age_ms < MISSING_MS,
        };
        is_current.then_some(last.owner)
    }

    /// Returns the owner of `listen`; `None` if no listener is visible. Blocks.
    pub(super) fn find_blocking(&self, listen: &str) -> Option<Arc<SocketOwner>> {
        self.known(listen).unwrap_or_else(|| {
            let owner = SocketOwner::of(listen).map(Arc::new);
            *lock(&self.last) = Some(Search { listen: listen.to_owned(), at: self.clock.now(), owner: owner.clone() });
            owner
        })
    }

    pub(super) async fn find(&self, listen: String) -> Option<Arc<SocketOwner>> {
        if let Some(known) = self.known(&listen) {
            return known;
        }
        let process = self.clone();
        tokio::task::spawn_blocking(move || process.find_blocking(&listen)).await.ok()?
    }

    /// Forgets the process after a restart, which its predecessor may outlive.
    pub(super) fn forget(&self) {
        *lock(&self.last) = None;
    }

    /// Returns the local endpoints of the proxy's connections to each of these addresses.
    pub(super) fn connections(&self, listen: &str, to: &BTreeSet<Address>) -> BTreeMap<Address, BTreeSet<SocketAddr>> {
        let owner = (!to.is_empty()).then(|| self.find_blocking(listen)).flatten();
        owner.map(|owner| owner.connections(to)).unwrap_or_default()
    }
}
