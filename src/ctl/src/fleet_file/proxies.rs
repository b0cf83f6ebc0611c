//! `import --format toml`: converts proxy configuration files into pools.
//!
//! The proxies' hash ring is preserved, so no key moves: an unnamed server is named after the
//! string that the proxies hash for it. Servers are matched to groups by the address of any member,
//! since the primary may have moved.

mod same_name;
mod servers;

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_agent::proxy_file::{FilePool, ProxyServer};
use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer, ServerName, differences};
use cfgserver_model::ring::{Distribution, HashTag, KeyHash, RingConfig, moved_fraction};
use cfgserver_model::{Address, GroupName, ValueChange};
use cfgserver_protocol::Fleet;
use same_name::classify;
use servers::ServerIndex;
pub use servers::{ImportContext, ServerInfoReply};

/// A parsed proxy configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyFile {
    /// The file's path.
    pub name: String,
    pub pools: Vec<FilePool>,
}

/// The result of importing proxy files: the fleet they describe, and notes for the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyImport {
    pub fleet: Fleet,
    /// Notes on differences between proxies, on anything left out, and on proxy settings that move
    /// keys automatically.
    pub notes: Vec<String>,
}

/// Converts the pools in the proxy files into a fleet, matching their servers to known groups.
pub fn import(files: &[ProxyFile], known: &ImportContext) -> ProxyImport {
    let mut sorted = classify(files, &ServerIndex::new(known));
    let mut importer = Importer::new(known, std::mem::take(&mut sorted.stale_addresses));
    importer.imported.notes.append(&mut sorted.notes);
    importer.match_servers(files, &sorted.names);
    let mut versions: BTreeMap<PoolName, Vec<(&str, PoolConfig)>> = BTreeMap::new();
    for (file_at, file) in files.iter().enumerate() {
        for (pool_at, pool) in file.pools.iter().enumerate() {
            let place = format!("{}:{}: pool {}", file.name, pool.line, pool.name);
            let name = match PoolName::new(&pool.name) {
                // `classify` assigns no name to a read pool, which is not imported.
                Ok(_) => match sorted.names.get(&(file_at, pool_at)) {
                    Some(name) => name,
                    None => continue,
                },
                Err(error) => {
                    importer.imported.notes.push(format!("{place} was skipped: {error}"));
                    continue;
                }
            };
            match importer.pool(name, pool, &place) {
                Ok(config) => versions.entry(name.clone()).or_default().push((&file.name, config)),
                Err(reason) => importer.imported.notes.push(format!("{place} was skipped: {reason}")),
            }
        }
    }
    for (name, versions) in versions {
        let config = importer.agreed(&name, &versions);
        importer.imported.fleet.pools.insert(name, config);
    }
    importer.finish()
}

/// Formats the first few values in which two proxies differ, as `name: first and second`.
fn named(differing: &[ValueChange]) -> String {
    const NAMED_MAX: usize = 2;
    let value = |text: &str| {
        if text.is_empty() { "none".to_owned() } else { text.to_owned() }
    };
    let shown = differing.iter().take(NAMED_MAX);
    let mut shown: Vec<String> =
        shown.map(|values| format!("{}: {} and {}", values.name, value(&values.from), value(&values.to))).collect();
    if differing.len() > NAMED_MAX {
        shown.push(format!("{} more", differing.len() - NAMED_MAX));
    }
    shown.join(", ")
}

struct Importer<'a> {
    known: &'a ImportContext,
    groups: BTreeMap<Address, GroupName>,
    /// The existing group of each pool server, matched by its address in any of the files.
    of_servers: BTreeMap<(PoolName, ServerName), GroupName>,
    /// Former addresses of servers.
    old: BTreeSet<(PoolName, ServerName, Address)>,
    imported: ProxyImport,
}

impl<'a> Importer<'a> {
    fn new(known: &'a ImportContext, old: BTreeSet<(PoolName, ServerName, Address)>) -> Self {
        let mut imported = ProxyImport::default();
        imported.fleet.cluster.clone_from(&known.cluster.cluster);
        Self {
            known,
            groups: known.groups().map(|(address, name)| (address, name.clone())).collect(),
            of_servers: BTreeMap::new(),
            old,
            imported,
        }
    }

