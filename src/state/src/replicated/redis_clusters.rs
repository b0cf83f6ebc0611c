//! Queries about Redis Clusters and the hosts that they run on.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::{Address, GroupConfig, RedisCluster, RedisClusterConfig, RedisClusterName, settings};

use super::State;

impl State {
    /// All Redis Clusters in the order of their names.
    pub fn redis_clusters(&self) -> impl Iterator<Item = &Arc<RedisCluster>> {
        self.redis_clusters.values()
    }

    pub fn redis_cluster(&self, name: &str) -> Option<&Arc<RedisCluster>> {
        self.redis_clusters.get(name)
    }

    /// The Redis Cluster that has a node at this address.
    pub fn redis_cluster_at(&self, address: Address) -> Option<&Arc<RedisCluster>> {
        self.redis_clusters().find(|cluster| cluster.node_at(address).is_some())
    }

    /// The Redis Clusters with a node on a host.
    pub fn redis_clusters_on(&self, host: IpAddr) -> impl Iterator<Item = &Arc<RedisCluster>> {
        self.redis_clusters()
            .filter(move |cluster| cluster.nodes_on(host).next().is_some())
    }

    /// Returns the Redis Clusters with a node on any of these hosts.
    pub fn redis_clusters_on_any<'a>(
        &'a self,
        hosts: &'a BTreeSet<IpAddr>,
    ) -> impl Iterator<Item = &'a Arc<RedisCluster>> {
        self.redis_clusters()
            .filter(|cluster| cluster.nodes.values().any(|node| hosts.contains(&node.address.ip)))
    }

    /// Returns the number of shard primaries on a host, as last observed by the leader.
    pub fn shard_primaries_on(&self, host: IpAddr) -> usize {
        let nodes = self.redis_clusters().flat_map(|cluster| cluster.nodes_on(host));
        nodes.filter(|(_, node)| node.is_primary).count()
    }

    /// Returns the number of shard primaries that a drain has moved off a host.
    pub fn shards_taken_from(&self, host: IpAddr) -> usize {
        self.redis_clusters()
            .flat_map(|cluster| cluster.shards_drained_from(host))
            .count()
    }

    /// Returns the effective credentials, TLS settings and mode of a Redis Cluster: its own
    /// settings over the fleet defaults.
    pub fn config_of(&self, config: &RedisClusterConfig) -> GroupConfig {
        let defaults = self.defaults().map(|defaults| defaults.settings.as_slice());
        let levels = defaults.into_iter().chain([config.settings.as_slice()]);
        settings::inherited(&GroupConfig::default(), levels)
    }

    pub(crate) fn put_redis_cluster(&mut self, cluster: RedisCluster) {
        self.redis_clusters.insert(cluster.name.clone(), Arc::new(cluster));
    }

    pub(crate) fn take_redis_cluster(&mut self, name: &RedisClusterName) {
        self.redis_clusters.remove(name);
    }
}
