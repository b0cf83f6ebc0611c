//! Decides which topology each pool in the proxy's config is generated from.
//!
//! A pool starts tracking a cluster pool only if that remaps no key to another Redis, or if the
//! operator allows remapping. It then adopts each newer topology: immediately if the config is
//! unaffected or a primary has moved, otherwise once the cluster permits a restart. The topologies in
//! use are persisted, so that neither a restarted agent nor a lagging node rolls the proxy back to an
//! older one.
//!
//! Editing a pool's text is in `proxy_file`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cfgserver_model::pools::TopologyServer;
use cfgserver_model::ring::moved_fraction;
use cfgserver_model::{Address, Revision};
use cfgserver_state::proxies::{Fork, ServerShape};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::hosts::{ResolvedHosts, ServerEndpoint};
use super::plan::RunningRing;
use super::status::PoolStatus;
use crate::proxy_file::{RingSpec, RingSpecServer, Template, is_same_ring};
use crate::state::SavedFile;
use crate::{NeededGroups, PoolMapping, ProxyKind, RoutingTable, TrackedTopology};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SavedPools {
    /// The topology that each proxy pool is generated from.
    pools: BTreeMap<String, TrackedTopology>,
    /// Whether a planned change is still waiting for the proxy to be restarted.
    restart_pending: bool,
}

/// The pools in the proxy's config that track pools of the cluster.
#[derive(Debug)]
pub(super) struct TrackedPools {
    kind: ProxyKind,
    pub(super) names: PoolMapping,
    pub(super) hosts: ResolvedHosts,
    file: SavedFile,
    saved: SavedPools,
    /// The current hash rings of pools that are not tracked yet, where the proxy's config differs
    /// from the template. They are kept until tracking starts: an agent that has lost its state
    /// must not remap keys back.
    held: BTreeMap<String, RingSpec>,
    /// Whether a previous agent process exited before restarting the proxy for a planned change.
    /// Its permit is no longer valid.
    pub(super) permit_expired: bool,
    /// Pools whose process may still have another ring than `saved`.
    replaced: BTreeSet<String>,
    /// Groups whose members must be known before a pool can start tracking.
    compared: BTreeSet<String>,
    /// Whether a pool is waiting for lookups before it can start tracking, or before its servers are complete.
    pub(super) needs_more_lookups: bool,
    /// For each proxy pool, the topology version that the proxy runs and the ID of its hash ring.
    running: BTreeMap<String, (Revision, String)>,
    status: BTreeMap<String, PoolStatus>,
}

/// Why a pool cannot adopt the latest topology yet.
pub(super) enum TopologyBlocker {
    /// A planned change is waiting for the cluster's restart permit.
    AwaitingPermit,
    /// The members of the pool's groups, or a server's address, are not known yet.
    AwaitingLookups,
    Fault(String),
}

impl TrackedPools {
    pub(super) fn open(kind: ProxyKind, names: &PoolMapping, state_dir: &Path) -> Self {
        let file = SavedFile::new(state_dir, "pools.json");
        let saved: SavedPools = file.load().unwrap_or_default();
        Self {
            kind,
            names: names.clone(),
            hosts: ResolvedHosts::default(),
            file,
            permit_expired: saved.restart_pending,
            replaced: saved.pools.keys().filter(|_| saved.restart_pending).cloned().collect(),
            saved,
            held: BTreeMap::new(),
            compared: BTreeSet::new(),
            needs_more_lookups: false,
            running: BTreeMap::new(),
            status: BTreeMap::new(),
        }
    }

    /// Adds the pools and groups that must be looked up for the pools in `source`.
    pub(super) fn add_needed(&self, source: &Template, needed: &mut NeededGroups) {
        let pools = source.pools().filter_map(|pool| self.names.tracked_pool(pool));
        needed.pools.extend(pools.map(str::to_owned));
        needed.groups.extend(self.saved.pools.values().flat_map(TrackedTopology::groups));
        needed.groups.extend(self.compared.iter().cloned());
        needed.members.extend(self.compared.iter().cloned());
    }

