//! The table of groups: the primary of each, with the version of the group that it comes from.
//!
//! A reply only replaces what is known when its version is not older. Versions are revisions of the cluster's state, so
//! they also rise when a name is removed and monitored again. The health of replicas has no version, because each node
//! judges it itself: the latest reply counts.
//! The topology of a pool is what the agent makes a pool of the proxy's file from.
//! What does not live here: the disk (`state`), and connections (`follow`).

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::pools::{Clients, TopologyServer};
use cfgserver_model::ring::Rules;
use cfgserver_model::{Address, Revision};
use cfgserver_state::proxies::ring_id_of_document;
use serde::{Deserialize, Serialize};

use crate::proxy_file::{Shape, ShapeServer};

/// Addresses of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "WrittenRoute", into = "WrittenRoute")]
pub struct Route {
    pub primary: Address,
    /// Revision of the group's last change; 0 when the address comes from a cluster that is no longer followed.
    pub version: Revision,
    /// The healthy replicas.
    pub replicas: BTreeSet<Address>,
}

/// Addresses of all groups that were ever found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Table {
    /// Id of the followed cluster; `None` before the first connection.
    pub cluster: Option<String>,
    /// Group -> its addresses.
    pub routes: BTreeMap<String, Route>,
    /// Group -> all its members, healthy or not, as the last node listed them. Only for the groups of
    /// [`NeededGroups::members`], and never on disk.
    #[serde(skip)]
    pub members: BTreeMap<String, BTreeSet<Address>>,
    /// Instance -> the group that has it; `None`: none has. As the last node said it, for [`NeededGroups::servers`].
    #[serde(skip)]
    pub owners: BTreeMap<Address, Option<String>>,
    /// Pool of the cluster -> its newest topology. The output saves those that it has applied.
    #[serde(skip)]
    pub pools: BTreeMap<String, Arc<PoolDocument>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NeededGroups {
    pub groups: BTreeSet<String>,
    /// Those whose members are needed too, healthy or not.
    pub members: BTreeSet<String>,
    /// Pools of the cluster whose topology is needed.
    pub pools: BTreeSet<String>,
    /// Groups that only the names of servers lead to, with the addresses of these servers. Another group may have them.
    pub servers: BTreeMap<String, BTreeSet<Address>>,
}

impl NeededGroups {
    /// The instances whose groups are to be found.
    pub fn instances(&self) -> BTreeSet<Address> {
        self.servers.values().flatten().copied().collect()
    }
}

/// How a reply changed the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Learned {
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
    /// Ignored: the reply has the known version with another primary, so that one of two nodes is wrong.
    Contradicts {
        /// The known primary of this version.
        known: Address,
    },
}

/// The node belongs to another cluster than the followed one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node belongs to cluster {met}, this agent follows {followed}")]
pub struct ForeignCluster {
    /// The cluster of the node.
    pub met: String,
    pub followed: String,
}

impl Table {
    /// Refuses a cluster other than the followed one. The first cluster becomes the followed one.
    pub fn accept_cluster(&mut self, cluster: &str) -> Result<(), ForeignCluster> {
        self.check_cluster(cluster)?;
        self.cluster.get_or_insert_with(|| cluster.to_owned());
        Ok(())
    }

    /// Refuses a cluster other than the followed one, if one is followed.
    pub fn check_cluster(&self, cluster: &str) -> Result<(), ForeignCluster> {
        match &self.cluster {
            Some(followed) if followed != cluster => Err(ForeignCluster {
                met: cluster.to_owned(),
                followed: followed.clone(),
            }),
            _ => Ok(()),
        }
    }

    /// Follows the cluster that the operator configured; returns whether this is a change. The known addresses stay until
    /// the new cluster has others. Their versions are reset, because they cannot be compared between clusters.
    pub fn follow_cluster(&mut self, cluster: &str) -> bool {
        if self.cluster.as_deref() == Some(cluster) {
            return false;
        }
        if self.cluster.replace(cluster.to_owned()).is_some() {
            self.routes.values_mut().for_each(|route| route.version = 0);
            self.pools.clear();
        }
        true
    }

    /// Whether another group has one of these instances, so that no group of the name of their server is missed.
    pub fn has_owner(&self, instances: &BTreeSet<Address>) -> bool {
        instances
            .iter()
            .any(|address| matches!(self.owners.get(address), Some(Some(_))))
    }

