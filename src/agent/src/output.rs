//! Applies the table to the proxy's file, the proxy's process, and the hook.
//!
//! ```text
//! Table --plan--> text --pending file--> check --rename--> restart command | supervised child
//!       --------> hook (repeated until it succeeds with the newest table)
//! ```
//!
//! What does not live here: where the table comes from (`follow`), and when it is applied (`deliver`).

mod check;
mod clients;
mod command;
mod former;
mod found;
mod hook;
mod hosts;
mod liveness;
mod members;
mod names;
mod plan;
mod pools;
mod proxy;
mod requests;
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
pub use check::{Followed, followed_groups, missing_programs};
use clients::ClientList;
use pools::FollowedPools;
pub use status::{ChildStatus, HookStatus, Move, Outcome, OutputStatus, PoolStatus, Unfollowed};
use tokio::sync::Notify;

use crate::follow::ProxyReport;
use crate::proxy_file::Template;
use crate::state::cannot;
use crate::{Config, NeededGroups, PoolDocument, Proxy, Table};

/// Time limit for all tasks to stop. Longer than the supervisor takes to end a proxy that ignores SIGTERM.
const STOP_LIMIT: Duration = Duration::from_secs(12);

/// The proxy's file, the proxy's process, and the hook.
pub struct ProxyOutput {
    proxy: Option<proxy::ProxyFile>,
    clients: Option<ClientList>,
    /// The clients have a fault, and the last change was applied all the same.
    clients_wait: bool,
    hook: Option<hook::HookRunner>,
    /// Notified when the status changes between two calls.
    status_changed: Arc<Notify>,
    tasks: Tasks,
}

impl ProxyOutput {
    /// Reads the template. Writes no file and starts no process.
    pub async fn open(config: &Config, clock: Clock, tasks: Tasks) -> anyhow::Result<Self> {
        let commands = command::Commands {
            folder: config.folder().to_owned(),
            tasks: tasks.child(),
        };
        let status_changed = Arc::new(Notify::new());
        std::fs::create_dir_all(&config.state_dir).map_err(cannot("create the state-dir", &config.state_dir))?;
        let open = |proxy| proxy::ProxyFile::open(config, proxy, clock, &commands, &status_changed);
        let proxy = config.proxy.as_ref().map(open).transpose()?;
        let start = |hook| hook::HookRunner::start(config, hook, clock, &commands, &status_changed);
        let hook = config.hook.as_ref().map(start);
        Ok(Self {
            proxy,
            clients: config.proxy.as_ref().map(ClientList::new),
            clients_wait: false,
            hook,
            status_changed,
            tasks: commands.tasks,
        })
    }

    /// The groups that the proxy's file and the hook need. Changes with the template.
    pub fn needed(&self) -> NeededGroups {
        let mut needed = self.proxy.as_ref().map(proxy::ProxyFile::needed).unwrap_or_default();
        let of_hook = self.hook.iter().flat_map(|hook| &hook.groups);
        needed.groups.extend(of_hook.flatten().cloned());
        needed
    }

    /// Sets whether the cluster permits a restart for a planned change. It does not at first.
    pub fn permit_restart(&mut self, permitted: bool) {
        if let Some(proxy) = &mut self.proxy {
            proxy.permitted = permitted;
        }
    }

    /// Shortest pause before the next restart, for which `[pace]` may have a longer one.
    pub fn restart_pause(&self) -> Duration {
        let proxy = self.proxy.as_ref();
        proxy.map_or(Duration::ZERO, |proxy| proxy.service.start_limit.pause)
    }

    /// The topologies that the proxy's file is made from. A node is asked for later ones only.
    pub fn documents(&self) -> impl Iterator<Item = &PoolDocument> {
        self.proxy.iter().flat_map(|proxy| proxy.pools.documents())
    }

    /// What the proxy runs; `None` without a proxy.
    pub fn report(&self) -> Option<ProxyReport> {
        self.proxy.as_ref()?.report()
    }

    /// Compares the pools of the file with those of a table, before the start. Returns whether one of them needs more lookups:
    /// [`ProxyOutput::needed`] has them then.
    pub async fn lacks_lookups(&mut self, table: &Table) -> bool {
        let Some(proxy) = &mut self.proxy else { return false };
        proxy.resolve_hosts().await;
        proxy.follow_pools(table);
        proxy.pools.lacks_lookups
    }

