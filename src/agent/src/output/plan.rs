//! Plans the content of the proxy's config: which group each server tracks, and which addresses it
//! gets. Performs no I/O.
//!
//! The file format is in `proxy_file`, and `proxy` reads and writes the file.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use cfgserver_model::{Address, GroupName};

use super::pools::makes_same_file;
use super::status::{AddressChange, UntrackedServer};
use crate::config::{ReadFallback, digest};
use crate::proxy_file::{ProxyKind, ProxyServer, ServerAddresses, Template};
use crate::{PoolMapping, Route, RoutingTable, TrackedTopology};

/// The mapping from the template's servers, by index, to their groups.
#[derive(Clone, Debug, Default)]
pub(super) struct ServerGroups {
    /// The group of each server, by index.
    pub(super) groups: BTreeMap<usize, String>,
    /// Servers in `groups` whose name also appears in other pools, and which therefore may not
    /// belong to the group.
    pub(super) shared: BTreeSet<usize>,
    /// Servers in `groups` that are matched by name alone, not through `[groups]` or a cluster
    /// pool.
    only_named: BTreeSet<usize>,
    /// Unnamed servers whose group has not been discovered, with their ring names.
    unnamed: BTreeMap<usize, String>,
    /// Servers in `shared` that `[groups]` maps by bare server name, without the pool.
    pub(super) mapped: BTreeSet<usize>,
    /// Servers in `shared` that keep their address until the members of the group are known.
    pub(super) undecided: BTreeSet<usize>,
    /// Servers that lead nowhere, because their group was split and the proxy cannot load the new ring.
    pub(super) withdrawn: BTreeSet<usize>,
    /// Servers whose group and address come from a cluster pool, even before the group is looked up.
    pub(super) in_topology: BTreeSet<usize>,
    /// The replicas that may serve each server's reads, where the cluster decides that. The list is empty for a server of BDRP
    /// if neither its pool nor the template asks for reads from replicas.
    pub(super) readable: BTreeMap<usize, BTreeSet<Address>>,
    /// Servers of read pools, which get a replica instead of the primary, each with its fallback.
    pub(super) reads: BTreeMap<usize, ReadFallback>,
    /// Servers that track no group, with the reasons.
    pub(super) untracked: Vec<UntrackedServer>,
}

/// The servers in the proxy's current config, indexed by pool and name.
#[derive(Debug, Default)]
pub(super) struct CurrentServers<'t>(BTreeMap<(String, String), &'t ProxyServer>);

impl<'t> CurrentServers<'t> {
    pub(super) fn new(present: Option<&'t Template>) -> Self {
        let servers = present.into_iter().flat_map(Template::servers);
        Self(servers.map(|server| (key(server), server)).collect())
    }

    /// Returns the server with the same pool and name as `server`.
    pub(super) fn get(&self, server: &ProxyServer) -> Option<&'t ProxyServer> {
        self.0.get(&key(server)).copied()
    }
}

fn key(server: &ProxyServer) -> (String, String) {
    (server.pool.clone(), server.ring_name())
}

/// How a proxy's read pools choose among replicas.
#[derive(Debug, Default)]
pub(super) struct ReadSpread {
    /// Distinguishes this proxy from others, so that they choose different replicas.
    pub(super) proxy_id: String,
    /// Whether reads can move to another replica on the same port without a restart.
    pub(super) uses_names: bool,
}

/// The planned content of the proxy's config, and how it differs from the current one.
#[derive(Debug)]
pub(super) struct OutputPlan {
    pub(super) text: String,
    pub(super) moves: Vec<AddressChange>,
    /// The primary of each tracked `pool/server`.
    pub(super) primaries: BTreeMap<String, Address>,
    /// The tracked servers that have other addresses in the current config.
    pub(super) differences: BTreeMap<String, ServerDifference>,
    /// Servers that keep their address, because the proxy cannot use the address of their group.
    pub(super) stuck: Vec<UntrackedServer>,
}

/// How a server in the current config differs from the plan. Only the most urgent difference counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerDifference {
    Primary,
    /// BDRP reads from an instance that is not known to be in the group, such as one of the other half of a split.
    ForeignReplica,
    /// BDRP reads from a member that should not serve reads.
    UnwantedReplica,
    /// BDRP reads from fewer replicas than it could, or from the primary too.
    MissingReplica,
}

/// Returns `pool/server`, or `pool/address` for an unnamed server.
pub(super) fn full_name(server: &ProxyServer) -> String {
    match server.name.is_none() && server.address.starts_with('/') {
        true => format!("{}/{}", server.pool, server.address),
        false => format!("{}/{}", server.pool, server.ring_name()),
    }
}