    /// Matches servers to existing groups using the addresses in all files, since any one file may
    /// have a stale address.
    fn match_servers(&mut self, files: &[ProxyFile], names: &BTreeMap<same_name::PoolPosition, PoolName>) {
        for ((file, pool), name) in names {
            for server in &files[*file].pools[*pool].servers {
                let addresses = self.known.addresses(server).unwrap_or_default();
                let group = addresses.iter().find_map(|address| self.groups.get(address));
                if let (Some(group), Ok(server)) = (group, ServerName::new(&server.ring_name())) {
                    self.of_servers.insert((name.clone(), server), group.clone());
                }
            }
        }
    }

    fn pool(&mut self, name: &PoolName, pool: &FilePool, place: &str) -> Result<PoolConfig, String> {
        if let Some(fault) = &pool.fault {
            return Err(fault.to_string());
        }
        if pool.servers.is_empty() && pool.groups.is_empty() {
            return Err("it has no servers".to_owned());
        }
        let option = |name: &str| pool.options.get(name).map(String::as_str);
        if pool.groups.is_empty() && option("redis") != Some("true") {
            return Err(match option("redis").filter(|value| *value != "false") {
                Some(value) => {
                    format!("twemproxy refuses redis: {value}: it accepts only true or false, in lower case")
                }
                None => "it is a memcached pool (redis: true is not set)".to_owned(),
            });
        }
        let hash = |text| KeyHash::from_name(text).ok_or_else(|| format!("its hash '{text}' is unknown"));
        let distribution =
            |text| Distribution::from_name(text).ok_or_else(|| format!("its distribution '{text}' is unknown"));
        let rules = RingConfig {
            hash: option("hash").map(hash).transpose()?.unwrap_or_default(),
            distribution: option("distribution").map(distribution).transpose()?.unwrap_or_default(),
            hash_tag: option("hash_tag").map(HashTag::new).transpose().map_err(|error| error.to_string())?,
        };
        let mut servers = Vec::new();
        for group in &pool.groups {
            servers.push(self.netease(group)?);
        }
        let mut wanted = Vec::new();
        for server in &pool.servers {
            wanted.push((server, self.known.addresses(server)?));
        }
        let reads = wanted.iter().any(|(server, _)| !server.replicas.is_empty());
        for (server, addresses) in wanted {
            servers.push(self.server(name, server, &addresses)?);
        }
        self.note_password(name, pool, &servers);
        if pool.auto_eject_warning().is_some() {
            self.imported.notes.push(format!(
                "{place} has auto_eject_hosts, which remaps keys when a server fails: the agent turns it off; \
                 a proxy without an agent needs it set to false"
            ));
        }
        let mut config = PoolConfig::new(rules, servers);
        config.reads.read_replicas = reads;
        config.check().map_err(|fault| fault.to_string())?;
        Ok(config)
    }

    /// Builds the pool server for a group of a NetEase proxy, which hashes keys by group name.
    fn netease(&mut self, group: &str) -> Result<PoolServer, String> {
        let name = GroupName::new(group).map_err(|error| error.to_string())?;
        let is_known = self.known.cluster.groups.contains_key(&name) || self.known.sentinel.groups.contains_key(&name);
        if !is_known {
            return Err(format!("group {name} is not in the cluster: import its sentinel.conf as well"));
        }
        self.take_over(&name);
        Ok(PoolServer { name: ServerName::new(group).map_err(|error| error.to_string())?, weight: 1, group: name })
    }

    fn server(&mut self, pool: &PoolName, server: &ProxyServer, addresses: &[Address]) -> Result<PoolServer, String> {
        let name = ServerName::new(&server.ring_name()).map_err(|error| error.to_string())?;
        let place = (pool.clone(), name.clone());
        let group = addresses.iter().find_map(|address| self.groups.get(address));
        let group = match group.or_else(|| self.of_servers.get(&place)).cloned() {
            Some(group) => group,
            None => {
                let group = pool.group_name_for(&name).map_err(|error| error.to_string())?;
                // The cluster may already have this group, if the proxy's file has an outdated address for it.
                if !self.known.cluster.groups.contains_key(&group) {
                    self.imported.fleet.groups.entry(group.clone()).or_default();
                }
                group
            }
        };
        self.take_over(&group);
        // For a group that is new to the cluster, collect the instances from the files of all proxies.
        if let Some(new) = self.imported.fleet.groups.get_mut(&group) {
            for address in addresses {
                let is_old = self.old.contains(&(pool.clone(), name.clone(), *address));
                if !is_old && !new.instances.contains(address) {
                    new.instances.push(*address);
                }
                self.groups.insert(*address, group.clone());
            }
        }
        Ok(PoolServer {
            name,
            weight: server.weight.parse().map_err(|_| format!("a weight is too large: {}", server.weight))?,
            group,
        })
    }