    /// Applies the first table. A proxy that the agent runs is started in any case: with its last file when a new one
    /// cannot be written.
    pub async fn start(&mut self, table: &Table) -> Outcome {
        self.pass_on(table).await;
        let outcome = match &mut self.proxy {
            Some(proxy) => proxy.start(table).await,
            None => Outcome::Unchanged,
        };
        self.with_clients(outcome)
    }

    /// Leads the host names of servers to new primaries, at once. Returns whether the proxy needs no restart for anything else.
    pub fn follow_names(&mut self, table: &Table) -> bool {
        self.proxy.as_mut().is_some_and(|proxy| proxy.follow_names(table))
    }

    /// Updates the proxy's file and restarts the proxy, if the table requires it. After a refusal, the next call tries
    /// again.
    pub async fn apply(&mut self, table: &Table) -> Outcome {
        self.pass_on(table).await;
        let outcome = match &mut self.proxy {
            Some(proxy) => proxy.apply(table).await,
            None => Outcome::Unchanged,
        };
        self.with_clients(outcome)
    }

    /// Has clients that were not written tried again. They never keep the proxy from its new addresses.
    fn with_clients(&mut self, outcome: Outcome) -> Outcome {
        let fault = self.clients.as_ref().and_then(ClientList::fault);
        self.clients_wait = fault.is_some() && matches!(outcome, Outcome::Applied { .. });
        match (outcome, fault) {
            (Outcome::Unchanged, Some(fault)) => Outcome::Refused { reason: fault.clone() },
            (outcome, _) => outcome,
        }
    }

    /// Reads the template again if the operator has changed it; returns whether that made a difference, or whether the
    /// table must be applied again for another reason. Waits until the edit is complete.
    pub async fn template_changed(&mut self) -> bool {
        let clients_wait = std::mem::take(&mut self.clients_wait);
        match &mut self.proxy {
            Some(proxy) => proxy.template_changed().await || clients_wait,
            None => false,
        }
    }

    /// Waits until the status has changed between two calls, for example because the proxy exited.
    pub async fn status_changed(&self) {
        self.status_changed.notified().await;
    }

    pub fn status(&self) -> OutputStatus {
        let mut status = self.proxy.as_ref().map(proxy::ProxyFile::status).unwrap_or_default();
        let clients = self.clients.as_ref().and_then(ClientList::fault);
        status.fault = status.fault.or_else(|| clients.cloned());
        status.hook = self.hook.as_ref().map(hook::HookRunner::status);
        status
    }

    /// Stops the proxy that the agent runs, and the hook.
    pub async fn stop(self) {
        if let Some(proxy) = self.proxy {
            proxy.stop().await;
        }
        self.tasks.shut_down(STOP_LIMIT).await;
    }

    /// Passes the table on to the hook. Called before the proxy is restarted, so that a slow restart does not delay the
    /// hook.
    async fn pass_on(&mut self, table: &Table) {
        if let Some(proxy) = &mut self.proxy {
            proxy.resolve_hosts().await;
            proxy.follow_pools(table);
            // Before the proxy starts: without a list, BDRP refuses everybody.
            if let Some(clients) = &mut self.clients {
                clients.update(proxy.pools_of_process(table));
            }
        }
        let Some(hook) = &self.hook else { return };
        let servers = self.proxy.as_ref().map(proxy::ProxyFile::servers_of_groups);
        hook.update(table, servers.unwrap_or_default());
    }
}

fn read_template(proxy: &Proxy, path: &Path) -> anyhow::Result<Template> {
    let bytes = pending_file::read(path).map_err(cannot("read the template", path))?;
    Template::read(&bytes, proxy.kind).map_err(|error| anyhow!("{} {error}", path.display()))
}

/// A template with the cluster's servers in the pools that follow.
fn reshaped(source: &Template, pools: &FollowedPools, path: &Path) -> anyhow::Result<Template> {
    let shaped = source.reshaped(&pools.shapes());
    shaped.map_err(|error| anyhow!("{} {error}", path.display()))
}