impl ServerGroups {
    /// Finds the group of each server: from the operator's mapping (`pool/server` before `server`), or else by its
    /// name. For BDRP, the group is called `pool-server`.
    pub(super) fn by_name(template: &Template, kind: ProxyKind, names: &BTreeMap<String, String>) -> Self {
        let mut found = Self::default();
        if kind == ProxyKind::Netease {
            return found;
        }
        let mut unused: BTreeSet<&String> = names.keys().collect();
        let mut pools: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        for server in template.servers() {
            pools.entry(server.ring_name()).or_default().insert(&server.pool);
        }
        for (index, server) in template.servers().iter().enumerate() {
            let full = full_name(server);
            let name = server.ring_name();
            let mapped = [&full, &name].into_iter().find(|key| names.contains_key(*key));
            unused.retain(|key| Some(*key) != mapped && **key != name);
            // Only pool-qualified names are unique: `pool/server` in the mapping, and BDRP's group names.
            let is_mapped = mapped.is_some();
            let without_pool = mapped.map_or(kind == ProxyKind::Nutcracker, |key| *key != full);
            let group = match (mapped, kind) {
                (Some(key), _) => names[key].clone(),
                (None, ProxyKind::Nutcracker | ProxyKind::Netease) => name,
                (None, ProxyKind::Bdrp) => format!("{}-{name}", server.pool),
            };
            let reason = match (server.fixed_reason(), GroupName::new(&group)) {
                (Some(why), _) => why,
                (None, _) if server.name.is_none() && !is_mapped && !template.is_redis(&server.pool) => {
                    "its pool is for memcached".to_owned()
                }
                (None, _) if server.name.is_none() && !is_mapped => {
                    found.unnamed.insert(index, group);
                    format!(
                        "no group has its primary at this address (to set its group: \"{full}\" = \"GROUP\" in [groups])"
                    )
                }
                (None, Err(error)) => format!("'{group}' is not a valid group name: {error}"),
                (None, Ok(_)) => {
                    if without_pool && pools[&server.ring_name()].len() > 1 {
                        found.shared.insert(index);
                        found.mapped.extend(is_mapped.then_some(index));
                    }
                    found.only_named.extend((!is_mapped).then_some(index));
                    found.groups.insert(index, group);
                    continue;
                }
            };
            found.untracked.push(UntrackedServer { server: full, reason });
        }
        let unknown = unused.into_iter().map(|key| UntrackedServer {
            server: key.clone(),
            reason: "it is listed in [groups], but the file has no such server".to_owned(),
        });
        found.untracked.extend(unknown);
        found
    }

    /// Returns the servers whose group may be discovered by address, with their names: those that are matched to a group
    /// by name alone, and the unnamed ones.
    pub(super) fn named(&self) -> impl Iterator<Item = (usize, &str)> {
        let groups = self.groups.iter().filter(|(index, _)| self.only_named.contains(index));
        let all = groups.chain(&self.unnamed);
        all.map(|(index, group)| (*index, group.as_str()))
    }

    /// Whether `[groups]` suffices to make a server track its group although its address is not a
    /// member's. That is so if several pools have the same server, or if the address is a
    /// placeholder. Any other address may be an unrelated Redis whose pool happens to use the same
    /// server name.
    pub(super) fn is_explicitly_mapped(&self, index: usize, template: &Template) -> bool {
        let server = &template.servers()[index];
        let is_same = |other: &usize| *other != index && template.servers()[*other].address == server.address;
        let mut others = self.mapped.iter().filter(|other| self.groups.get(other) == self.groups.get(&index));
        self.mapped.contains(&index) && (is_placeholder(server) || others.any(is_same))
    }

    /// Marks the servers of read pools, which get replicas instead of primaries.
    #[must_use]
    pub(super) fn with_reads(mut self, pools: &PoolMapping, template: &Template) -> Self {
        let servers = template.servers().iter().enumerate();
        let reads = servers.filter_map(|(index, server)| Some((index, *pools.reads.get(&server.pool)?)));
        self.reads = reads.collect();
        self
    }

