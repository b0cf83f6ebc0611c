//! The topology document by which a pool's proxies route requests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::pools::{PoolAllowlist, PoolName, ServerName};
use crate::ring::RingConfig;
use crate::{Address, GroupName, Network, Revision, is_default};

/// The document by which a pool's proxies route requests. A version always identifies the same
/// document on every node, so it contains only data that changes with the version: no host names,
/// and never a password. `reads` follows the same rule under its own version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// The cluster id, so that an agent can detect that it was pointed at another cluster.
    pub cluster: String,
    pub pool: PoolName,
    pub version: Revision,
    /// The version at which a server's address last changed; 0 if none has. A proxy running an
    /// earlier version must not delay its restart.
    pub moved: Revision,
    /// How keys are mapped to servers.
    #[serde(flatten)]
    pub rules: RingConfig,
    /// The servers, in the order of the pool.
    pub servers: Vec<TopologyServer>,
    /// The client allowlist; empty allows all clients.
    #[serde(default, skip_serializing_if = "PoolAllowlist::is_empty")]
    pub clients: PoolAllowlist,
    /// Which replicas may serve reads, in pools with `read-replicas yes`, once that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<TopologyReads>,
}

/// The read replica section of a topology document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyReads {
    /// The version of this section.
    pub version: Revision,
    /// The read replicas of each server. A server is absent until all of its replicas have been
    /// observed.
    pub replicas: BTreeMap<ServerName, BTreeSet<ReadReplica>>,
    /// The networks of each region, so that an agent can find its own. The first network that
    /// contains an address wins. Empty if the fleet has no regions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionNetworks>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReadReplica {
    #[serde(flatten)]
    pub address: Address,
    /// The replica's region; empty if unknown or if the fleet has no regions.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub region: String,
}

/// The networks of a zone, with its region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionNetworks {
    pub region: String,
    pub networks: Vec<String>,
}

/// Maps the name of a joined pair to its pools: a proxy uses the pool of its own region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedPoolRouting {
    /// The pool of each region.
    pub pools: BTreeMap<String, PoolName>,
    pub regions: Vec<RegionNetworks>,
}

impl RegionNetworks {
    /// The region of an address; empty if it is in none.
    pub fn region_of(all: &[Self], ip: IpAddr) -> &str {
        let ip = ip.to_canonical();
        let has = |network: &String| network.parse::<Network>().is_ok_and(|network| network.contains(ip));
        let found = all.iter().find(|zone| zone.networks.iter().any(has));
        found.map_or("", |zone| &zone.region)
    }
}

impl TopologyReads {
    pub fn region_of(&self, ip: IpAddr) -> &str {
        RegionNetworks::region_of(&self.regions, ip)
    }

    /// Returns, for each server, the replicas that a proxy in region `home` reads from: those in
    /// that region, or all if it has none or `home` is empty.
    pub fn nearest_replicas(&self, home: &str) -> BTreeMap<ServerName, BTreeSet<Address>> {
        let is_near = |replica: &ReadReplica| !home.is_empty() && replica.region == home;
        let near = |replicas: &BTreeSet<ReadReplica>| {
            let has_near = replicas.iter().any(is_near);
            let chosen = replicas.iter().filter(|replica| !has_near || is_near(replica));
            chosen.map(|replica| replica.address).collect()
        };
        let servers = self.replicas.iter();
        servers.map(|(server, replicas)| (server.clone(), near(replicas))).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyServer {
    /// Its name in the ring.
    pub name: ServerName,
    /// Omitted for a part, so that a reader that does not support parts rejects the document
    /// instead of misrouting keys.
    #[serde(default, skip_serializing_if = "is_default")]
    pub weight: u32,
    /// The server whose keys this part shares.
    #[serde(default, rename = "part-of", skip_serializing_if = "Option::is_none")]
    pub part_of: Option<ServerName>,
    pub group: GroupName,
    /// The name of a merged group that still leads to this server's primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<GroupName>,
    /// IP address of the primary.
    pub ip: IpAddr,
    pub port: u16,
}

impl TopologyServer {
    /// Returns the name under which a proxy that follows Sentinel's events knows this server.
    pub fn announced_group(&self) -> &GroupName {
        self.alias.as_ref().unwrap_or(&self.group)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const READS: &str = r#"{"version":7,"replicas":{"s1":[{"ip":"10.1.0.2","port":1,"region":"bj"},{"ip":"10.9.0.2","port":1,"region":"nj"}],
        "s2":[{"ip":"10.9.0.3","port":1,"region":"nj"}]},
        "regions":[{"region":"bj","networks":["10.1.0.0/16","fd01::/16"]},{"region":"nj","networks":["10.9.0.0/16"]}]}"#;

    fn near(reads: &TopologyReads, home: &str) -> Vec<String> {
        let servers = reads.nearest_replicas(home);
        servers.values().flatten().map(|address| address.ip.to_string()).collect()
    }

    #[test]
    fn reads_stay_at_home_where_a_replica_is() {
        let reads: TopologyReads = serde_json::from_str(READS).unwrap();
        assert_eq!(near(&reads, "bj"), ["10.1.0.2", "10.9.0.3"]);
        assert_eq!(near(&reads, "nj"), ["10.9.0.2", "10.9.0.3"]);
        for elsewhere in ["sh", ""] {
            assert_eq!(near(&reads, elsewhere), ["10.1.0.2", "10.9.0.2", "10.9.0.3"]);
        }
        for (ip, region) in [("10.1.7.7", "bj"), ("::ffff:10.9.7.7", "nj"), ("fd01::1", "bj"), ("172.17.0.2", "")] {
            assert_eq!(reads.region_of(ip.parse().unwrap()), region, "{ip}");
        }
    }

    #[test]
    fn a_document_without_regions_has_the_bytes_that_it_had_before_there_were_any() {
        let text = r#"{"version":7,"replicas":{"s1":[{"ip":"10.1.0.2","port":1}]}}"#;
        let reads: TopologyReads = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&reads).unwrap(), text);
        assert_eq!(near(&reads, "bj"), ["10.1.0.2"]);
    }
}
