//! Loads the operator's template, and derives from it the pools with the cluster's servers and the group of each server.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use cfgserver_client::pending_file;
use tracing::{info, warn};

use super::{ManagedProxy, update_untracked};
use crate::config::ProxyConfig;
use crate::output::hosts::host_names;
use crate::output::members::{advice, pools_of_replicas};
use crate::output::plan::{ServerGroups, full_name};
use crate::output::pools::TrackedPools;
use crate::output::{read_template, reshaped};
use crate::proxy_file::{ProxyKind, ProxyServer, Template};
use crate::{RoutingTable, TrackedTopology};

/// An edit of the template counts as complete when the file has not changed for this long.
const EDIT_QUIET: Duration = Duration::from_millis(250);
/// How many times to poll for the end of an edit before deferring to the next call.
const EDIT_CHECKS_MAX: usize = 8;

/// Reads a template. Returns it both unchanged and with the cluster's servers substituted into the
/// tracked pools.
pub(super) fn read_shaped_template(
    proxy: &ProxyConfig,
    path: &Path,
    pools: &TrackedPools,
) -> anyhow::Result<(Template, Template)> {
    let source = read_template(proxy, path)?;
    let shaped = reshaped(&source, pools, path)?;
    Ok((source, shaped))
}

/// For each pool and server of a template, whether it lists replicas.
struct ReplicaReaders<'t>(BTreeMap<&'t str, BTreeMap<String, bool>>);

impl<'t> ReplicaReaders<'t> {
    fn of(source: &'t Template) -> Self {
        let mut pools: BTreeMap<&str, BTreeMap<String, bool>> = BTreeMap::new();
        for server in source.servers() {
            pools.entry(&server.pool).or_default().insert(server.ring_name(), !server.replicas.is_empty());
        }
        Self(pools)
    }

    /// A server that only the cluster's pool has reads from replicas if all those of the template do.
    fn includes(&self, server: &ProxyServer) -> bool {
        self.0.get(server.pool.as_str()).is_some_and(|servers| match servers.get(&server.ring_name()) {
            Some(has_replicas) => *has_replicas,
            None => servers.values().all(|has_replicas| *has_replicas),
        })
    }
}

impl ManagedProxy {
    /// Resolves the servers' host names, so that they can be matched to group members.
    pub(crate) async fn resolve_hosts(&mut self) {
        let names = host_names([&self.source].into_iter().chain(self.present().ok().flatten().as_ref()));
        let resolved = self.hosts.set_names(names).await;
        self.members.hosts.clone_from(&resolved);
        self.pools.hosts = resolved;
    }

    /// Adopts newer topologies where currently possible, and decides which group each server
    /// tracks.
    pub(crate) fn update_tracked_pools(&mut self, table: &RoutingTable) {
        // Ignore an unreadable file here: `write` reports it.
        let present = match table.pools.is_empty() {
            true => None,
            false => self.present().ok().flatten(),
        };
        // A proxy that has not been started yet, or has no file yet, needs no restart permit.
        let permitted = self.permitted || self.is_to_be_started() || !self.proxy.output.exists();
        self.nodes.update(self.source.text(), &table.nodes, permitted);
        if self.pools.update(&self.source, present.as_ref(), table, permitted) {
            self.pools.save();
            match reshaped(&self.source, &self.pools, &self.proxy.template) {
                Ok(template) => self.template = template,
                Err(error) => self.template_fault = Some(error.to_string()),
            }
            self.find_groups();
        }
        let by_name = self.groups_without_discovery();
        if self.found.update(&self.template, &by_name, table, &self.members.hosts) {
            self.found.save();
            self.find_groups();
        }
        self.resolve_shared_names(table);
    }

    /// Returns the topology of every pool that the proxy serves.
    pub(crate) fn pools_of_process<'a>(&'a self, table: &'a RoutingTable) -> Result<Vec<&'a TrackedTopology>, String> {
        self.pools.all(&self.source, table)
    }

    pub(crate) async fn template_changed(&mut self) -> bool {
        let found_before = std::mem::take(&mut self.unreported_edit);
        let must_restart = self.poll_service().await;
        let must_apply = self.poll_names().await | self.observe().await || must_restart;
        let is_repair_due = self.read_lists.take_due(self.clock.now());
        self.read_edit().await || found_before || must_apply || is_repair_due || self.hosts.have_changed()
    }