    /// Whether a member of a group has this address, as far as nodes have listed them.
    pub fn has_member(&self, group: &str, address: Address) -> bool {
        let route = self.routes.get(group);
        let is_routed = route.is_some_and(|route| route.primary == address || route.replicas.contains(&address));
        let members = self.members.get(group);
        is_routed || members.is_some_and(|members| members.contains(&address))
    }

    /// Takes over the topology of a pool, unless the known one is newer; returns whether it is news.
    pub fn learn_pool(&mut self, document: PoolDocument) -> bool {
        let is_news = self
            .pools
            .get(&document.pool)
            .is_none_or(|known| document.is_newer(known));
        if is_news {
            self.pools.insert(document.pool.clone(), Arc::new(document));
        }
        is_news
    }

    /// Takes over the topology that a proxy runs. Of several proxies' pools that follow this one, the oldest counts.
    pub fn runs_pool(&mut self, document: &PoolDocument) {
        let known = self.pools.get(&document.pool);
        let is_oldest = known.is_none_or(|known| known.is_newer(document));
        if self.cluster.as_ref() == Some(&document.cluster) && is_oldest {
            self.pools.insert(document.pool.clone(), Arc::new(document.clone()));
        }
    }

    /// Updates a group from a reply, unless the reply is older than the known version.
    pub fn learn(&mut self, group: &str, route: Route) -> Learned {
        let Some(known) = self.routes.get_mut(group) else {
            self.routes.insert(group.to_owned(), route);
            return Learned::New;
        };
        if route.version < known.version {
            return Learned::Older { known: known.version };
        }
        if route.version == known.version && route.primary != known.primary {
            return Learned::Contradicts { known: known.primary };
        }
        let before = std::mem::replace(known, route);
        if before.primary != known.primary {
            Learned::Moved { from: before.primary }
        } else if before.replicas != known.replicas {
            Learned::Replicas
        } else {
            Learned::Same
        }
    }
}

/// A route on disk, with each address as `ip:port`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenRoute {
    primary: String,
    version: Revision,
    replicas: Vec<String>,
}

impl From<Route> for WrittenRoute {
    fn from(route: Route) -> Self {
        Self {
            primary: route.primary.to_string(),
            version: route.version,
            replicas: route.replicas.iter().map(ToString::to_string).collect(),
        }
    }
}

impl TryFrom<WrittenRoute> for Route {
    type Error = String;

    fn try_from(written: WrittenRoute) -> Result<Self, String> {
        let address = |text: &String| text.parse().map_err(|error| format!("'{text}': {error}"));
        Ok(Self {
            primary: address(&written.primary)?,
            version: written.version,
            replicas: written.replicas.iter().map(address).collect::<Result<_, _>>()?,
        })
    }
}

