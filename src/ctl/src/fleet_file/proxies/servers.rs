//! Information about the servers listed in proxy files: which are replicas, and whether two
//! addresses belong to the same group.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_agent::proxy_file::ProxyServer;
use cfgserver_model::pools::{PoolConfig, PoolName, ServerName};
use cfgserver_model::{Address, GroupName, InstanceInfo, Role};
use cfgserver_protocol::Fleet;

/// Inputs of a proxy import other than the proxy files: existing groups, DNS results and `INFO`
/// replies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportContext {
    /// The cluster's current fleet.
    pub cluster: Fleet,
    /// The primaries of the cluster's groups; empty if no node was queried.
    pub primaries: BTreeSet<Address>,
    /// Groups of a sentinel.conf.
    pub sentinel: Fleet,
    /// IP addresses of the host names in the files.
    pub hosts: BTreeMap<String, IpAddr>,
    /// The `INFO` result of each server. Servers that accepted no connection are absent.
    pub info_replies: BTreeMap<Address, ServerInfoReply>,
}

/// The result of sending `INFO` to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerInfoReply {
    /// The parsed reply.
    Info(Box<InstanceInfo>),
    /// The server may exist, but returned no usable `INFO`. Holds the reason.
    Failed(String),
}

/// The relation between two addresses listed under the same server name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AddressRelation {
    /// The same instance, or instances of one replication group.
    SameGroup,
    /// One of the addresses is unreachable, and is taken to be stale.
    StaleAddress,
    /// Two servers, each with its own data. Holds the reason for this conclusion.
    DistinctServers(String),
}

impl ImportContext {
    /// The addresses of a server: the primary first, then the replicas that serve reads.
    pub(crate) fn addresses(&self, server: &ProxyServer) -> Result<Vec<Address>, String> {
        let address = |text: &String| {
            if text.starts_with('/') {
                return Err(format!("server {text} is a Unix socket, which is only reachable from its own host"));
            }
            let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
            let host = match self.hosts.get(host) {
                Some(ip) => ip.to_string(),
                None => host.to_owned(),
            };
            Address::parse(&host, port).map_err(|_| format!("the host name of {text} does not resolve"))
        };
        let all = std::iter::once(&server.address).chain(&server.replicas);
        all.map(address).collect()
    }

    /// Returns every known instance with its group. The cluster's entries come last, so that they
    /// override those of the sentinel.conf.
    pub(super) fn groups(&self) -> impl Iterator<Item = (Address, &GroupName)> {
        let groups = self.sentinel.groups.iter().chain(&self.cluster.groups);
        groups.flat_map(|(name, group)| group.instances.iter().map(move |address| (*address, name)))
    }
}

/// The import context, with an index from instance address to group.
pub(super) struct ServerIndex<'a> {
    known: &'a ImportContext,
    groups: BTreeMap<Address, &'a GroupName>,
}

impl<'a> ServerIndex<'a> {
    pub(super) fn new(known: &'a ImportContext) -> Self {
        let groups = known.groups().collect::<BTreeMap<_, _>>();
        Self { known, groups }
    }