    /// Removes the servers of pools whose replicas the operator configures. They track no group and
    /// keep their addresses.
    #[must_use]
    pub(super) fn without(mut self, for_reads: &BTreeSet<String>, template: &Template) -> Self {
        let follows = |index: &usize| !for_reads.contains(&template.servers()[*index].pool);
        self.groups.retain(|index, _| follows(index));
        self.shared.retain(follows);
        self.mapped.retain(follows);
        self.only_named.retain(follows);
        self.unnamed.retain(|index, _| follows(index));
        let pinned: BTreeSet<String> =
            template.servers().iter().filter(|server| for_reads.contains(&server.pool)).map(full_name).collect();
        self.untracked.retain(|untracked| !pinned.contains(&untracked.server));
        self
    }
}

/// Whether the server's address cannot be a real Redis, and is only there because the config format
/// requires one.
fn is_placeholder(server: &ProxyServer) -> bool {
    const SYSTEM_PORTS: u16 = 1_024;
    server.primary().is_some_and(|address| {
        let is_example = matches!(address.ip, IpAddr::V4(ip) if ip.is_documentation());
        address.ip.is_unspecified() || is_example || address.port < SYSTEM_PORTS
    })
}

/// Plans the config file. A server whose group is not in `table` keeps its address from `present`,
/// the proxy's current config.
pub(super) fn plan(
    template: &Template,
    kind: ProxyKind,
    groups: &ServerGroups,
    present: Option<&Template>,
    table: &RoutingTable,
    spread: &ReadSpread,
) -> Result<OutputPlan, String> {
    let is_off = |pool: &str| present.is_some_and(|present| !present.ejects(pool));
    let (mut managed, present) = (BTreeSet::new(), CurrentServers::new(present));
    let mut placements = BTreeMap::new();
    let mut stuck = Vec::new();
    for (index, group) in &groups.groups {
        let server = &template.servers()[*index];
        let new = match (groups.undecided.contains(index), groups.reads.get(index)) {
            (true, _) => Ok(None),
            _ if groups.withdrawn.contains(index) => {
                stuck.push(UntrackedServer {
                    server: full_name(server),
                    reason: "its group was split, and the pool cannot load the new ring, so its requests fail"
                        .to_owned(),
                });
                Ok(table.routes.get(group).map(|route| ServerAddresses {
                    primary: Address { ip: NOWHERE, ..route.primary },
                    replicas: (kind == ProxyKind::Bdrp).then(Vec::new),
                }))
            }
            (false, Some(without_replica)) => {
                let choice = ReadChoice {
                    fallback: *without_replica,
                    readable: groups.readable.get(index),
                    shedding: table.shedding.get(group),
                    remote: table.remote.get(group),
                    present: present.get(server).and_then(ProxyServer::primary),
                    uses_names: spread.uses_names,
                    seed: format!("{} {}", spread.proxy_id, full_name(server)),
                };
                Ok(table.routes.get(group).map(|route| choice.placement(route)))
            }
            (false, None) => group_placement(kind, group, table, groups.readable.get(index)),
        };
        let new = new.map_err(|reason| {
            let server = full_name(server);
            stuck.push(UntrackedServer { server, reason });
        });
        let is_tracked = matches!(new, Ok(Some(_))) || groups.in_topology.contains(index);
        // While no routes are known (no node, no saved table), keep ejection off in pools where it is off already.
        if is_tracked || table.routes.is_empty() && is_off(&server.pool) {
            managed.insert(server.pool.as_str());
        }
        let old = || present.get(server).and_then(|server| present_placement(kind, server));
        if let Some(placement) = new.ok().flatten().or_else(old) {
            placements.insert(*index, placement);
        }
    }
    let mut text = render(template, &mut placements, &mut stuck)?;
    // twemproxy counts every closed connection as a failure, so even a switchover would eject a healthy shard.
    managed.retain(|pool| kind == ProxyKind::Nutcracker && template.ejects(pool));
    if !managed.is_empty() {
        let rendered = Template::parse(&text, kind).map_err(|error| error.to_string())?;
        text = rendered.without_ejection(&managed);
    }
    let mut moves = Vec::new();
    let (mut primaries, mut differences) = (BTreeMap::new(), BTreeMap::new());
    for (index, placement) in &placements {
        let server = &template.servers()[*index];
        let old = present.get(server);
        primaries.insert(full_name(server), placement.primary);
        let group = &groups.groups[index];
        let is_member = |address: &Address| table.has_member(group, *address);
        let found = old.map_or(Some(ServerDifference::Primary), |old| difference(old, placement, is_member));
        differences.extend(found.map(|found| (full_name(server), found)));
        let before = old.unwrap_or(server);
        if let Some(route) = table.routes.get(group)
            && before.primary() != Some(placement.primary)
        {
            moves.push(AddressChange {
                group: group.clone(),
                server: Some(full_name(server)),
                from: Some(before.address.clone()),
                to: placement.primary.to_string(),
                version: route.version,
            });
        }
    }
    Ok(OutputPlan { text, moves, primaries, differences, stuck })
}

