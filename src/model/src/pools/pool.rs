//! A pool and its configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::defects::{self, Mutation};
use crate::pools::{
    AllowlistError, GroupAlias, Lazy, Merge, PoolAllowlist, PoolName, ReadReplicaSet, ServerName, Split,
};
use crate::ring::{CharSign, Distribution, Ring, RingConfig, RingServer};
use crate::{Address, GroupName, Revision, SettingOverrides, is_default};

/// The replicated state of a pool: a keyspace that proxies shard across groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    pub name: PoolName,
    pub config: Arc<PoolConfig>,
    /// The revision of the last change to the configuration or to the address of a server's
    /// primary. Each version identifies one topology document, the same on every node.
    pub version: Revision,
    /// The revision of the last change of the configuration.
    pub changed: Revision,
    /// The revision at which a server's primary last changed address; 0 if none has. A proxy
    /// running an earlier version still sends requests to the old address.
    #[serde(default, skip_serializing_if = "is_default")]
    pub moved: Revision,
    /// Which replicas may serve reads.
    #[serde(default, skip_serializing_if = "ReadReplicaSet::is_unknown")]
    pub readable: ReadReplicaSet,
    /// Settings that its groups inherit.
    #[serde(default, skip_serializing_if = "SettingOverrides::is_empty")]
    pub own: Arc<SettingOverrides>,
    /// Splits in progress, keyed by the name of the new group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub splits: Arc<BTreeMap<GroupName, Split>>,
    /// Merges, keyed by the name of the group that gives up its keys.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub merges: Arc<BTreeMap<GroupName, Merge>>,
    /// The names of merged groups.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: Arc<BTreeMap<GroupName, GroupAlias>>,
    /// The serialized topology document for proxies, cached on first use.
    #[serde(skip)]
    pub document: Lazy<Bytes>,
}

impl Pool {
    /// Creates a pool whose configuration was set at `revision`.
    pub fn new(name: PoolName, config: Arc<PoolConfig>, revision: Revision) -> Self {
        Self {
            name,
            config,
            version: revision,
            changed: revision,
            moved: 0,
            readable: ReadReplicaSet::default(),
            own: Arc::default(),
            splits: Arc::default(),
            merges: Arc::default(),
            aliases: Arc::default(),
            document: Lazy::default(),
        }
    }

    /// Returns the pool with a new configuration and version.
    pub fn with_config(&self, config: Arc<PoolConfig>, revision: Revision) -> Self {
        Self {
            moved: self.moved,
            own: self.own.clone(),
            splits: self.splits.clone(),
            merges: self.merges.clone(),
            aliases: self.aliases.clone(),
            readable: self.readable.under(&config, revision),
            ..Self::new(self.name.clone(), config, revision)
        }
    }

    /// Returns the pool with `config` and an unchanged version, if `config` differs only in
    /// `requests_per_second` or `home`. Proxies need no new topology document for those.
    pub fn with_same_document(&self, config: &Arc<PoolConfig>) -> Option<Self> {
        let changed = PoolConfig {
            requests_per_second: config.requests_per_second,
            home: config.home.clone(),
            ..PoolConfig::clone(&self.config)
        };
        let differs_in_it_alone = self.config != *config && changed == **config;
        differs_in_it_alone.then(|| Self { config: config.clone(), ..self.clone() })
    }

    /// Returns the pool with a new version, for when data outside the pool that appears in its
    /// topology document has changed.
    pub fn with_version(&self, revision: Revision) -> Self {
        Self { version: revision, ..self.clone() }
    }

    /// Returns the configuration that the pool will have once its pending splits complete.
    pub fn desired_config(&self) -> Arc<PoolConfig> {
        let pending = || self.splits.iter().filter(|(_, split)| split.is_pending());
        if pending().next().is_none() {
            return self.config.clone();
        }
        let mut config = PoolConfig::clone(&self.config);
        for (group, split) in pending() {
            config.regroup(&split.servers, group);
        }
        Arc::new(config)
    }

    /// Returns the aliases under which proxies that follow Sentinel's events know the servers of merged groups.
    pub fn aliases_by_server(&self) -> BTreeMap<&ServerName, &GroupName> {
        let mut found = BTreeMap::new();
        for (name, alias) in self.aliases.iter() {
            // After several merges, prefer the name that NetEase's proxy places the keys by.
            if name.as_str() == alias.server.as_str() || !found.contains_key(&alias.server) {
                found.insert(&alias.server, name);
            }
        }
        found
    }

    /// Returns the pool as restored from a backup, with all versions raised to `revision`. Proxies
    /// may be running later versions than the backup's, with other addresses.
    pub fn restored(&self, revision: Revision) -> Self {
        let mut pool = Self {
            version: revision,
            changed: revision,
            moved: revision,
            splits: Arc::default(),
            merges: Arc::default(),
            ..self.clone()
        };
        if !pool.readable.is_unknown() {
            pool.readable.version = revision;
        }
        pool
    }

