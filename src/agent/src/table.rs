//! The routing table: each group's primary with the group version that it comes from, and the pool
//! topologies from which the proxy's pools are generated.
//!
//! A reply replaces an entry only if its version is not older. Versions are revisions of the
//! cluster's state, so they keep rising when a group is removed and monitored again. Replica health
//! is not versioned, because each node judges it independently, so the latest reply wins.
//!
//! Persistence is in `state`, and network I/O in `follow`.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::pools::{PoolAllowlist, TopologyServer};
use cfgserver_model::ring::RingConfig;
use cfgserver_model::{Address, Revision};
use cfgserver_state::proxies::ring_id_of_document;
use serde::{Deserialize, Serialize};

use crate::proxy_file::{RingSpec, RingSpecServer};

/// A group's primary and healthy replicas, with the group's version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "SerializedRoute", into = "SerializedRoute")]
pub struct Route {
    pub primary: Address,
    /// Revision of the group's last change; 0 if the address comes from a cluster that is no longer
    /// tracked.
    pub version: Revision,
    /// The healthy replicas.
    pub replicas: BTreeSet<Address>,
}

/// The last known addresses of every group that the agent has found, plus pool topologies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoutingTable {
    /// The replicas of each group that reads should move off. Not saved.
    #[serde(skip)]
    pub shedding: BTreeMap<String, BTreeSet<Address>>,
    /// The replicas of each group that are down or refuse reads, as opposed to being out of sync. Not saved.
    #[serde(skip)]
    pub unreadable: BTreeMap<String, BTreeSet<Address>>,
    /// The replicas of each group that are in another region than this host. Not saved.
    #[serde(skip)]
    pub remote: BTreeMap<String, BTreeSet<Address>>,
    /// The addresses of the cluster's nodes, if the proxy's file lists them. Not saved.
    #[serde(skip)]
    pub nodes: BTreeSet<String>,
    /// ID of the tracked cluster; `None` before the first connection.
    pub cluster: Option<String>,
    /// The addresses of each group, by name.
    pub routes: BTreeMap<String, Route>,
    /// All members of each group, healthy or not, as last listed by a node. Covers only the groups
    /// in [`NeededGroups::members`], and is not persisted.
    #[serde(skip)]
    pub members: BTreeMap<String, BTreeSet<Address>>,
    /// The group that each instance of [`NeededGroups::servers`] belongs to, as last reported by a
    /// node; `None` if it is in no group.
    #[serde(skip)]
    pub owners: BTreeMap<Address, Option<String>>,
    /// The latest topology of each cluster pool. Not persisted here; the output saves those that it
    /// has applied.
    #[serde(skip)]
    pub pools: BTreeMap<String, Arc<TrackedTopology>>,
}

/// The groups and pools that the agent must look up for its proxy and hook.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NeededGroups {
    pub groups: BTreeSet<String>,
    /// Groups whose full member list is needed too, healthy or not.
    pub members: BTreeSet<String>,
    /// Pools of the cluster whose topology is needed.
    pub pools: BTreeSet<String>,
    /// Groups that servers are matched to by name alone, with those servers' addresses, which may
    /// belong to other groups.
    pub servers: BTreeMap<String, BTreeSet<Address>>,
}

impl NeededGroups {
    /// Returns the instances whose owning group must be looked up.
    pub fn instances(&self) -> BTreeSet<Address> {
        self.servers.values().flatten().copied().collect()
    }
}

/// How a node's reply changed a group's entry in the routing table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteUpdate {
    New,
    Moved {
        from: Address,
    },
    /// Only the healthy replicas changed.
    Replicas,
    Same,
    /// Ignored: the reply has an older version than the known one.
    Older {
        known: Revision,
    },
    /// Ignored: the reply has the known version but a different primary, so one of two nodes is
    /// wrong.
    Conflicting {
        /// The known primary of this version.
        known: Address,
    },
}

/// Error for a node that belongs to a different cluster than the tracked one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node belongs to cluster {met}, but this agent tracks {followed}")]
pub struct WrongClusterError {
    /// The node's cluster ID.
    pub met: String,
    pub followed: String,
}

impl RoutingTable {
    /// Rejects any cluster but the tracked one. The first cluster seen becomes the tracked one.
    pub fn accept_cluster(&mut self, cluster: &str) -> Result<(), WrongClusterError> {
        self.check_cluster(cluster)?;
        self.cluster.get_or_insert_with(|| cluster.to_owned());
        Ok(())
    }

