//! Load (requests, clients, memory) of groups and hosts: current values and the last hour.
//!
//! ```text
//! INFO of each instance -> Loads::sample -> Curve of each group, Redis Cluster and host -> LoadReport: sums for pools, zones, regions
//! ```
//!
//! A group's load is that of its primary; a host's is the sum over its instances. The time series
//! are neither replicated nor persisted, so they start over when the node restarts.

mod curve;
mod report;
mod sample;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;

use cfgserver_model::pools::Pool;
use cfgserver_model::text::data_size;
use cfgserver_model::{Address, Group, GroupId, Instant, RedisClusterName};
use cfgserver_state::State;
use curve::LoadSeries;
pub use report::{LoadReport, LoadScope};
use sample::Counter;
use serde::{Deserialize, Serialize};

use super::MemoryUse;

/// A server is flagged if its memory usage exceeds the median of the others by this many percent.
const UNEVEN_PERCENT: u64 = 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Load {
    /// Request rate as counted by Redis, including a few per second from the nodes.
    pub requests_per_second: u64,
    pub clients: u64,
    /// Memory usage. For groups the limit is their `maxmemory`, or 0 if any of them has none.
    #[serde(flatten)]
    pub memory: MemoryUse,
}

impl Load {
    /// Returns the sum of two loads. An instance that was never observed adds nothing and does not
    /// count as unlimited.
    #[must_use]
    fn plus(self, other: Self) -> Self {
        let has_no_limit = |memory: MemoryUse| memory.memory_limit == 0 && memory.memory_used > 0;
        let (own, its) = (self.memory, other.memory);
        Self {
            requests_per_second: self.requests_per_second.saturating_add(other.requests_per_second),
            clients: self.clients.saturating_add(other.clients),
            memory: MemoryUse {
                memory_used: own.memory_used.saturating_add(its.memory_used),
                memory_limit: match has_no_limit(own) || has_no_limit(its) {
                    true => 0,
                    false => own.memory_limit.saturating_add(its.memory_limit),
                },
            },
        }
    }

    fn sum(loads: impl Iterator<Item = Self>) -> Self {
        loads.fold(Self::default(), Self::plus)
    }
}

/// A node's in-memory load time series for groups, Redis Clusters and hosts.
#[derive(Debug, Default)]
pub struct LoadHistory {
    /// When the first and the last sample were taken.
    sampled: Option<(Instant, Instant)>,
    /// Number of samples in the current minute.
    samples: u64,
    counters: BTreeMap<Address, Counter>,
    groups: BTreeMap<GroupId, LoadSeries>,
    redis_clusters: BTreeMap<RedisClusterName, LoadSeries>,
    hosts: BTreeMap<IpAddr, LoadSeries>,
}

impl LoadHistory {
    /// Returns a group's current load; `None` before its first sample.
    pub fn of_group(&self, group: &Group) -> Option<Load> {
        self.groups.get(&group.id).map(|curve| curve.now)
    }

    pub fn of_redis_clusters(&self) -> impl Iterator<Item = (&RedisClusterName, Load)> {
        self.redis_clusters.iter().map(|(name, curve)| (name, curve.now))
    }

    pub fn of_hosts(&self) -> impl ExactSizeIterator<Item = (IpAddr, Load)> {
        self.hosts.iter().map(|(host, curve)| (*host, curve.now))
    }

    pub fn of_fleet(&self) -> Load {
        Load::sum(self.of_primaries().map(|curve| curve.now))
    }

    pub fn of_pool(&self, state: &State, pool: &Pool) -> Load {
        Load::sum(self.servers(state, pool).iter().map(|server| server.curve.now))
    }

    /// Returns the memory usage of a pool's fullest server as a percentage of `maxmemory`; `None`
    /// unless all servers set one.
    pub fn fullest_percent(&self, state: &State, pool: &Pool) -> Option<u64> {
        let servers = self.servers(state, pool);
        Some(servers.first().filter(|_| have_limits(&servers))?.curve.now.memory.percent())
    }

    /// Describes a pool's memory imbalance, such as `s3 is at 78 %, the others at 52 %`; empty if
    /// no server stands out.
    pub fn describe_imbalance(&self, state: &State, pool: &Pool) -> String {
        let servers = self.servers(state, pool);
        let [fullest, others @ ..] = servers.as_slice() else {
            return String::new();
        };
        let Some(usual) = others.get(others.len() / 2) else {
            return String::new();
        };
        let (name, rest) = (&fullest.name, if others.len() == 1 { "other one" } else { "others" });
        let [most, usual] = [fullest, usual].map(|server| server.curve.now.memory);
        let stands_out = |most: u64, usual: u64| most > 0 && most >= usual + (usual / 100 * UNEVEN_PERCENT).max(1);
        match have_limits(&servers) {
            true if most.percent() >= usual.percent() + UNEVEN_PERCENT => {
                format!("{name} is at {} %, the {rest} at {} %", most.percent(), usual.percent())
            }
            false if stands_out(most.memory_used, usual.memory_used + (1 << 20)) => {
                let [most, usual] = [most, usual].map(|memory| data_size(memory.memory_used));
                format!("{name} has {most}, the {rest} {usual}")
            }
            _ => String::new(),
        }
    }

    fn of_primaries(&self) -> impl Iterator<Item = &LoadSeries> {
        self.groups.values().chain(self.redis_clusters.values())
    }

    /// Returns the distinct groups of a pool, fullest first.
    fn servers<'a>(&'a self, state: &'a State, pool: &Pool) -> Vec<Server<'a>> {
        let mut groups: BTreeMap<GroupId, Server<'a>> = BTreeMap::new();
        for server in &pool.config.servers {
            let group = state.group_named(server.group.as_str());
            if let Some((group, curve)) = group.and_then(|group| Some((&**group, self.groups.get(&group.id)?))) {
                let name = server.name.to_string();
                groups.entry(group.id).or_insert(Server { name, group, curve });
            }
        }
        let mut servers = Vec::from_iter(groups.into_values());
        let by_share = have_limits(&servers);
        servers.sort_by_key(|server| {
            let memory = server.curve.now.memory;
            std::cmp::Reverse((if by_share { memory.percent() } else { 0 }, memory.memory_used))
        });
        servers
    }
}

/// A pool's group, under its first server name in that pool.
struct Server<'a> {
    name: String,
    group: &'a Group,
    curve: &'a LoadSeries,
}

fn have_limits(servers: &[Server<'_>]) -> bool {
    Load::sum(servers.iter().map(|server| server.curve.now)).memory.memory_limit > 0
}