/// The ring with which the proxy's process routes the keys of a pool.
#[derive(Clone, Debug)]
pub(super) enum RunningRing {
    /// The ring does not follow a pool of the cluster.
    Fixed,
    Of(Arc<TrackedTopology>),
    /// The proxy cannot load the newest one. It keeps following the groups that no split has taken keys from.
    Stuck(Arc<TrackedTopology>),
    /// The process has yet to restart with a newer one.
    Replaced,
}

impl RunningRing {
    /// Whether the addresses in `table` belong to this ring.
    pub(super) fn fits(&self, table: &RoutingTable) -> bool {
        match self {
            Self::Fixed => true,
            Self::Of(known) => table.pools.get(&known.pool).is_none_or(|newest| {
                !newest.has_moved_since(known) || makes_same_file(ProxyKind::Nutcracker, known, newest)
            }),
            Self::Stuck(_) => self.split_groups(table).is_empty(),
            Self::Replaced => false,
        }
    }

    /// Returns the groups of a stuck ring that have given some of their keys to a new group.
    pub(super) fn split_groups(&self, table: &RoutingTable) -> BTreeSet<String> {
        let Self::Stuck(known) = self else {
            return BTreeSet::new();
        };
        let (had, mut split) = (known.groups(), BTreeSet::new());
        let newest = table.pools.get(&known.pool);
        let newest = newest.filter(|newest| newest.has_moved_since(known) && had.is_subset(&newest.groups()));
        let servers = newest.iter().flat_map(|newest| &newest.servers);
        for new in servers.filter(|server| !had.contains(server.group.as_str())) {
            let origins = [Some(&new.name), new.part_of.as_ref()];
            match known.servers.iter().find(|old| origins.contains(&Some(&old.name))) {
                Some(origin) => _ = split.insert(origin.group.to_string()),
                // Any other new name may take keys from every server.
                None => return had,
            }
        }
        split
    }

    /// Returns what a server's host name stands for. *An address moves only with its ring*: after a split, the old ring would send keys
    /// to the half that deletes them. A restart loads both together, but a name takes effect at once. So until the restart it stays with
    /// the demoted instance, which refuses writes; or leads nowhere, if that instance is a primary again.
    pub(super) fn name_target(&self, current: Option<Address>, planned: Address, table: &RoutingTable) -> Address {
        // No restart is coming for a stuck ring, and the plan has withdrawn its split servers.
        let awaits_restart = !matches!(self, Self::Stuck(_)) && !self.fits(table);
        match current.filter(|current| *current != planned && awaits_restart) {
            None => planned,
            Some(current) if table.routes.values().any(|route| route.primary == current) => {
                Address { ip: NOWHERE, ..planned }
            }
            Some(current) => current,
        }
    }
}

/// The address of a server that must not reach any instance, such as a read server without a replica. Connecting to it fails without sending anything.
pub(super) const NOWHERE: IpAddr = IpAddr::V4(Ipv4Addr::BROADCAST);

/// Selects the replica that serves the reads of one server.
struct ReadChoice<'a> {
    fallback: ReadFallback,
    /// The replicas that may serve reads, where the cluster decides that.
    readable: Option<&'a BTreeSet<Address>>,
    /// The replicas that planned work is about to take away.
    shedding: Option<&'a BTreeSet<Address>>,
    /// The replicas in other regions, which the hash must not spread reads to.
    remote: Option<&'a BTreeSet<Address>>,
    /// The server's address in the current config.
    present: Option<Address>,
    uses_names: bool,
    /// Input of the rendezvous hash, which spreads proxies over the replicas.
    seed: String,
}

impl ReadChoice<'_> {
    fn placement(&self, route: &Route) -> ServerAddresses {
        let replicas = self.readable.unwrap_or(&route.replicas).iter().copied();
        let sheds = |replica: &Address| self.shedding.is_some_and(|shedding| shedding.contains(replica));
        let rank = |replica: &Address| {
            let keeps_proxy = |present: Address| present == *replica || self.uses_names && present.port == replica.port;
            let restarts = !self.present.is_some_and(keeps_proxy);
            let is_remote = self.remote.is_some_and(|remote| remote.contains(replica));
            (sheds(replica), restarts, is_remote, digest(&format!("{} {replica}", self.seed)))
        };
        let best = replicas.filter(|replica| *replica != route.primary).min_by_key(rank);
        let primary = match self.fallback {
            ReadFallback::Primary => best.filter(|best| !sheds(best)).unwrap_or(route.primary),
            ReadFallback::Unreachable => best.unwrap_or(Address { ip: NOWHERE, port: route.primary.port }),
        };
        ServerAddresses { primary, replicas: None }
    }
}