    /// Returns the pool after the primary of `group` changed address. The cost does not grow with
    /// the pool's size, because a failed host may hold a thousand primaries.
    pub fn after_primary_change(&self, group: &GroupName, primary: Address, revision: Revision) -> Self {
        let mut pool = Self { version: revision, moved: revision, ..self.clone() };
        pool.readable.promoted(group, primary, revision);
        if defects::is_on(Mutation::TopologyKept) {
            pool.document = self.document.outdated();
        }
        if defects::is_on(Mutation::ServerNamedByAddress) {
            pool.config = Arc::new(self.config.named_by_address(group, primary));
        }
        pool
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolConfig {
    /// Hash function, distribution and hash tag of the ring.
    pub rules: RingConfig,
    /// The pool's servers. Their order does not matter to proxies.
    pub servers: Vec<PoolServer>,
    /// Maps each part to the server whose keys it shares. Only `ketama` needs parts: there, a new
    /// server would take keys from all the others.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub parts: BTreeMap<ServerName, ServerName>,
    /// Which replicas may serve reads.
    #[serde(skip_serializing_if = "is_default")]
    pub reads: ReadRules,
    /// Request rate above which the pool is flagged as needing attention; 0 disables this. No
    /// requests are rejected.
    #[serde(skip_serializing_if = "is_default")]
    pub requests_per_second: u64,
    /// The client allowlist, for proxies that support one.
    #[serde(skip_serializing_if = "PoolAllowlist::is_empty")]
    pub clients: PoolAllowlist,
    /// The home region of the pool's primaries; empty for none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub home: String,
    #[serde(skip)]
    ring: Lazy<Ring>,
}

/// One server of a pool: a named position in the hash ring, backed by a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolServer {
    pub name: ServerName,
    /// The server's share of the keys, relative to the other servers.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub weight: u32,
    /// The group that stores the server's keys. A group in use by a pool cannot be removed, so the
    /// name always refers to the same group.
    pub group: GroupName,
}

/// The group to which proxies route a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOwner<'a> {
    Group(&'a GroupName),
    /// The first group for proxies on CPUs with signed `char`, the second for those with unsigned
    /// `char`.
    Either(&'a GroupName, &'a GroupName),
    /// The ring does not assign keys to a fixed server.
    Anywhere,
}

fn one() -> u32 {
    1
}

fn is_one(weight: &u32) -> bool {
    *weight == 1
}

/// A pool's policy for reading from replicas, for proxies that support it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ReadRules {
    pub read_replicas: bool,
    /// A replica with more replication lag than this gets no reads.
    pub max_replica_lag_bytes: u64,
    /// How long a replica must have been eligible before it gets reads again.
    pub read_return_after_seconds: u64,
    /// This many replicas keep getting reads even if they are ineligible, unless they are down.
    pub min_replicas_to_read: u32,
}