    /// Whether the template and the proxy's config are the same file.
    pub(super) fn is_in_place(&self) -> bool {
        self.proxy.output == self.proxy.template
    }

    /// Reloads the template if its file has changed. Returns whether its content or its error state
    /// changed.
    pub(super) async fn read_edit(&mut self) -> bool {
        let mut now = pending_file::signature(&self.proxy.template);
        if now == self.template_signature {
            return false;
        }
        for check in 0.. {
            tokio::time::sleep(EDIT_QUIET).await;
            let before = std::mem::replace(&mut now, pending_file::signature(&self.proxy.template));
            if before == now {
                break;
            }
            if check == EDIT_CHECKS_MAX {
                return false;
            }
        }
        self.template_signature = now;
        let file = self.proxy.template.display();
        match read_shaped_template(&self.proxy, &self.proxy.template, &self.pools) {
            Ok((source, template)) => {
                let corrected = self.template_fault.take().is_some();
                let changed = source.text() != self.source.text();
                self.is_fallback = false;
                if changed || corrected {
                    info!(target: "cfgserver::agent", %file, "template edited");
                }
                if changed {
                    self.source = source;
                    self.template = template;
                    self.find_groups();
                }
                changed || corrected
            }
            Err(error) => {
                warn!(target: "cfgserver::agent", %error, "the edited template is unusable");
                self.template_fault = Some(error.to_string());
                true
            }
        }
    }

    /// Returns the server-to-group mapping from `[groups]`, cluster pools and server names, without
    /// groups discovered by address.
    pub(super) fn groups_without_discovery(&self) -> ServerGroups {
        self.groups_by(&self.given_names())
    }

    /// Returns the explicit server-to-group mappings, from the operator and from cluster pools.
    fn given_names(&self) -> BTreeMap<String, String> {
        let mut names = self.names.clone();
        names.extend(self.pools.groups());
        names
    }

    fn groups_by(&self, names: &BTreeMap<String, String>) -> ServerGroups {
        let by_name = ServerGroups::by_name(&self.template, self.proxy.kind, names);
        by_name.without(&self.pools.names.for_reads, &self.template).with_reads(&self.pools.names, &self.template)
    }

    /// Maps the template's servers to groups. Servers with a shared name stay undecided until the
    /// next routing table.
    pub(super) fn find_groups(&mut self) {
        self.by_name = self.groups_by(&self.found.merged_with(&self.given_names()));
        let topology_groups = self.pools.groups();
        let reading = ReplicaReaders::of(&self.source);
        for (index, server) in self.template.servers().iter().enumerate() {
            let name = &server.ring_name();
            if topology_groups.contains_key(&full_name(server)) {
                self.by_name.in_topology.insert(index);
            }
            if let Some(replicas) = self.pools.readable(&server.pool, name) {
                self.by_name.readable.insert(index, replicas.clone());
            } else if self.proxy.kind == ProxyKind::Bdrp
                && !self.by_name.reads.contains_key(&index)
                && !reading.includes(server)
            {
                self.by_name.readable.insert(index, BTreeSet::new());
            }
        }
        self.groups = self.by_name.clone();
        self.groups.undecided.clone_from(&self.by_name.shared);
        self.status.unfollowed.clear();
        self.update_unfollowed();
    }

    /// Warns about replica-only pools that use other instances than the rest of the config, before
    /// they are pointed at the primaries.
    pub(super) fn warn_about_replica_pools(&mut self, table: &RoutingTable) {
        let found = pools_of_replicas(&self.template, &self.groups, table, &self.members.hosts);
        for (pool, _) in found.into_iter().filter(|(_, is_beside_others)| *is_beside_others) {
            if self.pools_of_replicas.insert(pool.clone()) {
                warn!(target: "cfgserver::agent", pool, "{}", advice(&pool));
            }
        }
    }

    pub(super) fn update_unfollowed(&mut self) {
        let now = &self.groups.untracked;
        update_untracked(&mut self.status.unfollowed, now, "server tracks no group");
    }
}
