//! Builds the topology documents that proxies route by, from the replicated state.

use bytes::Bytes;
use cfgserver_model::pools::{Pool, PoolServer, ReadReplica, Topology, TopologyReads, TopologyServer};
use cfgserver_model::{Address, GroupName};

use crate::{Regions, State};

impl State {
    /// Builds a pool's topology: its ring, the primary of each server, and its read replicas.
    pub fn topology(&self, pool: &Pool) -> Topology {
        // A server in a pending split already has its future group's name, so that at the cutover its proxies switch to
        // the right one of the two primaries.
        let config = pool.desired_config();
        let aliases = pool.aliases_by_server();
        let server = |server: &PoolServer| {
            let name = server.group.as_str();
            let group = self.group_named(name).or_else(|| self.group_before_split(name));
            let primary = group?.primary;
            let part_of = config.parts.get(&server.name).cloned();
            Some(TopologyServer {
                name: server.name.clone(),
                weight: if part_of.is_some() { 0 } else { server.weight },
                part_of,
                group: server.group.clone(),
                alias: aliases.get(&server.name).map(|name| GroupName::clone(name)),
                ip: primary.ip,
                port: primary.port,
            })
        };
        let regions = Regions::of(self);
        let replica = |address: &Address| ReadReplica {
            address: *address,
            region: regions.map_or("", |regions| regions.of_ip(address.ip)).to_owned(),
        };
        let replicas = |server: &PoolServer| {
            let replicas = pool.readable.of(&server.group)?;
            Some((server.name.clone(), replicas.iter().map(replica).collect()))
        };
        let reads = (pool.readable.version > 0).then(|| TopologyReads {
            version: pool.readable.version,
            replicas: pool.config.servers.iter().filter_map(replicas).collect(),
            regions: regions.map_or_else(Vec::new, |regions| regions.networks().collect()),
        });
        let cluster = self.header().cluster.as_ref();
        Topology {
            cluster: cluster.map(ToString::to_string).unwrap_or_default(),
            pool: pool.name.clone(),
            version: pool.version,
            moved: pool.moved,
            rules: pool.config.rules.clone(),
            servers: config.servers.iter().filter_map(server).collect(),
            clients: pool.config.clients.clone(),
            reads,
        }
    }

    /// Returns a pool's topology as JSON. It is cached, so it is built once for any number of
    /// proxies.
    pub fn topology_document(&self, pool: &Pool) -> Bytes {
        let make = || serde_json::to_vec(&self.topology(pool)).unwrap_or_default().into();
        pool.document.get(make).clone()
    }
}
