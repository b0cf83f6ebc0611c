//! Matches the subscriptions of Sentinel-aware proxies with the reports of their agents. A subscription belongs to an agent of its
//! kind on its host, as long as that host has an agent for each subscription.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use cfgserver_model::pools::PoolName;
use cfgserver_model::{DurationMs, Instant, NodeId};

use super::{ProxyRegistry, ProxyRow, RegisteredProxy};
use crate::proxies::{Fork, ProxyReport, ProxyState, Subscriber, Subscribers};

/// A new leader has the lists of all running nodes by then.
const LISTED_MS: DurationMs = 1_500;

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

    fn is_bdrp_subscription(&self) -> bool {
        self.is_sentinel_aware() && self.fork() == Some(Fork::Bdrp)
    }

    /// Returns the host from which the proxy or its agent connects.
    pub(super) fn host(&self) -> String {
        let source = self.report.source.clone();
        source.unwrap_or_else(|| host_of(&self.report.address))
    }

    /// Returns the address that its agent reports, or else its host.
    pub(super) fn name(&self) -> String {
        if self.is_sentinel_aware() {
            return self.host();
        }
        self.report.address.clone()
    }

    /// Returns the hosts on which an agent's proxy may subscribe.
    fn agent_hosts(&self) -> BTreeSet<String> {
        BTreeSet::from([self.host(), host_of(&self.report.address)])
    }

    /// Whether this is the agent of a running BDRP on none of the `subscribed` hosts.
    pub(super) fn lacks_subscription(&self, subscribed: &BTreeSet<String>) -> bool {
        let is_running = matches!(self.report.state, ProxyState::Runs | ProxyState::Waits);
        self.fork() == Some(Fork::Bdrp) && is_running && self.agent_hosts().is_disjoint(subscribed)
    }

    /// Whether the proxy follows the switches of a pool's groups by itself, and the cluster cannot know with which ring. BDRP
    /// names no groups when it subscribes.
    fn hides_its_ring(&self, pool: &PoolName) -> bool {
        match self.fork() {
            Some(Fork::Bdrp) => self.report.pools.is_empty() && self.report.state != ProxyState::Fails,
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
                subscriptions.entry((fork, known.host(), pools)).or_default().push(known);
                continue;
            }
            for host in known.agent_hosts() {
                agents.entry((fork, host)).or_default().push(&known.report);
            }
        }
        let mut matched = BTreeSet::new();
        for ((fork, host, pools), same) in subscriptions {
            let tracks_all = |agent: &&&ProxyReport| pools.iter().all(|pool| agent.pools.contains_key(*pool));
            let agents = agents.get(&(fork, host)).into_iter().flatten().filter(tracks_all).count();
            // Without a pool of the cluster, the subscriptions of one NetEase process cannot be told from those of several.
            let is_countable = fork == Fork::Bdrp || !pools.is_empty();
            let processes = same.iter().filter(|known| is_countable && !known.is_gone(now)).count();
            if agents >= processes.max(1) {
                matched.extend(same.iter().map(|known| known.report.address.as_str()));
            }
        }
        matched
    }

    /// Returns the Sentinel-aware proxies that use a pool, or may, and whose ring no agent reports, as [`Self::forget`] takes them.
    /// They would follow a split with their old ring, and write half of the keys to the wrong group.
    pub fn without_agent(&self, pool: &PoolName, now: Instant) -> BTreeMap<String, Fork> {
        let matched = self.subscriptions_of_agents(now);
        let unknown = self.proxies.values();
        let unknown =
            unknown.filter(|known| known.hides_its_ring(pool) && !matched.contains(known.report.address.as_str()));
        let mut names = unknown.filter_map(|known| Some((known.name(), known.fork()?))).collect::<BTreeMap<_, _>>();
        let missing = self.missing.values().flatten();
        let missing = missing.filter(|one| one.kind == Fork::Bdrp && !one.has_agent);
        names.extend(missing.map(|one| (one.host.clone(), one.kind)));
        names
    }

    pub(super) fn hosts_of_subscribed_bdrp(&self, now: Instant) -> BTreeSet<String> {
        let is_subscribed = |known: &&RegisteredProxy| known.is_bdrp_subscription() && !known.is_gone(now);
        BTreeSet::from_iter(self.proxies.values().filter(is_subscribed).map(RegisteredProxy::host))
    }

    /// Returns the forks whose agents track a pool, by address.
    pub fn forks(&self, pool: &PoolName) -> BTreeMap<String, Fork> {
        let agents = self.proxies.values();
        let agents = agents.filter(|known| !known.is_sentinel_aware() && known.report.pools.contains_key(pool));
        agents.filter_map(|known| Some((known.report.address.clone(), known.fork()?))).collect()
    }

    /// Returns the subscribers of each node, including those that it had when it died.
    pub fn subscribers(&self, now: Instant) -> Subscribers {
        let matched = self.subscriptions_of_agents(now);
        let mut all: Subscribers = self.reporting.iter().map(|node| (*node, BTreeSet::new())).collect();
        all.extend(self.missing.clone());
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

    /// Stores a leader's announcement, for this node's own term and for times without a leader.
    pub fn note_subscribers(&mut self, subscribers: &Subscribers) {
        self.announced.extend(subscribers.clone());
    }

    pub fn announced_subscribers(&self) -> &Subscribers {
        &self.announced
    }

    /// Keeps the subscribers of a node that reports again after a silence. BDRP does not notice a power cut of its node's host.
    pub(super) fn note_missing(&mut self, node: NodeId, now: Instant) {
        let is_gone = |known: &RegisteredProxy| known.node == node && known.is_sentinel_aware() && known.is_gone(now);
        if self.proxies.values().any(is_gone) {
            self.note_restart(node, now);
        }
    }

    /// Keeps the subscribers that a node had before it restarted, until they return.
    pub fn note_restart(&mut self, node: NodeId, now: Instant) {
        let before = self.subscribers(now).remove(&node).unwrap_or_default();
        self.missing.insert(node, before);
        for known in self.proxies.values().filter(|known| known.node == node && known.is_bdrp_subscription()) {
            self.missing_since.insert(known.host(), known.heard_at);
        }
    }

    /// Lists, by host, each BDRP without an agent that has lost its node. It misses every switch.
    pub(super) fn deaf_proxies(&self, now: Instant) -> Vec<ProxyRow> {
        let mut lost: BTreeMap<String, (NodeId, Instant)> = BTreeMap::new();
        for (node, subscribers) in &self.missing {
            for subscriber in subscribers.iter().filter(|one| one.kind == Fork::Bdrp && !one.has_agent) {
                let since = self.missing_since.get(&subscriber.host).unwrap_or(&self.since);
                lost.insert(subscriber.host.clone(), (*node, *since));
            }
        }
        let matched = self.subscriptions_of_agents(now);
        for (address, known) in &self.proxies {
            if known.is_bdrp_subscription() && !matched.contains(address.as_str()) && known.is_gone(now) {
                lost.insert(known.host(), (known.node, known.heard_at));
            }
        }
        lost.into_iter()
            .map(|(host, (node, since))| ProxyRow {
                address: host,
                kind: "bdrp".to_owned(),
                state: ProxyState::Connected,
                hangs: false,
                refused: false,
                unsubscribed: true,
                node,
                silent_ms: now.since(since),
                pools: Vec::new(),
                reads: Vec::new(),
                unrouted: Vec::new(),
            })
            .filter(|row| row.silent_ms >= LISTED_MS)
            .collect()
    }

    /// Drops the missing subscribers that the list of `node` accounts for: BDRP once it has subscribed again, and NetEase's proxy,
    /// which finds another node by itself, once its own node reports.
    pub(super) fn drop_returned(&mut self, node: NodeId, now: Instant) {
        let hosts = self.hosts_of_subscribed_bdrp(now);
        self.proxies
            .retain(|_, known| !(known.is_bdrp_subscription() && known.is_gone(now) && hosts.contains(&known.host())));
        self.missing_since.retain(|host, _| !hosts.contains(host));
        for (former, subscribers) in &mut self.missing {
            subscribers.retain(|one| match one.kind {
                Fork::Bdrp => !hosts.contains(&one.host),
                Fork::Netease => *former != node,
            });
        }
    }

    /// Forgets the subscribers on a host that no running node lists. Returns whether there were any.
    pub(super) fn forget_subscribers(&mut self, host: &str, now: Instant) -> bool {
        let before = self.subscribers(now);
        self.proxies.retain(|_, known| !(known.is_sentinel_aware() && known.is_gone(now) && known.host() == host));
        for subscribers in self.missing.values_mut() {
            subscribers.retain(|one| one.host != host);
        }
        self.missing_since.remove(host);
        self.subscribers(now) != before
    }

    pub fn has_sentinel_aware_proxies(&self) -> bool {
        self.proxies.values().any(RegisteredProxy::is_sentinel_aware)
    }
}
