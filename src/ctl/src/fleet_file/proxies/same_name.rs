//! Decides whether same-named pools in several proxy files are one pool or separate pools with
//! their own data. Also detects read-only pools.
//!
//! One template often generates the files of two data centres, or of production and staging.
//! Merging their servers into one pool would make a server of one a replica of the other.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_agent::proxy_file::FilePool;
use cfgserver_model::Address;
use cfgserver_model::pools::{PoolName, ServerName};

use super::ProxyFile;
use super::servers::{AddressRelation, ServerIndex};

/// Identifies a pool by the index of its file and its index within that file.
pub(super) type PoolPosition = (usize, usize);

/// Upper bound for the numeric suffixes that tell same-named pools apart. Further pools keep the
/// shared name, and are refused where they conflict.
const SAME_NAMES_MAX: usize = 1_000;

/// The outcome for the pools of all proxy files: which are imported, and under which names.
#[derive(Debug, Default)]
pub(super) struct PoolClassification {
    /// The imported pools, with their assigned names.
    pub(super) names: BTreeMap<PoolPosition, PoolName>,
    /// Stale server addresses, which are not imported.
    pub(super) stale_addresses: BTreeSet<(PoolName, ServerName, Address)>,
    pub(super) notes: Vec<String>,
}

/// A pool as defined in one proxy file.
struct PoolDefinition<'f> {
    place: PoolPosition,
    file: &'f str,
    line: usize,
    servers: BTreeMap<ServerName, Address>,
    /// Whether all its servers are replicas, and none of them lists separate read replicas.
    has_replicas_only: bool,
}

/// One logical pool, which several proxy files may define.
struct DistinctPool<'f> {
    name: PoolName,
    /// The first file that defines this pool.
    file: Option<&'f str>,
    /// The addresses of each server, each with the first file that lists it.
    servers: BTreeMap<ServerName, Vec<(Address, &'f str)>>,
}

/// Determines which same-named pools in the files are the same pool, and assigns each its name.
pub(super) fn classify(files: &[ProxyFile], known: &ServerIndex<'_>) -> PoolClassification {
    let mut sorted = PoolClassification::default();
    let mut versions: BTreeMap<PoolName, Vec<PoolDefinition<'_>>> = BTreeMap::new();
    for (file_at, file) in files.iter().enumerate() {
        for (pool_at, pool) in file.pools.iter().enumerate() {
            // Skip a pool with an invalid name: `import` reports it later.
            if let Ok(name) = PoolName::new(&pool.name) {
                let version = PoolDefinition::new((file_at, pool_at), &file.name, pool, known);
                versions.entry(name).or_default().push(version);
            }
        }
    }
    for (name, versions) in versions {
        let is_in_cluster = known.has_pool(&name);
        if !is_in_cluster && versions.iter().all(|version| version.has_replicas_only) {
            sorted.leave_out_reads(&name, &versions);
        } else {
            sorted.sort_versions(&name, versions, known);
        }
    }
    sorted
}

impl<'f> PoolDefinition<'f> {
    fn new(place: PoolPosition, file: &'f str, pool: &FilePool, known: &ServerIndex<'_>) -> Self {
        let address = |server| known.addresses(server).ok()?.first().copied();
        let servers = pool
            .servers
            .iter()
            .filter_map(|server| Some((ServerName::new(&server.ring_name()).ok()?, address(server)?)));
        let servers: BTreeMap<ServerName, Address> = servers.collect();
        let is_complete = !servers.is_empty() && servers.len() == pool.servers.len();
        let has_reads = pool.servers.iter().any(|server| !server.replicas.is_empty());
        let are_replicas = servers.values().all(|address| known.is_replica(*address));
        Self { place, file, line: pool.line, servers, has_replicas_only: is_complete && !has_reads && are_replicas }
    }
}

