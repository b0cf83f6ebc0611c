//! Applies the routing table to the proxy's config file, the proxy process, and the hook.
//!
//! ```text
//! Table --plan--> text --pending file--> check --rename--> restart command | supervised child
//!       --------> hook (repeated until it succeeds with the newest table)
//! ```
//!
//! The table is built in `follow`, and `deliver` decides when it is applied.

mod check;
mod clients;
mod command;
mod follow_method;
mod former;
mod found;
mod hook;
mod hosts;
mod liveness;
mod members;
mod names;
mod nodes;
mod owner_processes;
mod plan;
mod pools;
mod process;
mod proxy;
mod release;
mod requests;
mod routing;
mod service;
mod sockets;
mod status;
mod supervisor;
mod systemd;
mod tcp_table;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use cfgserver_client::pending_file;
use cfgserver_io::clock::Clock;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::watch;
pub use check::{MappingReport, check_mapping, missing_programs};
use clients::BdrpAllowlist;
use pools::TrackedPools;
pub use release::release;
pub use status::{AddressChange, ApplyOutcome, ChildStatus, HookStatus, OutputStatus, PoolStatus, UntrackedServer};
use tokio::sync::Notify;

use crate::follow::ProxyReport;
use crate::proxy_file::Template;
use crate::state::cannot;
use crate::{Config, NeededGroups, ProxyConfig, RoutingTable, TrackedTopology};

/// Timeout for all tasks to stop. Longer than the supervisor needs to kill a proxy that ignores
/// SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(12);

/// Everything that the routing table is applied to: the proxy's config file, the proxy process, and
/// the hook.
pub struct ProxyOutput {
    proxy: Option<proxy::ManagedProxy>,
    clients: Option<BdrpAllowlist>,
    /// Whether the client allowlist still needs a retry: it had an error, but the last change was
    /// applied anyway.
    clients_wait: bool,
    hook: Option<hook::HookRunner>,
    /// Notified when the status changes in the background.
    status_changed: Arc<Notify>,
    tasks: Tasks,
}

impl ProxyOutput {
    /// Reads the template. Writes no file and starts no process.
    pub async fn open(config: &Config, clock: Clock, tasks: Tasks) -> anyhow::Result<Self> {
        let commands = command::CommandRunner { folder: config.folder().to_owned(), tasks: tasks.child() };
        let status_changed = Arc::new(Notify::new());
        std::fs::create_dir_all(&config.state_dir).map_err(cannot("create the state-dir", &config.state_dir))?;
        let open = |proxy| proxy::ManagedProxy::open(config, proxy, clock, &commands, &status_changed);
        let proxy = config.proxy.as_ref().map(open).transpose()?;
        let start = |hook| hook::HookRunner::start(config, hook, clock, &commands, &status_changed);
        let hook = config.hook.as_ref().map(start);
        Ok(Self {
            proxy,
            clients: config.proxy.as_ref().map(BdrpAllowlist::new),
            clients_wait: false,
            hook,
            status_changed,
            tasks: commands.tasks,
        })
    }

    /// From now on, host names follow the primaries of these tables without waiting for [`ProxyOutput::apply`].
    pub fn follow_primaries(&self, tables: watch::Receiver<Arc<RoutingTable>>) {
        if let Some(proxy) = &self.proxy {
            proxy.follow_primaries(tables);
        }
    }

    /// Returns the groups and pools that the proxy's config and the hook need. The result changes
    /// with the template.
    pub fn needed(&self) -> NeededGroups {
        let mut needed = self.proxy.as_ref().map(proxy::ManagedProxy::needed).unwrap_or_default();
        let of_hook = self.hook.iter().flat_map(|hook| &hook.groups);
        needed.groups.extend(of_hook.flatten().cloned());
        needed
    }

    /// Sets whether the cluster permits a restart for a planned change. Initially it does not. A proxy that is down needs no
    /// permit, and the change may be what repairs it.
    pub fn permit_restart(&mut self, permitted: bool) {
        if let Some(proxy) = &mut self.proxy {
            proxy.permitted = permitted || proxy.is_down();
        }
    }

    /// Returns the minimum delay before the next restart. `[pace]` may impose a longer one.
    pub fn min_restart_interval(&self) -> Duration {
        let proxy = self.proxy.as_ref();
        proxy.map_or(Duration::ZERO, |proxy| proxy.service.start_limit.min_interval)
    }

    /// Returns the pool topologies that the proxy's config was generated from. Nodes are queried
    /// only for newer ones.
    pub fn topologies(&self) -> impl Iterator<Item = &TrackedTopology> {
        self.proxy.iter().flat_map(|proxy| proxy.pools.topologies())
    }

    /// Returns the proxy's state for reporting to the cluster; `None` without a proxy.
    pub fn report(&self) -> Option<ProxyReport> {
        self.proxy.as_ref()?.report()
    }

    /// Compares the proxy's pools with those in `table` before startup. Returns whether a pool
    /// needs further lookups, which [`ProxyOutput::needed`] then includes.
    pub async fn needs_more_lookups(&mut self, table: &RoutingTable) -> bool {
        let Some(proxy) = &mut self.proxy else { return false };
        proxy.resolve_hosts().await;
        proxy.update_tracked_pools(table);
        proxy.pools.needs_more_lookups
    }