    /// Returns the group that contains this instance, preferring the cluster's to the
    /// sentinel.conf's.
    pub(super) fn group_at(&self, address: Address) -> Option<&'a GroupName> {
        self.groups.get(&address).copied()
    }

    /// See [`ImportContext::addresses`].
    pub(super) fn addresses(&self, server: &ProxyServer) -> Result<Vec<Address>, String> {
        self.known.addresses(server)
    }

    pub(super) fn has_pool(&self, name: &PoolName) -> bool {
        self.known.cluster.pools.contains_key(name)
    }

    /// Returns the cluster's pool that contains all these servers, regardless of its name.
    pub(super) fn pool_of(&self, servers: &BTreeMap<ServerName, Address>) -> Option<&'a PoolName> {
        let has = |pool: &PoolConfig, server: &ServerName, address: Address| {
            let mut all = pool.servers.iter();
            all.any(|other| other.name == *server && self.group_at(address) == Some(&other.group))
        };
        let mut pools = self.known.cluster.pools.iter();
        let found = pools.find(|(_, pool)| servers.iter().all(|(server, address)| has(pool, server, *address)));
        found.map(|(name, _)| name)
    }

    /// Returns the known instances of a pool server: those of its group in the cluster's pool or,
    /// if `address` is in no group, those of the group that would be named after the server.
    pub(super) fn server_instances(&self, pool: &PoolName, server: &ServerName, address: Address) -> &'a [Address] {
        let config = self.known.cluster.pools.get(pool);
        let served = config.and_then(|pool| pool.servers.iter().find(|other| other.name == *server));
        let group = match served {
            Some(served) => Some(served.group.clone()),
            None if self.group_at(address).is_some() => None,
            None => pool.group_name_for(server).ok(),
        };
        group.map_or(&[], |group| self.instances(&group))
    }

    /// Returns the instances of a group in the cluster or, failing that, in the sentinel.conf.
    fn instances(&self, group: &GroupName) -> &'a [Address] {
        let (cluster, sentinel) = (&self.known.cluster.groups, &self.known.sentinel.groups);
        let group = cluster.get(group).or_else(|| sentinel.get(group));
        group.map_or(&[], |group| &group.instances)
    }

    /// Whether nothing is known about an address: it is in no group, and no server replied there.
    pub(super) fn is_unknown(&self, address: Address) -> bool {
        self.group_at(address).is_none() && !self.known.info_replies.contains_key(&address)
    }

    /// Whether the instance at `address` is a replica, according to the cluster or else to its
    /// `INFO`.
    pub(super) fn is_replica(&self, address: Address) -> bool {
        let group = self.group_at(address);
        let is_in_cluster = group.is_some_and(|group| self.known.cluster.groups.contains_key(group));
        if is_in_cluster && !self.known.primaries.is_empty() {
            return !self.known.primaries.contains(&address);
        }
        matches!(self.known.info_replies.get(&address), Some(ServerInfoReply::Info(info)) if info.role == Role::Replica)
    }

    /// Determines how two addresses that are listed for the same server relate to each other.
    pub(super) fn relation(&self, one: Address, other: Address) -> AddressRelation {
        if one == other {
            return AddressRelation::SameGroup;
        }
        let asked = |address| self.known.info_replies.get(&address);
        match (self.group_at(one), self.group_at(other)) {
            (Some(group), Some(other_group)) if group == other_group => return AddressRelation::SameGroup,
            (Some(group), Some(other_group)) => {
                return AddressRelation::DistinctServers(format!(
                    "they belong to the groups {group} and {other_group}"
                ));
            }
            // A known group's instance is not stale just because this machine cannot reach it.
            (Some(group), None) if asked(one).is_none() => return self.beside(group, other),
            (None, Some(group)) if asked(other).is_none() => return self.beside(group, one),
            _ => {}
        }
        match (asked(one), asked(other)) {
            (None, _) | (_, None) => AddressRelation::StaleAddress,
            (Some(ServerInfoReply::Info(info)), Some(ServerInfoReply::Info(others))) => {
                relation((one, info), (other, others))
            }
            (Some(ServerInfoReply::Failed(why)), _) => unclear(one, why),
            (_, Some(ServerInfoReply::Failed(why))) => unclear(other, why),
        }
    }

    /// Determines how an address relates to a group that does not list it.
    fn beside(&self, group: &GroupName, address: Address) -> AddressRelation {
        let follows = |info: &InstanceInfo| {
            let primary = info.primary.filter(|_| info.role == Role::Replica);
            primary.is_some_and(|primary| self.instances(group).contains(&primary))
        };
        match self.known.info_replies.get(&address) {
            None => AddressRelation::StaleAddress,
            Some(ServerInfoReply::Info(info)) if follows(info) => AddressRelation::SameGroup,
            Some(_) => AddressRelation::DistinctServers(format!("{address} is not an instance of group {group}")),
        }
    }
}

fn relation((one, info): (Address, &InstanceInfo), (other, others): (Address, &InstanceInfo)) -> AddressRelation {
    let is_one_process = info.run_id.is_real() && info.run_id == others.run_id;
    let follows =
        |replica: &InstanceInfo, primary: Address| replica.role == Role::Replica && replica.primary == Some(primary);
    // Two primaries are distinct servers even with the same replication ID:
    // one may have been restored from the other's backup.
    let is_copy = info.role == Role::Replica || others.role == Role::Replica;
    let replid = |info: &InstanceInfo| info.lineage.as_ref().map(|lineage| lineage.replid.clone());
    let is_one_stream = is_copy && replid(info).is_some() && replid(info) == replid(others);
    if is_one_process || follows(info, other) || follows(others, one) || is_one_stream {
        return AddressRelation::SameGroup;
    }
    AddressRelation::DistinctServers(match is_copy {
        true => "neither replicates from the other".to_owned(),
        false => "both are primaries".to_owned(),
    })
}

/// Returns the relation for a server whose `INFO` is unavailable. It may hold data, so it is never
/// treated as a stale address.
fn unclear(address: Address, why: &str) -> AddressRelation {
    AddressRelation::DistinctServers(format!(
        "{address} could not be checked to see if they are in the same group ({why}): use --auth-pass-file"
    ))
}