    /// Adopts newer topologies where currently possible, and returns whether anything changed.
    /// `present` is the config that the proxy runs with. Nothing is persisted until
    /// [`TrackedPools::save`].
    pub(super) fn update(
        &mut self,
        source: &Template,
        present: Option<&Template>,
        table: &RoutingTable,
        permitted: bool,
    ) -> bool {
        let before = (self.saved.clone(), std::mem::take(&mut self.held));
        let present_file = present.unwrap_or(source);
        self.compared.clear();
        self.needs_more_lookups = false;
        let mut status = BTreeMap::new();
        for pool in source.pools() {
            let Some(name) = self.names.tracked_pool(pool) else {
                continue;
            };
            let name = name.to_owned();
            let newest = table.pools.get(&name).map(AsRef::as_ref);
            let hold =
                newest.and_then(|newest| self.take_over(pool, newest, source, present_file, table, permitted).err());
            self.needs_more_lookups |= matches!(hold, Some(TopologyBlocker::AwaitingLookups));
            if let (Some(_), Some(newest), Some(known)) = (&hold, newest, self.saved.pools.get_mut(pool)) {
                known.take_clients(newest);
            }
            let known = self.saved.pools.get(pool);
            self.needs_more_lookups |= known.is_some_and(|known| self.lacks_replicas(known, table));
            if newest.is_none() && known.is_none() {
                continue;
            }
            if let (true, Ok(shape), Ok(other)) =
                (known.is_none(), present_file.ring_spec(pool), source.ring_spec(pool))
                && !is_same_ring(&shape, &other)
            {
                self.held.insert(pool.to_owned(), shape);
            }
            let newest = newest.or(known).map_or(0, |document| document.version);
            let mut entry = PoolStatus {
                follows: name,
                newest,
                waits: matches!(hold, Some(TopologyBlocker::AwaitingPermit)),
                ..PoolStatus::default()
            };
            if let Some(TopologyBlocker::Fault(fault)) = hold {
                entry.fault = Some(fault);
                if self.status.get(pool).is_none_or(|known| known.fault != entry.fault) {
                    warn!(target: "cfgserver::agent", pool, fault = entry.fault, "the pool does not track the cluster's pool");
                }
            }
            status.insert(pool.to_owned(), entry);
        }
        // Forget pools that were removed from the file, or whose tracking the operator has disabled.
        let names = &self.names;
        let is_followed = |pool: &str| source.pools().any(|other| other == pool) && names.tracked_pool(pool).is_some();
        self.saved.pools.retain(|pool, _| is_followed(pool));
        self.status = status;
        (&self.saved, &self.held) != (&before.0, &before.1)
    }

    /// Persists the adopted topologies. Must be called before writing a config generated from them;
    /// otherwise an agent killed in between would revert to the previous topology.
    pub(super) fn save(&self) {
        self.file.save(&self.saved);
    }

    fn take_over(
        &mut self,
        pool: &str,
        newest: &TrackedTopology,
        source: &Template,
        present: &Template,
        table: &RoutingTable,
        permitted: bool,
    ) -> Result<(), TopologyBlocker> {
        let has_pool = present.pools().any(|other| other == pool);
        let file = if has_pool { present } else { source };
        let known = self.saved.pools.get(pool);
        let followed = known.filter(|known| (&known.cluster, &known.pool) == (&newest.cluster, &newest.pool));
        let fault = |error: &dyn std::fmt::Display| TopologyBlocker::Fault(error.to_string());
        let is_same_file = match followed {
            Some(known) if !newest.is_newer(known) => return Ok(()),
            Some(known) => makes_same_file(self.kind, known, newest),
            None => {
                self.compared.extend(newest.groups());
                let shape = file.ring_spec(pool).map_err(|error| fault(&error))?;
                let places = self.places(file, pool);
                match check_key_moves(self.kind, (pool, &shape, &places), newest, table) {
                    Err(TopologyBlocker::Fault(_)) if self.names.may_move_keys.contains(pool) => {}
                    checked => checked?,
                }
                known.is_none() && !self.has_reads(newest)
            }
        };
        self.check_fork(newest).map_err(TopologyBlocker::Fault)?;
        // Reject a topology that cannot be rendered: once adopted, it would block address changes too.
        let shapes = BTreeMap::from([(pool.to_owned(), newest.ring_spec())]);
        let shaped = source.with_rings(&shapes).map_err(|error| fault(&error))?;
        shaped.nested().map_err(|error| fault(&error))?;
        let stays = || file.with_rings(&shapes).is_ok_and(|reshaped| reshaped.text() == file.text());
        let is_same_file = is_same_file && (followed.is_some() || stays());
        if !is_same_file {
            let is_urgent = followed.is_some_and(|known| newest.has_moved_since(known));
            if followed.is_some() && !is_urgent && self.lacks_replicas(newest, table) {
                self.compared.extend(newest.groups());
                return Err(TopologyBlocker::AwaitingLookups);
            }
            if !permitted && !is_urgent {
                return Err(TopologyBlocker::AwaitingPermit);
            }
            self.saved.restart_pending = true;
            self.replaced.insert(pool.to_owned());
        }
        if followed.is_none() || !is_same_file {
            info!(target: "cfgserver::agent", pool, follows = newest.pool, version = newest.version, "updating the pool");
        }
        let former = self.saved.pools.insert(pool.to_owned(), newest.clone());
        let region = |document: &TrackedTopology| document.reads.as_ref().map(|reads| reads.region.clone());
        if former.as_ref().and_then(region) != region(newest)
            && let Some(remark) = self.reads_remark(pool)
        {
            info!(target: "cfgserver::agent", pool, "{remark}");
        }
        Ok(())
    }

