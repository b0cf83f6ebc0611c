//! The JSON reply of `CFG STATUS LOAD`. Field names and meanings are a stable interface.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::pools::Pool;
use cfgserver_state::{Regions, Zones};
use serde::Serialize;

use super::curve::{LoadByMinute, LoadSeries, MINUTES, minute};
use super::{Load, LoadHistory};
use crate::status::{SnapshotOrigin, StatusInput};

/// Number of rows in the list of busiest pools.
const POOLS_LISTED: usize = 8;
const OTHERS_LISTED: usize = 5;
/// Maximum number of servers listed for a pool.
const SERVERS_MAX: usize = 2_000;

/// The part of the fleet that a load report covers.
#[derive(Clone, Debug)]
pub enum LoadScope {
    Fleet,
    /// A group or a Redis Cluster.
    Group(String),
    Pool(Arc<Pool>),
    Hosts(BTreeSet<IpAddr>),
    Zone(String),
    Region(String),
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct LoadReport {
    #[serde(flatten)]
    pub source: SnapshotOrigin,
    #[serde(flatten)]
    pub load: Load,
    pub hour: LoadByMinute,
    /// The busiest pools; only for the fleet.
    pub pools: Vec<PoolLoad>,
    /// For the fleet, the busiest groups and Redis Clusters. For a pool, its groups, fullest first.
    pub groups: Vec<NamedLoad>,
    /// The fullest hosts.
    pub hosts: Vec<NamedLoad>,
    /// For a pool, describes the server that uses much more memory than the others, if any.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uneven: String,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct NamedLoad {
    pub name: String,
    /// The group's server name in the pool.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub server: String,
    #[serde(flatten)]
    pub load: Load,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct PoolLoad {
    pub name: String,
    #[serde(flatten)]
    pub load: Load,
    /// Requests per second in each minute.
    pub requests: Vec<u64>,
    pub fullest: Option<NamedLoad>,
}

fn named(name: &impl ToString, load: Load) -> NamedLoad {
    NamedLoad { name: name.to_string(), server: String::new(), load }
}

/// Returns the top `few` items, ranked by `by`.
fn most<T, K: Ord>(things: impl Iterator<Item = (T, Load)>, few: usize, by: fn(&Load) -> K) -> Vec<(T, Load)> {
    let mut things = Vec::from_iter(things);
    things.sort_by_key(|(_, load)| Reverse(by(load)));
    things.truncate(few);
    things
}

impl LoadHistory {
    pub fn report(&self, sources: &StatusInput<'_>, of: &LoadScope) -> LoadReport {
        let (state, mut report) = (sources.state, LoadReport::default());
        let (zones, regions) = (Zones::of(state), Regions::of(state));
        let is_meant = |host: &IpAddr| match of {
            LoadScope::Fleet => true,
            LoadScope::Hosts(hosts) => hosts.contains(host),
            LoadScope::Zone(name) => zones.of_ip(*host) == name,
            LoadScope::Region(name) => regions.map_or("", |regions| regions.of_ip(*host)) == name,
            LoadScope::Group(_) | LoadScope::Pool(_) => false,
        };
        let hosts = Vec::from_iter(self.hosts.iter().filter(|(host, _)| is_meant(host)));
        let curves: Vec<&LoadSeries> = match of {
            LoadScope::Fleet => {
                (report.pools, report.groups) = (self.busiest_pools(sources), self.busiest_groups(sources));
                self.of_primaries().collect()
            }
            LoadScope::Group(name) => {
                let group = state.group_named(name).and_then(|group| self.groups.get(&group.id));
                let cluster = state.redis_cluster(name);
                Vec::from_iter(group.or_else(|| self.redis_clusters.get(&cluster?.name)))
            }
            LoadScope::Pool(pool) => {
                let servers = self.servers(state, pool);
                report.groups = servers.iter().take(SERVERS_MAX).map(super::Server::named).collect();
                report.uneven = self.describe_imbalance(state, pool);
                servers.iter().map(|server| server.curve).collect()
            }
            LoadScope::Hosts(_) | LoadScope::Zone(_) | LoadScope::Region(_) => {
                hosts.iter().map(|(_, curve)| *curve).collect()
            }
        };
        let hosts = hosts.iter().map(|(host, curve)| (*host, curve.now));
        let fullest = most(hosts, OTHERS_LISTED, |load| (load.memory.percent(), load.memory.memory_used));
        LoadReport {
            source: sources.source(),
            load: Load::sum(curves.iter().map(|curve| curve.now)),
            hour: self.hour(curves.into_iter()),
            hosts: fullest.into_iter().map(|(host, load)| named(host, load)).collect(),
            ..report
        }
    }

    fn hour<'a>(&self, curves: impl Iterator<Item = &'a LoadSeries>) -> LoadByMinute {
        let minutes = self.sampled.map_or(0..0, |(first, last)| {
            let end = minute(last) + 1;
            minute(first).max(end.saturating_sub(MINUTES))..end
        });
        LoadByMinute::sum(curves, minutes)
    }

    fn busiest_pools(&self, sources: &StatusInput<'_>) -> Vec<PoolLoad> {
        let pools = sources.state.pools().map(|pool| {
            let servers = self.servers(sources.state, pool);
            let load = Load::sum(servers.iter().map(|server| server.curve.now));
            ((pool, servers), load)
        });
        let mut busiest = most(pools, POOLS_LISTED, |load| load.requests_per_second);
        // Sort by name: rows in load order would change places with every sample.
        busiest.sort_by_key(|((pool, _), _)| &pool.name);
        let rows = busiest.into_iter().map(|((pool, servers), load)| PoolLoad {
            name: pool.name.to_string(),
            load,
            requests: self.hour(servers.iter().map(|server| server.curve)).requests_per_second,
            fullest: servers.first().map(super::Server::named),
        });
        rows.collect()
    }

    fn busiest_groups(&self, sources: &StatusInput<'_>) -> Vec<NamedLoad> {
        let groups = sources.state.groups_by_name();
        let groups = groups.filter_map(|group| Some((group.name.as_str(), self.of_group(group)?)));
        let clusters = self.of_redis_clusters().map(|(name, load)| (name.as_str(), load));
        let busiest = most(groups.chain(clusters), OTHERS_LISTED, |load| load.requests_per_second);
        busiest.iter().map(|(name, load)| named(name, *load)).collect()
    }
}

impl super::Server<'_> {
    fn named(&self) -> NamedLoad {
        NamedLoad { server: self.name.clone(), ..named(&self.group.name, self.curve.now) }
    }
}
