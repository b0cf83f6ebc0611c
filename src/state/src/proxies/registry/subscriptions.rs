//! Matches the subscriptions of Sentinel-aware proxies with the reports of their agents. A subscription belongs to an agent of its
//! kind on its host, as long as that host has an agent for each subscription.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use cfgserver_model::pools::PoolName;
use cfgserver_model::{CollectMap, Instant};

use super::{ProxyRegistry, RegisteredProxy};
use crate::proxies::{Fork, ProxyReport, Subscriber, Subscribers};

/// Returns the host of an address. The port of a subscription changes with each connection.
pub(super) fn host_of(address: &str) -> String {
    match address.parse::<SocketAddr>() {
        Ok(place) => place.ip().to_canonical().to_string(),
        Err(_) => address.to_owned(),
    }
}

impl RegisteredProxy {
    pub(super) fn fork(&self) -> Option<Fork> {
        Fork::of(&self.report.kind)
    }

    /// Returns the host from which the proxy or its agent connects.
    pub(super) fn host(&self) -> String {
        let source = self.report.source.clone();
        source.unwrap_or_else(|| host_of(&self.report.address))
    }

    /// Whether the proxy follows the switches of a pool's groups by itself, and the cluster cannot know with which ring. BDRP
    /// names no groups when it subscribes.
    fn hides_its_ring(&self, pool: &PoolName) -> bool {
        match self.fork() {
            Some(Fork::Bdrp) => self.report.pools.is_empty(),
            _ => self.is_sentinel_aware() && self.report.pools.contains_key(pool),
        }
    }
}

impl ProxyRegistry {
    /// Returns the addresses of the subscriptions whose proxies are also known by their agents.
    pub(super) fn subscriptions_of_agents(&self, now: Instant) -> BTreeSet<&str> {
        let mut agents: BTreeMap<(Fork, String), Vec<&ProxyReport>> = BTreeMap::new();
        // NetEase's proxy has one subscription for each pool.
        let mut subscriptions: BTreeMap<(Fork, String, Vec<&PoolName>), Vec<&RegisteredProxy>> = BTreeMap::new();
        for known in self.proxies.values() {
            let Some(fork) = known.fork() else { continue };
            if known.is_sentinel_aware() {
                let pools = Vec::from_iter(known.report.pools.keys());
                subscriptions
                    .entry((fork, known.host(), pools))
                    .or_default()
                    .push(known);
                continue;
            }
            for host in BTreeSet::from([known.host(), host_of(&known.report.address)]) {
                agents.entry((fork, host)).or_default().push(&known.report);
            }
        }
        let mut matched = BTreeSet::new();
        for ((fork, host, pools), same) in subscriptions {
            let tracks_all = |agent: &&&ProxyReport| pools.iter().all(|pool| agent.pools.contains_key(*pool));
            let agents = agents
                .get(&(fork, host))
                .into_iter()
                .flatten()
                .filter(tracks_all)
                .count();
            // Without a pool of the cluster, the subscriptions of one NetEase process cannot be told from those of several.
            let is_countable = fork == Fork::Bdrp || !pools.is_empty();
            let processes = same.iter().filter(|known| is_countable && !known.is_gone(now)).count();
            if agents >= processes.max(1) {
                matched.extend(same.iter().map(|known| known.report.address.as_str()));
            }
        }
        matched
    }

    /// Returns the hosts of the Sentinel-aware proxies that use a pool, or may, and whose ring no agent reports. They would follow
    /// a split with their old ring, and write half of the keys to the wrong group.
    pub fn without_agent(&self, pool: &PoolName, now: Instant) -> Vec<String> {
        let matched = self.subscriptions_of_agents(now);
        let unknown = self.proxies.values();
        let unknown =
            unknown.filter(|known| known.hides_its_ring(pool) && !matched.contains(known.report.address.as_str()));
        Vec::from_iter(BTreeSet::from_iter(unknown.map(RegisteredProxy::host)))
    }

    /// Returns the address of one proxy of each fork whose agent tracks a pool.
    pub fn forks(&self, pool: &PoolName) -> BTreeMap<Fork, String> {
        let agents = self.proxies.values();
        let agents = agents.filter(|known| !known.is_sentinel_aware() && known.report.pools.contains_key(pool));
        agents
            .filter_map(|known| Some((known.fork()?, known.report.address.clone())))
            .collect_map()
    }

    /// Returns the subscribers of each node that has reported in this term. Those of a node that has died since are kept.
    pub fn subscribers(&self, now: Instant) -> Subscribers {
        let matched = self.subscriptions_of_agents(now);
        let mut all: Subscribers = self.reporting.iter().map(|node| (*node, BTreeSet::new())).collect_map();
        for known in self.proxies.values().filter(|known| known.is_sentinel_aware()) {
            let Some(kind) = known.fork() else { continue };
            all.entry(known.node).or_default().insert(Subscriber {
                kind,
                has_agent: matched.contains(known.report.address.as_str()),
                host: known.host(),
            });
        }
        all
    }

    pub fn has_sentinel_aware_proxies(&self) -> bool {
        self.proxies.values().any(RegisteredProxy::is_sentinel_aware)
    }
}