    /// Adds a group from the sentinel.conf to the imported fleet, unless the cluster already has
    /// it.
    fn take_over(&mut self, name: &GroupName) {
        let (known, fleet) = (self.known, &mut self.imported.fleet);
        if let Some(group) = known.sentinel.groups.get(name).filter(|_| !known.cluster.groups.contains_key(name)) {
            fleet.groups.entry(name.clone()).or_insert_with(|| group.clone());
        }
    }

    /// Returns the pool configuration whose hash ring most proxies share, and adds a note for each
    /// proxy that differs. Such proxies already miss each other's keys.
    fn agreed(&mut self, name: &PoolName, versions: &[(&str, PoolConfig)]) -> PoolConfig {
        let share = |one: &PoolConfig, other: &PoolConfig| {
            let same = |first: usize, second: usize| one.servers[first].group == other.servers[second].group;
            moved_fraction(one.ring(), other.ring(), same)
        };
        let is_same = |one: &PoolConfig, other: &PoolConfig| {
            share(one, other).is_zero() && one.rules.hash_tag == other.rules.hash_tag
        };
        let followers = |config: &PoolConfig| versions.iter().filter(|(_, other)| is_same(config, other)).count();
        // `max_by_key` returns the last maximum, so reverse the order to let the first file win a tie.
        let most = versions.iter().rev().max_by_key(|(_, config)| followers(config));
        let Some((file, config)) = most else {
            return PoolConfig::default();
        };
        for (other, theirs) in versions.iter().filter(|(_, theirs)| !is_same(config, theirs)) {
            let moved = share(config, theirs);
            let has_other_tag = config.rules.hash_tag != theirs.rules.hash_tag;
            let keys = match (moved.is_zero(), has_other_tag) {
                (true, _) => "keys with a hash tag".to_owned(),
                (false, true) => format!("{moved} of the keys, plus others with a hash tag"),
                (false, false) => format!("{moved} of the keys"),
            };
            self.imported.notes.push(format!(
                "pool {name}: {other} and {file} route {keys} to different servers ({}); using the pool from {file}",
                named(&differences(theirs, config))
            ));
        }
        config.clone()
    }

    /// Adds a note if new groups of the pool need a password, because the printed file never
    /// contains one.
    fn note_password(&mut self, name: &PoolName, pool: &FilePool, servers: &[PoolServer]) {
        let is_new = |server: &PoolServer| self.imported.fleet.groups.contains_key(&server.group);
        let has_password = pool.options.get("redis_auth").is_some_and(|password| !password.is_empty());
        let note = format!(
            "pool {name}: its servers require a password (redis_auth), which must be kept in a separate file: add auth-pass = \
             {{ file = \"FILE\" }} to [pools.{name}]"
        );
        if has_password && servers.iter().any(is_new) && !self.imported.notes.contains(&note) {
            self.imported.notes.push(note);
        }
    }

    fn finish(mut self) -> ProxyImport {
        let fleet = &mut self.imported.fleet;
        // Drop the groups that belong only to skipped pools.
        let servers = fleet.pools.values().flat_map(|pool| &pool.servers);
        let used: BTreeSet<GroupName> = servers.map(|server| server.group.clone()).collect();
        fleet.groups.retain(|name, _| used.contains(name));
        // Keep groups from a sentinel.conf even without a pool: clients may look them up by name.
        let groups = fleet.groups.values().chain(self.known.cluster.groups.values());
        let known: BTreeSet<Address> = groups.flat_map(|group| group.instances.clone()).collect();
        for (name, group) in &self.known.sentinel.groups {
            let is_known = self.known.cluster.groups.contains_key(name)
                || group.instances.iter().any(|address| known.contains(address));
            if !is_known {
                fleet.groups.entry(name.clone()).or_insert_with(|| group.clone());
            }
        }
        self.imported
    }
}
