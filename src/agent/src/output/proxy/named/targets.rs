//! What the servers' host names stand for.
//!
//! Clients wait while a name leads to a former primary, so [`follow_primaries`] moves names in a task of its own. It never waits for the
//! delivery loop, which syncs files and runs commands.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use cfgserver_io::clock::Clock;
use cfgserver_io::{lock, watch};
use cfgserver_model::{Address, DurationMs, Instant, Revision};
use tokio::sync::Notify;
use tracing::warn;

use crate::RoutingTable;
use crate::config::{HostNamesConfig, ProxyConfig};
use crate::output::command::CommandRunner;
use crate::output::follow_method::FollowMethod;
use crate::output::former::{FormerConnections, FormerPrimary, StaleConnections};
use crate::output::names::{HostNamer, HostsBlock};
use crate::output::plan::{RunningRing, ServerGroups, full_name};
use crate::output::process::ProxyProcess;
use crate::proxy_file::{ProxyServer, ServerNames, Template};

/// How long a name service cache may take to notice a change of the hosts file.
const CACHED_MS: DurationMs = 300;

/// The instance address that each host name stands for.
type NameTargets = BTreeMap<String, Address>;
/// Instances that a server no longer or never pointed to, each with the server's pool.
type PoolInstances = BTreeSet<(String, Address)>;

/// Points the names at the primaries of each new routing table.
pub(in crate::output) async fn follow_primaries(
    named: Arc<Mutex<NamedServers>>,
    mut tables: watch::Receiver<Arc<RoutingTable>>,
) {
    while tables.changed().await.is_ok() {
        let table = tables.borrow_and_update().clone();
        lock(&named).follow(&table);
    }
}

/// The group whose primary a name stands for.
struct Binding {
    group: String,
    /// The version of the group from which the name's address comes. The delivery loop may still be working on an older table.
    version: Revision,
    ring: RunningRing,
}

/// What the names depend on in the proxy's config.
#[derive(Default)]
struct Layout {
    listen: String,
    /// The `redis_auth` of each pool, and how it leaves a former primary.
    pools: BTreeMap<String, (String, FollowMethod)>,
    /// The addresses of the servers that have no name.
    unnamed: BTreeSet<Address>,
}

/// The state of host-name mode: the servers' names and the addresses that they resolve to.
pub(in crate::output) struct NamedServers {
    pub(super) hosts: HostsBlock,
    pub(super) former: FormerConnections,
    process: ProxyProcess,
    clock: Clock,
    layout: Layout,
    pub(super) places: NameTargets,
    /// The names of the servers that take writes.
    bindings: BTreeMap<String, Binding>,
    /// Names that were removed from the config. The proxy keeps using them until it is restarted.
    former_places: NameTargets,
    /// The names written in the proxy's config.
    pub(super) servers: ServerNames,
    /// Names whose new address has not been verified by a lookup yet, with the time of the change.
    unverified: BTreeMap<String, Instant>,
    /// Whether the proxy may be connected to any instance of its groups: a previous agent was
    /// killed before it closed the connections, or another program put old addresses into the hosts
    /// file.
    pub(super) may_have_strays: bool,
    /// The pools that the proxy's process may run with `auto_eject_hosts`. Their connections are left to the restart: closing one
    /// would send the server's writes to other shards.
    pub(super) may_eject: BTreeSet<String>,
    /// Named servers whose group has members on different ports.
    pub(super) other_ports: Vec<String>,
    /// Why the agent fell back to IP addresses.
    pub(super) fault: Option<String>,
}

impl NamedServers {
    pub(in crate::output) fn new(
        (proxy, names): (&ProxyConfig, &HostNamesConfig),
        process: &ProxyProcess,
        commands: &CommandRunner,
        clock: Clock,
        changed: Arc<Notify>,
    ) -> Self {
        Self {
            hosts: HostsBlock::new(&names.hosts, &proxy.output),
            former: FormerConnections::new(&commands.tasks, process.clone(), clock, changed),
            process: process.clone(),
            clock,
            layout: Layout::default(),
            places: NameTargets::new(),
            bindings: BTreeMap::new(),
            former_places: NameTargets::new(),
            servers: ServerNames::new(),
            unverified: BTreeMap::new(),
            may_have_strays: true,
            may_eject: BTreeSet::new(),
            other_ports: Vec::new(),
            fault: None,
        }
    }