    /// Whether BDRP's file would lack the replicas of a group that has not been looked up yet. Adding them would cost another restart.
    fn lacks_replicas(&self, topology: &TrackedTopology, table: &RoutingTable) -> bool {
        self.kind == ProxyKind::Bdrp && !topology.groups().iter().all(|group| table.routes.contains_key(group))
    }

    /// Returns the ring that the proxy's process has for a pool.
    pub(super) fn running_ring(&self, pool: &str) -> RunningRing {
        let is_stuck = self.status.get(pool).is_some_and(|status| status.fault.is_some());
        match self.saved.pools.get(pool) {
            Some(_) if self.replaced.contains(pool) => RunningRing::Replaced,
            Some(known) if is_stuck => RunningRing::Stuck(known.clone().into()),
            Some(known) => RunningRing::Of(known.clone().into()),
            None => RunningRing::Fixed,
        }
    }

    /// Returns the endpoint of each server of a pool, by its name in the hash ring.
    fn places(&self, file: &Template, pool: &str) -> BTreeMap<String, ServerEndpoint> {
        let servers = file.servers().iter().filter(|server| server.pool == pool);
        servers.map(|server| (server.ring_name(), self.hosts.endpoint(server))).collect()
    }

    fn has_reads(&self, document: &TrackedTopology) -> bool {
        self.kind == ProxyKind::Bdrp && document.reads.is_some()
    }

    /// Rejects a topology that a fork cannot represent.
    fn check_fork(&self, document: &TrackedTopology) -> Result<(), String> {
        let Some(fork) = Fork::of(self.kind.name()) else {
            return Ok(());
        };
        if let Some(why) = fork.ring_obstacle(&document.rules) {
            return Err(why.to_owned());
        }
        let obstacle = |server: &TopologyServer| {
            fork.obstacle(ServerShape {
                name: server.name.as_str(),
                group: server.announced_group().as_str(),
                weight: server.weight,
                is_part: server.part_of.is_some(),
            })
        };
        document.servers.iter().find_map(obstacle).map_or(Ok(()), Err)
    }

    /// Returns the hash rings that override the template's, by pool.
    pub(super) fn shapes(&self) -> BTreeMap<String, RingSpec> {
        let followed = self.saved.pools.iter();
        let followed = followed.map(|(pool, document)| (pool.clone(), document.ring_spec()));
        followed.chain(self.held.clone()).collect()
    }