impl PoolClassification {
    fn leave_out_reads(&mut self, name: &PoolName, versions: &[PoolDefinition<'_>]) {
        for PoolDefinition { file, line, .. } in versions {
            self.notes.push(format!(
                "{file}:{line}: pool {name} was skipped: all its servers are currently replicas, so it is a read pool. With \
                 for-reads = [\"{name}\"] in [pools], the agent leaves its addresses unchanged. If these are outdated primary \
                 addresses, correct them and import again"
            ));
        }
    }

    fn sort_versions(&mut self, name: &PoolName, versions: Vec<PoolDefinition<'_>>, known: &ServerIndex<'_>) {
        let mut variants = vec![DistinctPool::new(name.clone())];
        for version in versions {
            let conflicts: Vec<_> = variants.iter().map(|variant| variant.conflict(&version, known)).collect();
            let at = match conflicts.iter().position(Option::is_none) {
                Some(at) => at,
                None => {
                    let new = another_name(name, &version, &variants, known);
                    let conflict = conflicts.into_iter().flatten().next().unwrap_or_default();
                    let (file, line) = (version.file, version.line);
                    let other = variants[0].file.unwrap_or("the cluster");
                    self.notes.push(format!(
                        "{file}:{line}: pool {name} is not the same pool as in {other}: {conflict}. It is imported as {new}, \
                         and the agents of its proxies need {name} = \"{new}\" in [pools]. If one of the files is outdated, \
                         import without it"
                    ));
                    variants.push(DistinctPool::new(new));
                    variants.len() - 1
                }
            };
            if version.has_replicas_only {
                self.notes.push(format!(
                    "{}:{}: all servers of pool {name} are currently replicas, and the agent will replace them with their \
                     primaries. If this is a read pool, its agent needs for-reads = [\"{name}\"] in [pools]",
                    version.file, version.line
                ));
            }
            self.names.insert(version.place, variants[at].name.clone());
            self.join(&mut variants[at], version, known);
        }
    }

    /// Adds the servers of one file's definition to their pool, and detects stale addresses.
    fn join<'f>(&mut self, variant: &mut DistinctPool<'f>, version: PoolDefinition<'f>, known: &ServerIndex<'_>) {
        variant.file.get_or_insert(version.file);
        for (server, address) in version.servers {
            let all = variant.servers.entry(server.clone()).or_default();
            if all.iter().any(|(other, _)| *other == address) {
                continue;
            }
            let in_cluster = known.server_instances(&variant.name, &server, address).iter();
            let in_cluster = in_cluster.map(|other| (*other, version.file));
            let mut others = all.iter().copied().chain(in_cluster);
            let other = others.find(|(other, _)| known.relation(*other, address) == AddressRelation::StaleAddress);
            if let Some((other, file)) = other {
                // If neither address responds, treat the one that was listed first as current.
                let (file, old, new) = match known.is_unknown(address) {
                    true => (version.file, address, other),
                    false => (file, other, address),
                };
                self.notes.push(format!(
                    "{file}: server {server} of pool {} is at {old}, which is not responding: assuming it is an old address of {new}",
                    variant.name
                ));
                self.stale_addresses.insert((variant.name.clone(), server, old));
            }
            all.push((address, version.file));
        }
    }
}

impl<'f> DistinctPool<'f> {
    fn new(name: PoolName) -> Self {
        Self { name, file: None, servers: BTreeMap::new() }
    }

    /// Returns why `version` cannot be this pool, or `None` if it can.
    fn conflict(&self, version: &PoolDefinition<'f>, known: &ServerIndex<'_>) -> Option<String> {
        version.servers.iter().find_map(|(server, address)| {
            let in_files = self.servers.get(server).into_iter().flatten();
            let in_files = in_files.map(|(address, _)| *address);
            let in_cluster = known.server_instances(&self.name, server, *address).iter().copied();
            let mut conflict = None;
            for other in in_files.chain(in_cluster) {
                match known.relation(other, *address) {
                    AddressRelation::SameGroup => return None,
                    AddressRelation::StaleAddress => {}
                    AddressRelation::DistinctServers(why) => {
                        conflict =
                            Some(format!("server {server} is at {address} here but at {other} there, and {why}"));
                    }
                }
            }
            conflict
        })
    }
}

/// Picks a name for a pool whose own name is taken: that of the cluster's pool with these servers,
/// or else one derived from the path component in which the files differ.
fn another_name(
    name: &PoolName,
    version: &PoolDefinition<'_>,
    variants: &[DistinctPool<'_>],
    known: &ServerIndex<'_>,
) -> PoolName {
    let is_free = |new: &PoolName| variants.iter().all(|variant| variant.name != *new);
    if let Some(present) = known.pool_of(&version.servers).filter(|present| is_free(present)) {
        return present.clone();
    }
    let others: Vec<&str> =
        variants.iter().filter_map(|variant| variant.file).flat_map(|file| file.split('/')).collect();
    let own = version.file.split('/').find(|part| !others.contains(part));
    let word = own.and_then(|part| part.split('.').find(|word| !word.is_empty()));
    let numbers = (2..SAME_NAMES_MAX).map(|number| number.to_string());
    let words = word.map(str::to_owned).into_iter().chain(numbers);
    let mut names = words.filter_map(|word| PoolName::new(format!("{name}_{word}")).ok());
    names.find(|new| is_free(new) && !known.has_pool(new)).unwrap_or_else(|| name.clone())
}