    /// Recovers the addresses that an earlier agent gave the names, from the comments in the proxy's config. The process of a pool that
    /// awaits its restart does not have those yet.
    pub(super) fn recover(&mut self, present: &Template, ring: impl Fn(&str) -> RunningRing) {
        let (namer, entries) = (HostNamer::new(present, &self.hosts.id), self.hosts.read());
        let known = present.servers().iter().filter_map(|server| {
            let (name, address) = name_of(&namer, server)?;
            let held = entries.get(&name).filter(|_| matches!(ring(&server.pool), RunningRing::Replaced));
            let ip = held.copied().unwrap_or(address.ip);
            Some((name, Address { ip, ..address }))
        });
        self.places = known.filter(|(name, _)| present.names().contains(name)).collect();
    }

    pub(super) fn fall_back(&mut self, fault: String) {
        warn!(target: "cfgserver::agent", fault, "using addresses instead of host names for servers");
        self.fault = Some(fault);
    }

    pub(super) fn addresses(&self) -> BTreeSet<Address> {
        let places = self.places.values().chain(self.former_places.values());
        places.copied().chain(self.former.addresses()).collect()
    }

    /// Moves the names whose group has a new primary on the same port.
    fn follow(&mut self, table: &RoutingTable) {
        let mut places = self.places.clone();
        for (name, binding) in &mut self.bindings {
            let route = table.routes.get(&binding.group).filter(|route| route.version > binding.version);
            let Some((route, place)) = route.zip(places.get_mut(name)) else {
                continue;
            };
            let fits_name = route.primary.port == place.port && route.primary.ip.is_ipv4() == place.ip.is_ipv4();
            if fits_name && *place != route.primary && binding.ring.fits(table) {
                (*place, binding.version) = (route.primary, route.version);
            }
        }
        if places != self.places && self.fault.is_none() {
            self.point(places, PoolInstances::new());
        }
    }

    /// Assigns a host name to each tracked server, and points it at the planned address.
    pub(super) fn give(
        &mut self,
        groups: &ServerGroups,
        planned: &Template,
        table: &RoutingTable,
        ring: impl Fn(&str) -> RunningRing,
    ) {
        let (mut places, mut servers, mut others) = (NameTargets::new(), ServerNames::new(), PoolInstances::new());
        let known = std::mem::take(&mut self.bindings);
        let rings = planned.pools().map(|pool| (pool, ring(pool))).collect::<BTreeMap<_, _>>();
        self.other_ports.clear();
        let namer = HostNamer::new(planned, &self.hosts.id);
        let decided = groups.groups.iter().filter(|(index, _)| !groups.undecided.contains(index));
        for (index, group) in decided {
            let server = planned.servers().get(*index);
            let Some(server) = server.filter(|server| FollowMethod::of(planned, &server.pool) != FollowMethod::Restart)
            else {
                continue;
            };
            let (Some((name, address)), Some(ring)) = (name_of(&namer, server), rings.get(server.pool.as_str())) else {
                continue;
            };
            let version = table.routes.get(group).map_or(0, |route| route.version);
            let current = self.places.get(&name).copied();
            let newer = known.get(&name).filter(|known| known.group == *group && known.version > version);
            let address = newer.and(current).unwrap_or_else(|| ring.name_target(current, address, table));
            if !groups.reads.contains_key(index) {
                let (group, version) = (group.clone(), newer.map_or(version, |newer| newer.version));
                self.bindings.insert(name.clone(), Binding { group, version, ring: ring.clone() });
            }
            places.insert(name.clone(), address);
            servers.insert((server.pool.clone(), server.ring_name()), name);
            let members = table.members.get(group).into_iter().flatten();
            if members.clone().any(|member| member.port != address.port) {
                self.other_ports.push(full_name(server));
            }
            let members = members.filter(|member| **member != address);
            others.extend(members.map(|member| (server.pool.clone(), *member)));
        }
        let gone = self.places.iter().filter(|(name, _)| !places.contains_key(*name));
        self.former_places.extend(gone.map(|(name, address)| (name.clone(), *address)));
        self.former_places.retain(|name, _| !places.contains_key(name));
        let unnamed = planned.servers().iter();
        let unnamed = unnamed.filter(|server| !servers.contains_key(&(server.pool.clone(), server.ring_name())));
        let pool = |pool: &str| {
            let password = planned.setting(pool, "redis_auth").unwrap_or_default();
            (pool.to_owned(), (password.to_owned(), FollowMethod::of(planned, pool)))
        };
        self.layout = Layout {
            listen: planned.listen().unwrap_or_default().to_owned(),
            pools: planned.pools().map(pool).collect(),
            unnamed: unnamed.filter_map(ProxyServer::primary).collect(),
        };
        self.servers = servers;
        self.point(places, others);
        if self.fault.is_some() {
            self.servers.clear();
            self.other_ports.clear();
        }
    }