/// The topology of a pool. One version is one document, except for the replicas that serve reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolDocument {
    /// Id of its cluster.
    pub cluster: String,
    /// Name of the pool in the cluster.
    pub pool: String,
    /// If that is the name of joined pools: the one of them in the region of the proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub side: Option<String>,
    pub version: Revision,
    /// Hash, distribution and hash tag.
    #[serde(flatten)]
    pub rules: Rules,
    pub servers: Vec<TopologyServer>,
    /// Which clients the proxies serve; empty: all.
    #[serde(default, skip_serializing_if = "Clients::is_empty")]
    pub clients: Clients,
    /// Which replicas may serve reads; `None`: the cluster does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<ReadReplicas>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadReplicas {
    /// The version of this part.
    pub version: Revision,
    /// Server -> its replicas that this proxy reads from.
    pub replicas: BTreeMap<String, BTreeSet<Address>>,
    /// The region of the proxy, empty if it is unknown; `None`: the fleet has no regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl PoolDocument {
    /// The pool that the nodes know it as.
    pub fn own_pool(&self) -> &str {
        self.side.as_deref().unwrap_or(&self.pool)
    }

    /// The versions of the document and of its replicas.
    pub fn versions(&self) -> (Revision, Revision) {
        (self.version, self.reads.as_ref().map_or(0, |reads| reads.version))
    }

    /// Whether this is from a later state of the cluster than `other`, or from the same for a proxy that is in another region
    /// now. Versions of two clusters cannot be compared.
    pub fn is_newer(&self, other: &Self) -> bool {
        let region = |document: &Self| document.reads.as_ref().and_then(|reads| reads.region.clone());
        match self.versions().cmp(&other.versions()) {
            Ordering::Greater => true,
            Ordering::Equal => region(self) != region(other),
            Ordering::Less => false,
        }
    }

    /// Takes over the clients of a newer topology, the rest of which has to wait: they need no restart of the proxy.
    pub fn take_clients(&mut self, newer: &Self) {
        if (&self.cluster, &self.pool) == (&newer.cluster, &newer.pool) {
            self.clients.clone_from(&newer.clients);
        }
    }

    pub fn shape(&self) -> Shape {
        let server = |server: &TopologyServer| ShapeServer {
            name: server.name.as_str().to_owned(),
            weight: server.weight.max(1),
            part_of: server.part_of.as_ref().map(ToString::to_string),
            primary: Address::new(server.ip, server.port).ok(),
        };
        Shape {
            rules: self.rules.clone(),
            servers: self.servers.iter().map(server).collect(),
        }
    }

    /// The id of its ring, which a cluster compares with its own after a restore.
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
        Route {
            primary: at(primary),
            version,
            replicas: replicas.iter().map(|port| at(*port)).collect(),
        }
    }

    #[test]
    fn a_newer_version_wins_and_an_older_one_never_does() {
        let mut table = Table::default();
        assert_eq!(table.learn("g", route(1, 5, &[])), Learned::New);
        assert_eq!(table.learn("g", route(2, 8, &[])), Learned::Moved { from: at(1) });
        assert_eq!(table.learn("g", route(1, 7, &[])), Learned::Older { known: 8 });
        assert_eq!(table.learn("g", route(2, 8, &[])), Learned::Same);
        assert_eq!(table.learn("g", route(2, 9, &[])), Learned::Same);
        assert_eq!(table.routes["g"], route(2, 9, &[]));
    }

    #[test]
    fn one_version_has_one_primary() {
        let mut table = Table::default();
        table.learn("g", route(1, 5, &[]));
        assert_eq!(
            table.learn("g", route(2, 5, &[])),
            Learned::Contradicts { known: at(1) }
        );
        assert_eq!(table.routes["g"].primary, at(1));
    }

    #[test]
    fn the_latest_replicas_count_unless_their_version_is_older() {
        let mut table = Table::default();
        table.learn("g", route(1, 5, &[2, 3]));
        assert_eq!(table.learn("g", route(1, 5, &[2])), Learned::Replicas);
        assert_eq!(table.learn("g", route(1, 4, &[2, 3])), Learned::Older { known: 5 });
        assert_eq!(table.routes["g"].replicas, BTreeSet::from([at(2)]));
    }

    #[test]
    fn the_first_cluster_is_followed_and_no_other() {
        let mut table = Table::default();
        assert_eq!(table.accept_cluster("one"), Ok(()));
        let refused = table.accept_cluster("two").unwrap_err();
        assert_eq!(
            refused.to_string(),
            "the node belongs to cluster two, this agent follows one"
        );
        assert_eq!(table.cluster.as_deref(), Some("one"));
    }

    #[test]
    fn a_configured_cluster_keeps_the_addresses_and_resets_their_versions() {
        let mut table = Table::default();
        assert!(table.follow_cluster("one"));
        table.learn("g", route(1, 500, &[]));
        assert!(!table.follow_cluster("one"), "nothing new");
        assert!(table.follow_cluster("two"));
        assert_eq!(table.routes["g"], route(1, 0, &[]));
        assert_eq!(table.learn("g", route(2, 3, &[])), Learned::Moved { from: at(1) });
    }

    #[test]
    fn addresses_are_saved_as_ip_and_port() {
        let mut table = Table::default();
        table.follow_cluster("c");
        table.learn("g", route(1, 5, &[2]));
        let text = serde_json::to_string(&table).unwrap();
        let expected =
            r#"{"cluster":"c","routes":{"g":{"primary":"10.0.0.1:1","version":5,"replicas":["10.0.0.1:2"]}}}"#;
        assert_eq!(text, expected);
        assert_eq!(serde_json::from_str::<Table>(&text).unwrap(), table);
        for (from, to) in [
            ("10.0.0.1:1", "10.0.0.1:0"),
            ("10.0.0.1:2", "x"),
            ("\"g\"", "\"g\":1,\"h\""),
        ] {
            assert!(serde_json::from_str::<Table>(&text.replace(from, to)).is_err(), "{to}");
        }
    }
}