    /// Returns the topology of every pool in `source`, including those not tracked yet. The error
    /// names the first pool that the cluster does not have.
    pub(super) fn all<'a>(
        &'a self,
        source: &Template,
        table: &'a RoutingTable,
    ) -> Result<Vec<&'a TrackedTopology>, String> {
        let document = |pool: &str| {
            let newest = || table.pools.get(self.names.tracked_pool(pool)?).map(AsRef::as_ref);
            let known = self.saved.pools.get(pool).or_else(newest);
            known.ok_or_else(|| format!("pool {pool} does not track a cluster pool"))
        };
        source.pools().map(document).collect()
    }

    /// Returns a fingerprint of everything that determines the config besides the template and the
    /// addresses.
    pub(super) fn fingerprint(&self) -> String {
        let ring = |(pool, RingSpec { rules, servers }): (String, RingSpec)| {
            let servers: Vec<_> =
                servers.into_iter().map(|server| (server.name, server.weight, server.part_of)).collect();
            // Keep this format stable: its digest is in `running.json`, so a change restarts BDRP on an agent upgrade.
            let (hash, distribution, tag) = (rules.hash, rules.distribution, rules.hash_tag);
            format!("{pool} Rules {{ hash: {hash:?}, distribution: {distribution:?}, hash_tag: {tag:?} }} {servers:?}")
        };
        self.shapes().into_iter().map(ring).collect()
    }

    /// Returns the group of each `pool/server` in the tracked pools.
    pub(super) fn groups(&self) -> BTreeMap<String, String> {
        let servers = self.saved.pools.iter().flat_map(|(pool, document)| {
            let servers = document.servers.iter();
            servers.map(move |server| (format!("{pool}/{}", server.name), server.group.to_string()))
        });
        servers.collect()
    }

    /// Returns the replicas that may serve a server's reads; `None` if the topology does not
    /// specify them.
    pub(super) fn readable(&self, pool: &str, server: &str) -> Option<&BTreeSet<Address>> {
        self.saved.pools.get(pool)?.reads.as_ref()?.replicas.get(server)
    }

    /// Describes which region the proxy reads from; `None` if the fleet has no regions or the proxy
    /// does not read from replicas.
    pub(super) fn reads_remark(&self, pool: &str) -> Option<String> {
        let reads = self.saved.pools.get(pool)?.reads.as_ref()?;
        let region = reads.region.as_ref().filter(|_| self.kind == ProxyKind::Bdrp)?;
        Some(match region.as_str() {
            "" => "reads go to all regions because the region of this host is unknown: set region in agent.toml"
                .to_owned(),
            region => format!("reads go to replicas in region {region}, or to other regions if it has none"),
        })
    }

    /// Whether the cluster decides which replicas serve the reads of some pool, and paces the restarts for that.
    pub(super) fn has_read_lists(&self) -> bool {
        self.saved.pools.values().any(|document| self.has_reads(document))
    }

    /// Whether the proxy's process may still have an earlier ring for some pool.
    pub(super) fn has_replaced_ring(&self) -> bool {
        !self.replaced.is_empty()
    }

    /// Records that the proxy now runs with the current config.
    pub(super) fn mark_running(&mut self) {
        self.permit_expired = false;
        self.replaced.clear();
        if std::mem::take(&mut self.saved.restart_pending) {
            self.save();
        }
        let pools = self.saved.pools.iter();
        let runs = |document: &TrackedTopology| (document.version, document.ring_id());
        self.running = pools.map(|(pool, document)| (pool.clone(), runs(document))).collect();
    }

    /// Whether a planned change is waiting for the cluster's restart permit.
    pub(super) fn awaits_permit(&self) -> bool {
        self.permit_expired || self.status.values().any(|pool| pool.waits)
    }

    /// Returns, for each cluster pool, the lowest topology version that the proxy runs and the ID
    /// of its hash ring.
    pub(super) fn versions(&self) -> BTreeMap<String, (Revision, String)> {
        let mut versions = BTreeMap::new();
        for (pool, runs) in &self.running {
            if let Some(document) = self.saved.pools.get(pool) {
                let lowest = versions.entry(document.effective_pool().to_owned()).or_insert_with(|| runs.clone());
                if runs.0 < lowest.0 {
                    lowest.clone_from(runs);
                }
            }
        }
        versions
    }

    /// Sums per-proxy-pool counters by the cluster pool that each running pool tracks.
    pub(super) fn sum_by_cluster_pool(&self, numbers: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
        let mut sums: BTreeMap<String, u64> = BTreeMap::new();
        for pool in self.running.keys() {
            if let (Some(document), Some(number)) = (self.saved.pools.get(pool), numbers.get(pool)) {
                *sums.entry(document.effective_pool().to_owned()).or_default() += number;
            }
        }
        sums
    }

    /// Returns the topologies that the proxy's config is generated from.
    pub(super) fn topologies(&self) -> impl Iterator<Item = &TrackedTopology> {
        self.saved.pools.values()
    }

    pub(super) fn status(&self) -> BTreeMap<String, PoolStatus> {
        let mut status = self.status.clone();
        for (pool, entry) in &mut status {
            entry.runs = self.running.get(pool).map(|(version, _)| *version);
        }
        status
    }
}

