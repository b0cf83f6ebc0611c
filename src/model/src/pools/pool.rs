//! A pool, and what is configured of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::defects::{self, Mutation};
use crate::pools::{Clients, ClientsFault, Lazy, PoolName, Readable, ServerName, Split};
use crate::ring::{CharSign, Distribution, Ring, RingServer, Rules};
use crate::{Address, GroupName, OwnSettings, Revision, is_default};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    pub name: PoolName,
    pub config: Arc<PoolConfig>,
    /// The revision at which the configuration changed, or the primary of a server's group got another address. So one
    /// version is one document for proxies, on every node.
    pub version: Revision,
    /// The revision of the last change of the configuration.
    pub changed: Revision,
    /// The revision at which the primary of a server's group got another address last; 0 if none has. A proxy that runs an
    /// earlier version still sends requests to the old address.
    #[serde(default, skip_serializing_if = "is_default")]
    pub moved: Revision,
    /// Which replicas may serve reads.
    #[serde(default, skip_serializing_if = "Readable::is_unknown")]
    pub readable: Readable,
    /// Settings that its groups inherit.
    #[serde(default, skip_serializing_if = "OwnSettings::is_empty")]
    pub own: Arc<OwnSettings>,
    /// Servers that get groups of their own, by the names of these groups.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub splits: Arc<BTreeMap<GroupName, Split>>,
    /// The document for proxies, as bytes.
    #[serde(skip)]
    pub document: Lazy<Bytes>,
}

impl Pool {
    /// A pool that was configured so at `revision`.
    pub fn new(name: PoolName, config: Arc<PoolConfig>, revision: Revision) -> Self {
        Self {
            name,
            config,
            version: revision,
            changed: revision,
            moved: 0,
            readable: Readable::default(),
            own: Arc::default(),
            splits: Arc::default(),
            document: Lazy::default(),
        }
    }

    /// The pool under another configuration.
    pub fn configured(&self, config: Arc<PoolConfig>, revision: Revision) -> Self {
        Self {
            moved: self.moved,
            own: self.own.clone(),
            splits: self.splits.clone(),
            readable: self.readable.under(&config, revision),
            ..Self::new(self.name.clone(), config, revision)
        }
    }

    /// The pool with another number of requests or another home, if nothing else differs: no proxy needs a new document for that.
    pub fn with_same_document(&self, config: &Arc<PoolConfig>) -> Option<Self> {
        let changed = PoolConfig {
            requests_per_second: config.requests_per_second,
            home: config.home.clone(),
            ..PoolConfig::clone(&self.config)
        };
        let differs_in_it_alone = self.config != *config && changed == **config;
        differs_in_it_alone.then(|| Self {
            config: config.clone(),
            ..self.clone()
        })
    }

    /// The pool under a new version, because its document names something that is not its own.
    pub fn renewed(&self, revision: Revision) -> Self {
        Self {
            version: revision,
            ..self.clone()
        }
    }