    /// Applies the first routing table. A supervised proxy is always started, with its previous
    /// config if a new one cannot be written.
    pub async fn start(&mut self, table: &RoutingTable) -> ApplyOutcome {
        self.pass_on(table).await;
        let outcome = match &mut self.proxy {
            Some(proxy) => proxy.start(table).await,
            None => ApplyOutcome::Unchanged,
        };
        self.with_clients(outcome)
    }

    /// Immediately points the servers' host names at their new primaries. Returns whether nothing
    /// else requires a proxy restart.
    pub fn update_host_names(&mut self, table: &RoutingTable) -> bool {
        self.proxy.as_mut().is_some_and(|proxy| proxy.update_host_names(table))
    }

    /// Gives a proxy that follows switches by itself a moment to do so. Returns whether it has waited.
    pub async fn await_own_switches(&self, table: &RoutingTable) -> bool {
        match &self.proxy {
            Some(proxy) => proxy.await_own_switches(table).await,
            None => false,
        }
    }

    /// Updates the proxy's config and restarts the proxy if the routing table requires it. After a
    /// refusal, the next call retries.
    pub async fn apply(&mut self, table: &RoutingTable) -> ApplyOutcome {
        self.pass_on(table).await;
        let outcome = match &mut self.proxy {
            Some(proxy) => proxy.apply(table).await,
            None => ApplyOutcome::Unchanged,
        };
        self.with_clients(outcome)
    }

    /// Folds a client allowlist error into the outcome so that the write is retried. Such an error
    /// never blocks new addresses from reaching the proxy.
    fn with_clients(&mut self, outcome: ApplyOutcome) -> ApplyOutcome {
        let fault = self.clients.as_ref().and_then(BdrpAllowlist::fault);
        self.clients_wait = fault.is_some() && matches!(outcome, ApplyOutcome::Applied { .. });
        match (outcome, fault) {
            (ApplyOutcome::Unchanged, Some(fault)) => ApplyOutcome::Refused { reason: fault.clone() },
            (outcome, _) => outcome,
        }
    }

    /// Reloads the template if the operator has changed it, waiting until the edit is complete.
    /// Returns whether the routing table must be applied again, because of the edit or for another
    /// reason.
    pub async fn template_changed(&mut self) -> bool {
        let clients_wait = std::mem::take(&mut self.clients_wait);
        match &mut self.proxy {
            Some(proxy) => proxy.template_changed().await || clients_wait,
            None => false,
        }
    }

    /// Whether [`ProxyOutput::template_changed`] has something to report that must not wait for the next check.
    pub fn needs_check(&self) -> bool {
        self.proxy.as_ref().is_some_and(proxy::ManagedProxy::must_leave_former_primary)
    }

    /// Waits until the status changes in the background, for example because the proxy exited.
    pub async fn status_changed(&self) {
        self.status_changed.notified().await;
    }

    pub fn status(&self) -> OutputStatus {
        let mut status = self.proxy.as_ref().map(proxy::ManagedProxy::status).unwrap_or_default();
        let clients = self.clients.as_ref().and_then(BdrpAllowlist::fault);
        status.fault = status.fault.or_else(|| clients.cloned());
        status.hook = self.hook.as_ref().map(hook::HookRunner::status);
        status
    }

    /// Stops the supervised proxy, if any, and the hook.
    pub async fn stop(self) {
        if let Some(proxy) = self.proxy {
            proxy.stop().await;
        }
        self.tasks.shut_down(STOP_TIMEOUT).await;
    }

    /// Updates the tracked pools, the client allowlist and the hook from `table`. Called before the
    /// proxy is restarted, so that a slow restart does not delay the hook.
    async fn pass_on(&mut self, table: &RoutingTable) {
        if let Some(proxy) = &mut self.proxy {
            proxy.resolve_hosts().await;
            proxy.update_tracked_pools(table);
            // Write the allowlist before the proxy starts: without one, BDRP refuses every client.
            if let Some(clients) = &mut self.clients {
                clients.update(proxy.pools_of_process(table));
            }
        }
        let Some(hook) = &self.hook else { return };
        let servers = self.proxy.as_ref().map(proxy::ManagedProxy::servers_of_groups);
        hook.update(table, servers.unwrap_or_default());
    }
}

fn read_template(proxy: &ProxyConfig, path: &Path) -> anyhow::Result<Template> {
    let bytes = pending_file::read(path).map_err(cannot("read the template", path))?;
    Template::read(&bytes, proxy.kind).map_err(|error| anyhow!("{} {error}", path.display()))
}

/// Returns the template with the servers of each tracking pool replaced by the cluster's.
fn reshaped(source: &Template, pools: &TrackedPools, path: &Path) -> anyhow::Result<Template> {
    let shaped = source.with_rings(&pools.shapes());
    shaped.map_err(|error| anyhow!("{} {error}", path.display()))
}
