//! Resolves the host names in the proxy's config to IP addresses.
//!
//! The cluster identifies instances by IP address, so a server with a host name is recognised as a
//! group member only once the name is resolved. Resolution runs in its own task, so that a slow DNS
//! server cannot delay a failover.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cfgserver_io::net;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::watch;
use cfgserver_model::Address;
use futures_util::future::join_all;

use crate::proxy_file::{ProxyServer, Template};
use crate::run::publish;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which names are resolved again. Names that failed to resolve are retried sooner.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long the first use of a config waits for its host names to resolve.
const FIRST_RESOLVE_TIMEOUT: Duration = Duration::from_millis(500);

/// The IP addresses of each host name; empty if resolution failed. A name without an entry has not
/// been looked up yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ResolvedHosts(BTreeMap<String, BTreeSet<IpAddr>>);

/// The result of resolving the address of a server in the proxy's config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ServerEndpoint {
    Resolved(Vec<Address>),
    /// The server's host name, which cannot be resolved.
    Unresolved(String),
    /// The lookup of the server's host name has not finished.
    Pending,
    /// The server has no host: it is a Unix socket, or a group whose address the proxy queries
    /// itself.
    NoHost,
}

impl ResolvedHosts {
    pub(super) async fn look_up(names: BTreeSet<String>) -> Self {
        let look_up = |name: String| async move {
            let found = net::resolve(name.clone(), RESOLVE_TIMEOUT).await.unwrap_or_default();
            (name, found.into_iter().map(|ip| ip.to_canonical()).collect())
        };
        Self(join_all(names.into_iter().map(look_up)).await.into_iter().collect())
    }

    pub(super) fn endpoint(&self, server: &ProxyServer) -> ServerEndpoint {
        if let Some(address) = server.primary() {
            return ServerEndpoint::Resolved(vec![address]);
        }
        let Some((name, port)) = host_name(server) else {
            return ServerEndpoint::NoHost;
        };
        match self.0.get(name) {
            None => ServerEndpoint::Pending,
            Some(ips) if ips.is_empty() => ServerEndpoint::Unresolved(name.to_owned()),
            Some(ips) => ServerEndpoint::Resolved(ips.iter().map(|ip| Address { ip: *ip, port }).collect()),
        }
    }
}

/// Returns the host name and port of a server that is not given by IP address.
fn host_name(server: &ProxyServer) -> Option<(&str, u16)> {
    let (host, port) = server.address.rsplit_once(':')?;
    let is_name = server.primary().is_none() && !host.starts_with('/');
    is_name.then(|| Some((host, port.parse().ok()?)))?
}

pub(super) fn host_names<'t>(files: impl IntoIterator<Item = &'t Template>) -> BTreeSet<String> {
    let servers = files.into_iter().flat_map(Template::servers);
    servers.filter_map(|server| Some(host_name(server)?.0.to_owned())).collect()
}

/// Handle to the task that keeps the addresses of host names up to date.
pub(super) struct BackgroundResolver {
    wanted: watch::Sender<BTreeSet<String>>,
    found: watch::Receiver<ResolvedHosts>,
}

impl BackgroundResolver {
    pub(super) fn start(tasks: &Tasks) -> Self {
        let (wanted, names) = watch::channel(BTreeSet::new());
        let (known, found) = watch::channel(ResolvedHosts::default());
        tasks.spawn_until_stopped("host names", resolve(names, known));
        Self { wanted, found }
    }

    /// Sets the names to resolve, and waits briefly for any new ones. Returns the addresses known
    /// so far.
    pub(super) async fn set_names(&mut self, names: BTreeSet<String>) -> ResolvedHosts {
        let is_new = self.wanted.send_if_modified(|wanted| {
            let is_new = !names.is_subset(wanted);
            *wanted = names.clone();
            is_new
        });
        if is_new {
            let all = self.found.wait_for(|found| names.iter().all(|name| found.0.contains_key(name)));
            let _ = tokio::time::timeout(FIRST_RESOLVE_TIMEOUT, all).await;
        }
        self.found.borrow_and_update().clone()
    }

    /// Whether addresses have changed since the last call of [`BackgroundResolver::set_names`].
    pub(super) fn have_changed(&self) -> bool {
        self.found.has_changed().unwrap_or(false)
    }
}

async fn resolve(mut names: watch::Receiver<BTreeSet<String>>, known: watch::Sender<ResolvedHosts>) {
    loop {
        let wanted = names.borrow_and_update().clone();
        let mut found = ResolvedHosts::look_up(wanted.clone()).await;
        // Keep the last known addresses of a name that does not resolve, for example during a DNS outage.
        for (name, ips) in found.0.iter_mut().filter(|(_, ips)| ips.is_empty()) {
            ips.extend(known.borrow().0.get(name).into_iter().flatten());
        }
        let has_failed = found.0.values().any(BTreeSet::is_empty);
        let pause = if has_failed { RETRY_INTERVAL } else { REFRESH_INTERVAL };
        publish(&known, &found);
        tokio::select! {
            changed = names.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause), if !wanted.is_empty() => {}
        }
    }
}