    /// The configuration that the pool has once its servers have their own groups.
    pub fn wanted(&self) -> Arc<PoolConfig> {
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

    /// The pool of a backup. Proxies may have followed later versions than that had, with other addresses.
    pub fn restored(&self, revision: Revision) -> Self {
        let mut pool = Self {
            version: revision,
            changed: revision,
            moved: revision,
            splits: Arc::default(),
            ..self.clone()
        };
        if !pool.readable.is_unknown() {
            pool.readable.version = revision;
        }
        pool
    }

    /// The pool after the primary of a group got another address. It costs nothing that grows with the pool: a host may die
    /// with a thousand primaries.
    pub fn after_move(&self, group: &GroupName, primary: Address, revision: Revision) -> Self {
        let mut pool = Self {
            version: revision,
            moved: revision,
            ..self.clone()
        };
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
    /// What the ring is computed from, besides the servers.
    pub rules: Rules,
    /// The servers. Their order means nothing to proxies.
    pub servers: Vec<PoolServer>,
    /// Servers that share the keys of another one -> that one. Only `ketama` needs them: there a new server would take keys of all
    /// others.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub parts: BTreeMap<ServerName, ServerName>,
    /// Which replicas may serve reads.
    #[serde(skip_serializing_if = "is_default")]
    pub reads: ReadRules,
    /// With more than that, the pool needs attention; 0: never. Nothing is refused.
    #[serde(skip_serializing_if = "is_default")]
    pub requests_per_second: u64,
    /// Which clients its proxies serve, where they can refuse others.
    #[serde(skip_serializing_if = "Clients::is_empty")]
    pub clients: Clients,
    /// The region in which its primaries belong; empty if it has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub home: String,
    #[serde(skip)]
    ring: Lazy<Ring>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolServer {
    pub name: ServerName,
    /// Its share of the keys, in proportion to the other servers.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub weight: u32,
    /// The group that has its keys. A group that a pool uses cannot be removed, so that a name always means the same one.
    pub group: GroupName,
}

/// Where proxies send a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOwner<'a> {
    Group(&'a GroupName),
    /// To the first one from processors whose `char` has a sign, and to the second one from others.
    Either(&'a GroupName, &'a GroupName),
    /// The ring gives keys no place.
    Anywhere,
}

fn one() -> u32 {
    1
}

fn is_one(weight: &u32) -> bool {
    *weight == 1
}

/// Which replicas may serve reads of a pool, where its proxies can use them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ReadRules {
    pub read_replicas: bool,
    /// A replica that is further behind gets no reads.
    pub max_replica_lag_bytes: u64,
    /// How long a replica must have been fit before it gets reads again.
    pub read_return_after_seconds: u64,
    /// So many replicas keep getting reads even if they are unfit, unless they are dead.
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
pub enum PoolFault {
    #[error("a pool needs a server: add one, or leave the pool out")]
    NoServers,
    #[error("server '{0}' is there twice: give the second one a name of its own")]
    SameName(ServerName),
    #[error("server '{0}' has the weight 0: write 1 or more, or leave the server out")]
    NoWeight(ServerName),
    #[error("server '{0}' is part of '{1}', and the pool has no such server with keys of its own")]
    NoWhole(ServerName, ServerName),
    #[error("server '{0}' is part of another one, which only ketama needs: leave part-of out")]
    NeedsNoParts(ServerName),
    #[error("server '{0}' is part of another one, and all parts have the same share: leave its weight out")]
    WeighedPart(ServerName),
    /// The proxies cannot add the weights.
    #[error("the weights add up to more than {}: write smaller ones", i32::MAX)]
    TooHeavy,
    #[error("clients: {0}")]
    Clients(#[from] ClientsFault),
}

impl PoolFault {
    /// The server that is wrong.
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
    /// A configuration without further settings.
    pub fn new(rules: Rules, servers: Vec<PoolServer>) -> Self {
        Self {
            rules,
            servers,
            ..Self::default()
        }
    }

    /// Gives these servers another group.
    pub fn regroup(&mut self, servers: &BTreeSet<ServerName>, group: &GroupName) {
        let named = |server: &&mut PoolServer| servers.contains(&server.name);
        let regrouped = self.servers.iter_mut().filter(named);
        regrouped.for_each(|server| server.group = group.clone());
    }

    pub fn check(&self) -> Result<(), PoolFault> {
        if self.servers.is_empty() {
            return Err(PoolFault::NoServers);
        }
        let mut names = BTreeSet::new();
        for server in &self.servers {
            if server.weight == 0 {
                return Err(PoolFault::NoWeight(server.name.clone()));
            }
            if !names.insert(&server.name) {
                return Err(PoolFault::SameName(server.name.clone()));
            }
        }
        for (part, whole) in &self.parts {
            if self.rules.distribution != Distribution::Ketama {
                return Err(PoolFault::NeedsNoParts(part.clone()));
            }
            if !names.contains(whole) || self.parts.contains_key(whole) {
                return Err(PoolFault::NoWhole(part.clone(), whole.clone()));
            }
            if self
                .servers
                .iter()
                .any(|server| server.name == *part && server.weight != 1)
            {
                return Err(PoolFault::WeighedPart(part.clone()));
            }
        }
        let total: u64 = self.servers.iter().map(|server| u64::from(server.weight)).sum();
        // The proxies read a weight as a signed number.
        if total > i32::MAX as u64 {
            return Err(PoolFault::TooHeavy);
        }
        Ok(self.clients.check()?)
    }

    /// The ring, which is computed once.
    pub fn ring(&self) -> &Ring {
        let servers = self.servers.iter().map(|server| RingServer {
            name: server.name.as_str(),
            weight: server.weight,
            part_of: self.parts.get(&server.name).map(ServerName::as_str),
        });
        self.ring.get(|| Ring::with_parts(&self.rules, servers))
    }

    /// The servers of a group have its address as their name, as in a proxy's file without names: a defect for tests.
    fn named_by_address(&self, group: &GroupName, primary: Address) -> Self {
        let mut config = self.clone();
        for server in config.servers.iter_mut().filter(|server| server.group == *group) {
            if let Ok(name) = ServerName::new(&primary.to_string()) {
                server.name = name;
            }
        }
        config
    }

    /// The server that has a key for proxies on x86-64; `None` when that may be any.
    pub fn server_of(&self, key: &[u8]) -> Option<&PoolServer> {
        self.server_for(CharSign::Signed, key)
    }

    /// The same for proxies on processors with such a `char`.
    pub fn server_for(&self, chars: CharSign, key: &[u8]) -> Option<&PoolServer> {
        self.servers.get(self.ring().server_for(chars, key)?)
    }

    /// The group that has a key, for all proxies whatever their processor is if `chars` is not known.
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
        PoolConfig::new(Rules::default(), servers.iter().map(server).collect())
    }

    #[test]
    fn a_pool_that_no_proxy_could_have_is_refused() {
        let name = |text| ServerName::new(text).unwrap();
        assert_eq!(config(&[("a", 1), ("b", 2)]).check(), Ok(()));
        assert_eq!(config(&[]).check(), Err(PoolFault::NoServers));
        assert_eq!(
            config(&[("a", 1), ("a", 1)]).check(),
            Err(PoolFault::SameName(name("a")))
        );
        assert_eq!(
            config(&[("a", 1), ("b", 0)]).check(),
            Err(PoolFault::NoWeight(name("b")))
        );
        assert_eq!(
            config(&[("a", 1), ("b", i32::MAX as u32)]).check(),
            Err(PoolFault::TooHeavy)
        );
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