impl Default for ReadRules {
    fn default() -> Self {
        Self {
            read_replicas: false,
            max_replica_lag_bytes: 10 << 20,
            read_return_after_seconds: 30,
            min_replicas_to_read: 1,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PoolConfigError {
    #[error("a pool needs at least one server: add one, or remove the pool")]
    NoServers,
    #[error("server '{0}' is listed twice: give the second one a different name")]
    SameName(ServerName),
    #[error("server '{0}' has weight 0: use 1 or more, or remove the server")]
    NoWeight(ServerName),
    #[error("server '{0}' is part of '{1}', but the pool has no such server with keys of its own")]
    NoWhole(ServerName, ServerName),
    #[error("server '{0}' is part of another server, which only ketama needs: remove part-of")]
    NeedsNoParts(ServerName),
    #[error("server '{0}' is part of another server, and all parts have the same share: remove its weight")]
    WeighedPart(ServerName),
    /// The sum of the weights would overflow in the proxies.
    #[error("the weights add up to more than {}: use smaller ones", i32::MAX)]
    TooHeavy,
    #[error("clients: {0}")]
    Clients(#[from] AllowlistError),
}

impl PoolConfigError {
    /// Returns the offending server, if the error concerns one.
    pub fn server(&self) -> Option<&ServerName> {
        match self {
            Self::SameName(server)
            | Self::NoWeight(server)
            | Self::NoWhole(server, _)
            | Self::NeedsNoParts(server)
            | Self::WeighedPart(server) => Some(server),
            Self::NoServers | Self::TooHeavy | Self::Clients(_) => None,
        }
    }
}

impl PoolConfig {
    /// Creates a configuration with defaults for all other settings.
    pub fn new(rules: RingConfig, servers: Vec<PoolServer>) -> Self {
        Self { rules, servers, ..Self::default() }
    }

    /// Assigns `servers` to `group`.
    pub fn regroup(&mut self, servers: &BTreeSet<ServerName>, group: &GroupName) {
        let named = |server: &&mut PoolServer| servers.contains(&server.name);
        let regrouped = self.servers.iter_mut().filter(named);
        regrouped.for_each(|server| server.group = group.clone());
    }

    pub fn check(&self) -> Result<(), PoolConfigError> {
        if self.servers.is_empty() {
            return Err(PoolConfigError::NoServers);
        }
        let mut names = BTreeSet::new();
        for server in &self.servers {
            if server.weight == 0 {
                return Err(PoolConfigError::NoWeight(server.name.clone()));
            }
            if !names.insert(&server.name) {
                return Err(PoolConfigError::SameName(server.name.clone()));
            }
        }
        for (part, whole) in &self.parts {
            if self.rules.distribution != Distribution::Ketama {
                return Err(PoolConfigError::NeedsNoParts(part.clone()));
            }
            if !names.contains(whole) || self.parts.contains_key(whole) {
                return Err(PoolConfigError::NoWhole(part.clone(), whole.clone()));
            }
            if self.servers.iter().any(|server| server.name == *part && server.weight != 1) {
                return Err(PoolConfigError::WeighedPart(part.clone()));
            }
        }
        let total: u64 = self.servers.iter().map(|server| u64::from(server.weight)).sum();
        // The proxies read weights as signed 32-bit integers.
        if total > i32::MAX as u64 {
            return Err(PoolConfigError::TooHeavy);
        }
        Ok(self.clients.check()?)
    }

    /// Returns the hash ring, computing it on first use.
    pub fn ring(&self) -> &Ring {
        let servers = self.servers.iter().map(|server| RingServer {
            name: server.name.as_str(),
            weight: server.weight,
            part_of: self.parts.get(&server.name).map(ServerName::as_str),
        });
        self.ring.get(|| Ring::with_parts(&self.rules, servers))
    }

    /// Names a group's servers after its primary's address, as in a proxy file without server
    /// names. Used only by a seeded defect.
    fn named_by_address(&self, group: &GroupName, primary: Address) -> Self {
        let mut config = self.clone();
        for server in config.servers.iter_mut().filter(|server| server.group == *group) {
            if let Ok(name) = ServerName::new(&primary.to_string()) {
                server.name = name;
            }
        }
        config
    }

    /// Returns the server that owns `key` for proxies on x86-64, or `None` if it can be any server.
    pub fn server_of(&self, key: &[u8]) -> Option<&PoolServer> {
        self.server_for(CharSign::Signed, key)
    }

    /// Returns the server that owns `key` for proxies whose C `char` has the given signedness.
    pub fn server_for(&self, chars: CharSign, key: &[u8]) -> Option<&PoolServer> {
        self.servers.get(self.ring().server_for(chars, key)?)
    }

    /// Returns the group that owns `key`. If `chars` is `None`, considers both signed and unsigned
    /// `char`.
    pub fn owner_of(&self, key: &[u8], chars: Option<CharSign>) -> KeyOwner<'_> {
        let group = |chars| self.server_for(chars, key).map(|server| &server.group);
        let all = match chars {
            Some(chars) => [group(chars); 2],
            None => [group(CharSign::Signed), group(CharSign::Unsigned)],
        };
        match all {
            [Some(one), Some(other)] if one == other => KeyOwner::Group(one),
            [Some(one), Some(other)] => KeyOwner::Either(one, other),
            _ => KeyOwner::Anywhere,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn config(servers: &[(&str, u32)]) -> PoolConfig {
        let server = |(name, weight): &(&str, u32)| PoolServer {
            name: ServerName::new(name).unwrap(),
            weight: *weight,
            group: GroupName::new(format!("p-{name}")).unwrap(),
        };
        PoolConfig::new(RingConfig::default(), servers.iter().map(server).collect())
    }

    #[test]
    fn a_pool_that_no_proxy_could_have_is_refused() {
        let name = |text| ServerName::new(text).unwrap();
        assert_eq!(config(&[("a", 1), ("b", 2)]).check(), Ok(()));
        assert_eq!(config(&[]).check(), Err(PoolConfigError::NoServers));
        assert_eq!(config(&[("a", 1), ("a", 1)]).check(), Err(PoolConfigError::SameName(name("a"))));
        assert_eq!(config(&[("a", 1), ("b", 0)]).check(), Err(PoolConfigError::NoWeight(name("b"))));
        assert_eq!(config(&[("a", 1), ("b", i32::MAX as u32)]).check(), Err(PoolConfigError::TooHeavy));
    }

    #[test]
    fn another_number_of_requests_is_no_new_version_for_proxies() {
        let pool = Pool::new(PoolName::new("p").unwrap(), Arc::new(config(&[("a", 1)])), 7);
        let mut limited = config(&[("a", 1)]);
        limited.requests_per_second = 50_000;
        let after = pool.with_same_document(&Arc::new(limited.clone())).unwrap();
        assert_eq!((after.version, after.changed, &*after.config), (7, 7, &limited));
        assert_eq!(after.with_same_document(&after.config), None);
        limited.servers[0].weight = 2;
        assert_eq!(pool.with_same_document(&Arc::new(limited)), None);
    }

    #[test]
    fn a_changed_copy_has_a_ring_of_its_own() {
        let one = config(&[("a", 1)]);
        assert_eq!(one.server_of(b"k").unwrap().name.as_str(), "a");
        let mut other = one.clone();
        other.servers = config(&[("b", 1)]).servers;
        assert_eq!(other.server_of(b"k").unwrap().name.as_str(), "b");
    }
}