/// Returns a group's addresses from `table`, or an error if the proxy cannot use them.
fn group_placement(
    kind: ProxyKind,
    group: &str,
    table: &RoutingTable,
    readable: Option<&BTreeSet<Address>>,
) -> Result<Option<ServerAddresses>, String> {
    let Some(route) = table.routes.get(group) else {
        return Ok(None);
    };
    let replicas = match kind {
        ProxyKind::Nutcracker | ProxyKind::Netease => None,
        ProxyKind::Bdrp if route.primary.ip.is_ipv6() => {
            return Err(format!("BDRP crashes on IPv6, and the primary is {}", route.primary));
        }
        ProxyKind::Bdrp => {
            let usable = |replica: &&Address| replica.ip.is_ipv4() && **replica != route.primary;
            let replicas = readable.unwrap_or(&route.replicas);
            Some(replicas.iter().filter(usable).copied().collect())
        }
    };
    Ok(Some(ServerAddresses { primary: route.primary, replicas }))
}

/// Returns a server's addresses in the current config; `None` if its primary is a host name.
fn present_placement(kind: ProxyKind, server: &ProxyServer) -> Option<ServerAddresses> {
    let addresses = server.replica_addresses();
    let complete = kind == ProxyKind::Bdrp && addresses.len() == server.replicas.len();
    Some(ServerAddresses { primary: server.primary()?, replicas: complete.then_some(addresses) })
}

/// Renders the template with the placements. A placement that the config format cannot express is
/// dropped and added to `stuck`, so that it does not block the others.
fn render(
    template: &Template,
    placements: &mut BTreeMap<usize, ServerAddresses>,
    stuck: &mut Vec<UntrackedServer>,
) -> Result<String, String> {
    if let Ok(text) = template.render(placements) {
        return Ok(text);
    }
    placements.retain(|index, placement| {
        let alone = BTreeMap::from([(*index, placement.clone())]);
        let fault = template.render(&alone).err();
        if let Some(fault) = &fault {
            stuck.push(UntrackedServer { server: full_name(&template.servers()[*index]), reason: fault.to_string() });
        }
        fault.is_none()
    });
    template.render(placements).map_err(|error| error.to_string())
}

/// Compares a server in the current config with the planned addresses. BDRP lists a primary
/// without replicas as its own replica, which counts as no replicas.
fn difference(
    server: &ProxyServer,
    wanted: &ServerAddresses,
    is_member: impl Fn(&Address) -> bool,
) -> Option<ServerDifference> {
    if server.primary() != Some(wanted.primary) {
        return Some(ServerDifference::Primary);
    }
    let replicas = BTreeSet::from_iter(wanted.replicas.as_ref()?.iter().copied());
    let has_host_name = server.replica_addresses().len() != server.replicas.len();
    let mut listed = BTreeSet::from_iter(server.replica_addresses());
    let reads_from_primary = listed.remove(&wanted.primary);
    if has_host_name || !listed.difference(&replicas).all(is_member) {
        return Some(ServerDifference::ForeignReplica);
    }
    if !listed.is_subset(&replicas) {
        return Some(ServerDifference::UnwantedReplica);
    }
    let is_complete = listed == replicas && (replicas.is_empty() || !reads_from_primary);
    (!is_complete).then_some(ServerDifference::MissingReplica)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Otherwise the proxy would restart again when the groups of the pool have been looked up.
    #[test]
    fn ejection_is_off_from_the_first_config_of_a_cluster_pool() {
        let text = "shop:\n  listen: 127.0.0.1:22121\n  redis: true\n  auto_eject_hosts: true\n  servers:\n   - 10.0.0.1:6379:1 s1\n";
        let (kind, table) = (ProxyKind::Nutcracker, RoutingTable::default());
        let template = Template::parse(text, kind).unwrap();
        let mut groups = ServerGroups::by_name(&template, kind, &BTreeMap::new());
        let ejects = |groups: &ServerGroups| {
            let planned = plan(&template, kind, groups, None, &table, &ReadSpread::default()).unwrap();
            Template::parse(&planned.text, kind).unwrap().ejects("shop")
        };
        assert!(ejects(&groups), "a pool that tracks no group is left alone");
        groups.in_topology.insert(0);
        assert!(!ejects(&groups));
    }
}