    /// Writes the names' addresses to the hosts file, and closes the connections to the previous ones. `others` are the instances to
    /// which the proxy may have stray connections.
    fn point(&mut self, places: NameTargets, others: PoolInstances) {
        let now = self.clock.now();
        // Spare a returning primary before the names point to it.
        // Otherwise its new connections would count as reopened, which disables host names for all servers.
        let present = places.values().chain(&self.layout.unnamed).copied().collect();
        self.former.spare(&present, &self.process);
        if self.fault.is_none()
            && let Err(fault) = self.hosts.write(&meanings(places.iter().chain(&self.former_places)))
        {
            self.fall_back(fault);
        }
        if self.fault.is_some() {
            return;
        }
        let mut left = self.strays(others);
        for ((pool, _), name) in &self.servers {
            if let Some(before) = self.places.get(name).filter(|before| places.get(name) != Some(before)) {
                left.insert((pool.clone(), *before));
                self.unverified.insert(name.clone(), now);
            }
        }
        self.former.close(self.formers(left, &present), &self.layout.listen, now);
        self.places = places;
    }

    /// Returns the instances in `others` that the proxy is connected to, if stray connections are
    /// possible.
    fn strays(&mut self, mut others: PoolInstances) -> PoolInstances {
        self.may_have_strays |= std::mem::take(&mut self.hosts.was_edited);
        // `others` is empty until a node has listed the members, so keep `may_have_strays` set until then.
        if others.is_empty() || !std::mem::take(&mut self.may_have_strays) {
            return PoolInstances::new();
        }
        let addresses = others.iter().map(|(_, address)| *address).collect();
        let open = self.process.connections(&self.layout.listen, &addresses);
        others.retain(|(_, address)| open.contains_key(address));
        others
    }

    /// Builds the former primaries from the instances that names no longer point to. If another server
    /// still points to one, only the existing connections are closed: a read pool must not stay
    /// connected to a promoted replica.
    fn formers(&self, left: PoolInstances, present: &BTreeSet<Address>) -> Vec<FormerPrimary> {
        let former = |(pool, address): (String, Address)| {
            let (password, method) = self.layout.pools.get(&pool)?.clone();
            let connections = match present.contains(&address) {
                true => StaleConnections::Existing,
                false => StaleConnections::All,
            };
            Some(FormerPrimary { address, password, method, connections })
        };
        let closable = left.into_iter().filter(|(pool, _)| !self.may_eject.contains(pool));
        closable.filter_map(former).collect()
    }

    /// Returns the names that recently got a new address, which a lookup must now show.
    pub(super) fn names_to_verify(&mut self) -> BTreeMap<String, IpAddr> {
        if !self.hosts.is_system_hosts_file() || self.fault.is_some() {
            self.unverified.clear();
        }
        let now = self.clock.now();
        let due = self.unverified.iter().filter(|(_, at)| now.since(**at) >= CACHED_MS);
        meanings(due.filter_map(|(name, _)| self.places.get_key_value(name)))
    }

    /// Takes the result of looking up `names`. Returns why the proxy would not see their addresses.
    pub(super) fn verified(&mut self, names: &BTreeMap<String, IpAddr>, fault: Option<String>) -> Option<String> {
        // Do not blame a DNS cache if a name has moved meanwhile, or if the hosts file was edited and may itself be wrong.
        let has_moved = |(name, ip): (&String, &IpAddr)| self.places.get(name).is_none_or(|place| place.ip != *ip);
        if self.hosts.has_changed() || names.iter().any(has_moved) {
            return None;
        }
        self.unverified.retain(|name, _| !names.contains_key(name) && self.places.contains_key(name));
        fault
    }

    /// Records that the proxy now runs with the current config.
    pub(super) fn restarted(&mut self) {
        self.former.forget();
        self.may_eject.clear();
        // A name may have moved after the new process had connected.
        self.may_have_strays = true;
        if !std::mem::take(&mut self.former_places).is_empty() && self.fault.is_none() {
            // Ignore a failure: leftover names in the hosts file are harmless.
            _ = self.hosts.write(&meanings(self.places.iter()));
        }
    }
}

/// Returns a server's host name and address.
fn name_of(namer: &HostNamer<'_>, server: &ProxyServer) -> Option<(String, Address)> {
    let address = server.primary()?;
    Some((namer.name(&server.pool, &server.ring_name(), address.port), address))
}

fn meanings<'a>(places: impl Iterator<Item = (&'a String, &'a Address)>) -> BTreeMap<String, IpAddr> {
    places.map(|(name, address)| (name.clone(), address.ip)).collect()
}