    /// Rejects any cluster but the tracked one, if one is tracked.
    pub fn check_cluster(&self, cluster: &str) -> Result<(), WrongClusterError> {
        match &self.cluster {
            Some(followed) if followed != cluster => {
                Err(WrongClusterError { met: cluster.to_owned(), followed: followed.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Switches to the cluster that the operator configured, and returns whether that is a change.
    ///
    /// Known addresses are kept until the new cluster supplies others. Their versions are reset,
    /// because versions are not comparable across clusters.
    pub fn set_cluster(&mut self, cluster: &str) -> bool {
        if self.cluster.as_deref() == Some(cluster) {
            return false;
        }
        if self.cluster.replace(cluster.to_owned()).is_some() {
            self.routes.values_mut().for_each(|route| route.version = 0);
            self.pools.clear();
        }
        true
    }

    /// Whether some group owns one of these instances, in which case no group named after their
    /// server is reported missing.
    pub fn has_owner(&self, instances: &BTreeSet<Address>) -> bool {
        instances.iter().any(|address| matches!(self.owners.get(address), Some(Some(_))))
    }

    /// Whether `address` is a known member of the group.
    pub fn has_member(&self, group: &str, address: Address) -> bool {
        let route = self.routes.get(group);
        let is_routed = route.is_some_and(|route| route.primary == address || route.replicas.contains(&address));
        let members = self.members.get(group);
        is_routed || members.is_some_and(|members| members.contains(&address))
    }

    /// Stores a pool's topology if it is newer than the known one, and returns whether it was.
    pub fn update_pool(&mut self, document: TrackedTopology) -> bool {
        let is_news = self.pools.get(&document.pool).is_none_or(|known| document.is_newer(known));
        if is_news {
            self.pools.insert(document.pool.clone(), Arc::new(document));
        }
        is_news
    }

    /// Returns the pools whose topology is from before the cutover that has moved the primary of one of these groups.
    pub fn pools_behind_cutover(&self, groups: &BTreeSet<String>) -> BTreeSet<String> {
        let is_behind = |document: &TrackedTopology| {
            document.servers.iter().any(|server| {
                let route = groups.get(server.group.as_str()).and_then(|group| self.routes.get(group));
                let has_moved = |route: &Route| route.version > document.version && !is_at(server, route.primary);
                route.is_some_and(has_moved) && document.is_being_split(server)
            })
        };
        let pools = self.pools.iter().filter(|(_, document)| is_behind(document));
        pools.map(|(name, _)| name.clone()).collect()
    }

    /// Seeds the table with a topology that the proxy already runs. If several proxy pools track
    /// the same cluster pool, the oldest topology wins.
    pub fn seed_pool(&mut self, document: &TrackedTopology) {
        let known = self.pools.get(&document.pool);
        let is_oldest = known.is_none_or(|known| known.is_newer(document));
        if self.cluster.as_ref() == Some(&document.cluster) && is_oldest {
            self.pools.insert(document.pool.clone(), Arc::new(document.clone()));
        }
    }

    /// Updates a group from a reply, unless the reply is older than the known version.
    pub fn update_route(&mut self, group: &str, route: Route) -> RouteUpdate {
        let Some(known) = self.routes.get_mut(group) else {
            self.routes.insert(group.to_owned(), route);
            return RouteUpdate::New;
        };
        if route.version < known.version {
            return RouteUpdate::Older { known: known.version };
        }
        if route.version == known.version && route.primary != known.primary {
            return RouteUpdate::Conflicting { known: known.primary };
        }
        let before = std::mem::replace(known, route);
        if before.primary != known.primary {
            RouteUpdate::Moved { from: before.primary }
        } else if before.replicas != known.replicas {
            RouteUpdate::Replicas
        } else {
            RouteUpdate::Same
        }
    }
}

/// Whether the topology has this address for the server's primary.
pub(crate) fn is_at(server: &TopologyServer, primary: Address) -> bool {
    (server.ip, server.port) == (primary.ip, primary.port)
}

/// A route on disk, with each address as `ip:port`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SerializedRoute {
    primary: String,
    version: Revision,
    replicas: Vec<String>,
}

impl From<Route> for SerializedRoute {
    fn from(route: Route) -> Self {
        Self {
            primary: route.primary.to_string(),
            version: route.version,
            replicas: route.replicas.iter().map(ToString::to_string).collect(),
        }
    }
}

impl TryFrom<SerializedRoute> for Route {
    type Error = String;

    fn try_from(written: SerializedRoute) -> Result<Self, String> {
        let address = |text: &String| text.parse().map_err(|error| format!("'{text}': {error}"));
        Ok(Self {
            primary: address(&written.primary)?,
            version: written.version,
            replicas: written.replicas.iter().map(address).collect::<Result<_, _>>()?,
        })
    }
}

/// A cluster pool's topology as the agent stores it. The version identifies the content, except for
/// the read replicas, which have their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedTopology {
    /// ID of the cluster that the pool belongs to.
    pub cluster: String,
    /// Name of the pool in the cluster.
    pub pool: String,
    /// If `pool` names joined pools, the one in the proxy's region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub side: Option<String>,
    pub version: Revision,
    /// The version at which a server's address last changed.
    #[serde(default)]
    pub moved: Revision,
    /// Hash, distribution and hash tag.
    #[serde(flatten)]
    pub rules: RingConfig,
    pub servers: Vec<TopologyServer>,
    /// The client allowlist for the proxies; empty allows all.
    #[serde(default, skip_serializing_if = "PoolAllowlist::is_empty")]
    pub clients: PoolAllowlist,
    /// The replicas that may serve reads; `None` if the cluster does not specify them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<ReadReplicas>,
}

/// The read replicas of a pool, selected for this proxy's region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadReplicas {
    /// Version of the replica list, separate from the topology's.
    pub version: Revision,
    /// The replicas that this proxy reads from, by server name.
    pub replicas: BTreeMap<String, BTreeSet<Address>>,
    /// The region of the proxy, empty if it is unknown; `None`: the fleet has no regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl TrackedTopology {
    /// Whether a primary has moved since the `known` topology.
    pub fn has_moved_since(&self, known: &Self) -> bool {
        self.moved > known.version
    }

    /// Returns the pool's name on the nodes: for joined pools, that of the local side.
    pub fn effective_pool(&self) -> &str {
        self.side.as_deref().unwrap_or(&self.pool)
    }

    /// Returns the versions of the topology and of its read replicas.
    pub fn versions(&self) -> (Revision, Revision) {
        (self.version, self.reads.as_ref().map_or(0, |reads| reads.version))
    }

    /// Whether this topology is newer than `other`, or equally new but selected for a different
    /// region. Versions from different clusters are not comparable.
    pub fn is_newer(&self, other: &Self) -> bool {
        let region = |document: &Self| document.reads.as_ref().and_then(|reads| reads.region.clone());
        match self.versions().cmp(&other.versions()) {
            Ordering::Greater => true,
            Ordering::Equal => region(self) != region(other),
            Ordering::Less => false,
        }
    }

    /// Adopts only the client allowlist from a newer topology whose other changes must wait. The
    /// allowlist needs no proxy restart.
    pub fn take_clients(&mut self, newer: &Self) {
        if (&self.cluster, &self.pool) == (&newer.cluster, &newer.pool) {
            self.clients.clone_from(&newer.clients);
        }
    }

    pub fn ring_spec(&self) -> RingSpec {
        let server = |server: &TopologyServer| RingSpecServer {
            name: server.name.as_str().to_owned(),
            weight: server.weight.max(1),
            part_of: server.part_of.as_ref().map(ToString::to_string),
            primary: Address::new(server.ip, server.port).ok(),
        };
        RingSpec { rules: self.rules.clone(), servers: self.servers.iter().map(server).collect() }
    }

    /// Whether the server's group is one half of a split: until the cutover, both have the same primary.
    fn is_being_split(&self, server: &TopologyServer) -> bool {
        let mut others = self.servers.iter().filter(|other| other.group != server.group);
        others.any(|other| (other.ip, other.port) == (server.ip, server.port))
    }

    /// Returns the ID of the hash ring, which the cluster compares with its own after a restore.
    pub fn ring_id(&self) -> String {
        ring_id_of_document(&self.rules, &self.servers)
    }

    pub fn groups(&self) -> BTreeSet<String> {
        self.servers.iter().map(|server| server.group.to_string()).collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    fn at(port: u16) -> Address {
        Address::parse("10.0.0.1", &port.to_string()).unwrap()
    }

    fn route(primary: u16, version: Revision, replicas: &[u16]) -> Route {
        Route { primary: at(primary), version, replicas: replicas.iter().map(|port| at(*port)).collect() }
    }

    #[test]
    fn a_newer_version_wins_and_an_older_one_never_does() {
        let mut table = RoutingTable::default();
        assert_eq!(table.update_route("g", route(1, 5, &[])), RouteUpdate::New);
        assert_eq!(table.update_route("g", route(2, 8, &[])), RouteUpdate::Moved { from: at(1) });
        assert_eq!(table.update_route("g", route(1, 7, &[])), RouteUpdate::Older { known: 8 });
        assert_eq!(table.update_route("g", route(2, 8, &[])), RouteUpdate::Same);
        assert_eq!(table.update_route("g", route(2, 9, &[])), RouteUpdate::Same);
        assert_eq!(table.routes["g"], route(2, 9, &[]));
    }

    #[test]
    fn a_topology_is_read_again_only_if_a_half_of_a_split_has_moved() {
        let document = r#"{"cluster":"c","pool":"p","version":5,"hash":"md5","distribution":"ketama","servers":[
            {"name":"s","weight":1,"group":"half","ip":"10.0.0.1","port":1},
            {"name":"b-s","weight":1,"group":"b-half","ip":"10.0.0.1","port":1},
            {"name":"t","weight":1,"group":"whole","ip":"10.0.0.1","port":3}]}"#;
        let is_behind = |group: &str, route: Route| {
            let mut table = RoutingTable::default();
            table.update_pool(serde_json::from_str(document).unwrap());
            table.update_route(group, route);
            table.pools_behind_cutover(&[group.to_owned()].into()).contains("p")
        };
        assert!(is_behind("half", route(2, 6, &[])));
        assert!(!is_behind("half", route(1, 6, &[])), "only a setting has changed");
        assert!(!is_behind("half", route(2, 4, &[])), "the route is older");
        assert!(!is_behind("whole", route(2, 6, &[])), "a failover waits for nothing");
    }

    #[test]
    fn one_version_has_one_primary() {
        let mut table = RoutingTable::default();
        table.update_route("g", route(1, 5, &[]));
        assert_eq!(table.update_route("g", route(2, 5, &[])), RouteUpdate::Conflicting { known: at(1) });
        assert_eq!(table.routes["g"].primary, at(1));
    }

    #[test]
    fn the_latest_replicas_count_unless_their_version_is_older() {
        let mut table = RoutingTable::default();
        table.update_route("g", route(1, 5, &[2, 3]));
        assert_eq!(table.update_route("g", route(1, 5, &[2])), RouteUpdate::Replicas);
        assert_eq!(table.update_route("g", route(1, 4, &[2, 3])), RouteUpdate::Older { known: 5 });
        assert_eq!(table.routes["g"].replicas, BTreeSet::from([at(2)]));
    }

    #[test]
    fn the_first_cluster_is_followed_and_no_other() {
        let mut table = RoutingTable::default();
        assert_eq!(table.accept_cluster("one"), Ok(()));
        let refused = table.accept_cluster("two").unwrap_err();
        assert_eq!(refused.to_string(), "the node belongs to cluster two, but this agent tracks one");
        assert_eq!(table.cluster.as_deref(), Some("one"));
    }

    #[test]
    fn a_configured_cluster_keeps_the_addresses_and_resets_their_versions() {
        let mut table = RoutingTable::default();
        assert!(table.set_cluster("one"));
        table.update_route("g", route(1, 500, &[]));
        assert!(!table.set_cluster("one"), "nothing new");
        assert!(table.set_cluster("two"));
        assert_eq!(table.routes["g"], route(1, 0, &[]));
        assert_eq!(table.update_route("g", route(2, 3, &[])), RouteUpdate::Moved { from: at(1) });
    }

    #[test]
    fn addresses_are_saved_as_ip_and_port() {
        let mut table = RoutingTable::default();
        table.set_cluster("c");
        table.update_route("g", route(1, 5, &[2]));
        let text = serde_json::to_string(&table).unwrap();
        let expected =
            r#"{"cluster":"c","routes":{"g":{"primary":"10.0.0.1:1","version":5,"replicas":["10.0.0.1:2"]}}}"#;
        assert_eq!(text, expected);
        assert_eq!(serde_json::from_str::<RoutingTable>(&text).unwrap(), table);
        for (from, to) in [("10.0.0.1:1", "10.0.0.1:0"), ("10.0.0.1:2", "x"), ("\"g\"", "\"g\":1,\"h\"")] {
            assert!(serde_json::from_str::<RoutingTable>(&text.replace(from, to)).is_err(), "{to}");
        }
    }
}