/// Whether two topologies produce the same config, apart from primary addresses.
pub(super) fn makes_same_file(kind: ProxyKind, one: &TrackedTopology, other: &TrackedTopology) -> bool {
    let groups = |document: &TrackedTopology| -> BTreeMap<_, _> {
        let servers = document.servers.iter();
        servers.map(|server| (server.name.clone(), server.group.clone())).collect()
    };
    let reads = |document: &TrackedTopology| document.reads.as_ref().map(|reads| reads.replicas.clone());
    is_same_ring(&one.ring_spec(), &other.ring_spec())
        && groups(one) == groups(other)
        && (kind != ProxyKind::Bdrp || reads(one) == reads(other))
}

/// Blocks a proxy pool from tracking `document` if that would remap keys, or if that is not known
/// yet.
///
/// Servers are compared by identity rather than name: a key stays in place if both rings map it to
/// members of the same group. `places` has the endpoints of the current ring's servers, by name.
pub(super) fn check_key_moves(
    kind: ProxyKind,
    (pool, present, places): (&str, &RingSpec, &BTreeMap<String, ServerEndpoint>),
    document: &TrackedTopology,
    table: &RoutingTable,
) -> Result<(), TopologyBlocker> {
    if present.servers.is_empty() {
        return Ok(());
    }
    let is_listed = |server: &TopologyServer| table.members.contains_key(server.group.as_str());
    if kind != ProxyKind::Netease && !document.servers.iter().all(is_listed) {
        return Err(TopologyBlocker::AwaitingLookups);
    }
    let leads_to = |server: &RingSpecServer, other: &TopologyServer| match kind {
        ProxyKind::Netease => server.name == other.announced_group().as_str(),
        ProxyKind::Nutcracker | ProxyKind::Bdrp => {
            match (places.get(&server.name), table.members.get(other.group.as_str())) {
                (Some(ServerEndpoint::Resolved(addresses)), Some(members)) => {
                    addresses.iter().any(|address| members.contains(address))
                }
                _ => false,
            }
        }
    };
    for server in &present.servers {
        match places.get(&server.name) {
            Some(ServerEndpoint::Unresolved(host)) => {
                let name = &server.name;
                let fault = format!("the host name {host} of server {name} cannot be resolved");
                return Err(TopologyBlocker::Fault(fault));
            }
            Some(ServerEndpoint::Pending) => return Err(TopologyBlocker::AwaitingLookups),
            _ => {}
        }
    }
    let wanted = document.ring_spec();
    let share = moved_fraction(&present.ring(), &wanted.ring(), |one, other| {
        leads_to(&present.servers[one], &document.servers[other])
    });
    let mut reasons = Vec::new();
    if present.rules != wanted.rules {
        reasons.push("the hash, distribution or hash tag differs".to_owned());
    }
    let stranger = present.servers.iter().find(|server| !document.servers.iter().any(|other| leads_to(server, other)));
    if let Some(server) = stranger {
        let address = match places.get(&server.name) {
            Some(ServerEndpoint::Resolved(addresses)) => addresses.first().map(|address| format!(" ({address})")),
            _ => None,
        };
        let address = address.unwrap_or_default();
        reasons.push(format!("server {}{address} is not in any of the pool's groups", server.name));
    }
    if share.is_zero() && present.rules.hash_tag == wanted.rules.hash_tag {
        return Ok(());
    }
    if reasons.is_empty() {
        reasons.push("its servers have different names, weights or groups".to_owned());
    }
    let share = match share.is_zero() {
        true => "the keys with a hash tag".to_owned(),
        false => format!("{share} of its keys"),
    };
    Err(TopologyBlocker::Fault(format!(
        "{share} would move to a different Redis instance: {} (to accept this: allow-key-moves = [\"{pool}\"] in [pools])",
        reasons.join(", and ")
    )))
}
