//! Host-name mode: a new primary only changes the hosts file, so the proxy needs no restart.
//!
//! ```text
//! plan --> host entries --> hosts file --> close connections to former primaries --> update comments in the proxy's config
//! ```
//!
//! If host names cannot be used, the config falls back to IP addresses and every switch restarts
//! the proxy. The fallback lasts until the agent is restarted, because each change of mode costs a
//! proxy restart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_model::{Address, CollectMap, DurationMs, Instant};
use tokio::sync::Notify;
use tracing::warn;

use super::ManagedProxy;
use crate::config::{HOSTS_FILE, HostNamesConfig, ProxyConfig, RestartMethod, digest};
use crate::output::command::{CommandInvocation, CommandRunner};
use crate::output::follow_method::FollowMethod;
use crate::output::former::{FormerConnections, FormerPrimary, RestartReason, connections};
use crate::output::names::{HostNamer, HostsBlock, cache_fault, lookup_fault};
use crate::output::plan::{OutputPlan, ServerGroups, full_name};
use crate::output::status::OutputStatus;
use crate::proxy_file::{ProxyServer, ServerNames, Template, strip_address_comments};
use crate::{ProxyKind, RoutingTable};

const LOOKUP_ORDER: &str = "/etc/nsswitch.conf";
const VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// The first twemproxy release that resolves a server's name for every connection.
const MIN_PROXY_VERSION: [u64; 3] = [0, 4, 1];
/// How long a name service cache may take to notice a change of the hosts file.
const CACHED_MS: DurationMs = 300;

/// The instance address that each host name stands for.
type NameTargets = BTreeMap<String, Address>;
/// Instances that a server no longer or never pointed to, each with the server's pool.
type PoolInstances = BTreeSet<(String, Address)>;

const UNSEEN: &str =
    "cannot inspect the proxy's connections: the agent must run on the same host, as the proxy's user or as root";

const REOPENED: &str =
    "the proxy keeps connecting to an old primary: it uses a different hosts file, or the address is cached";

/// The state of host-name mode: the servers' names and the addresses that they resolve to.
pub(super) struct NamedServers {
    hosts: HostsBlock,
    former: FormerConnections,
    clock: Clock,
    /// The address that each name stands for.
    places: NameTargets,
    /// Names that were removed from the config. The proxy keeps using them until it is restarted.
    former_places: NameTargets,
    /// The names written in the proxy's config.
    servers: ServerNames,
    /// Names whose new address has not been verified by a lookup yet, with the time of the change.
    unverified: BTreeMap<String, Instant>,
    /// Whether the proxy may be connected to any instance of its groups: a previous agent was
    /// killed before it closed the connections, or another program put old addresses into the hosts
    /// file.
    may_have_strays: bool,
    /// Named servers whose group has members on different ports.
    other_ports: Vec<String>,
    /// Why the agent fell back to IP addresses.
    fault: Option<String>,
}

impl NamedServers {
    pub(super) fn new(
        proxy: &ProxyConfig,
        names: &HostNamesConfig,
        commands: &CommandRunner,
        clock: Clock,
        changed: Arc<Notify>,
    ) -> Self {
        Self {
            hosts: HostsBlock::new(&names.hosts, &proxy.output),
            former: FormerConnections::new(&commands.tasks, clock, changed),
            clock,
            places: NameTargets::new(),
            former_places: NameTargets::new(),
            servers: ServerNames::new(),
            unverified: BTreeMap::new(),
            may_have_strays: true,
            other_ports: Vec::new(),
            fault: None,
        }
    }

    /// Assigns a host name to each tracked server, points it at the planned address, and closes
    /// connections to the previous one.
    fn give(&mut self, groups: &ServerGroups, planned: &Template, table: &RoutingTable) {
        let (mut places, mut servers, mut others) = (NameTargets::new(), ServerNames::new(), PoolInstances::new());
        self.other_ports.clear();
        let namer = HostNamer::new(planned, &self.hosts.id);
        let decided = groups
            .groups
            .iter()
            .filter(|(index, _)| !groups.undecided.contains(index));
        for (index, group) in decided {
            let server = planned.servers().get(*index);
            let Some(server) = server.filter(|server| FollowMethod::of(planned, &server.pool) != FollowMethod::Restart)
            else {
                continue;
            };
            let Some((name, address)) = name_of(&namer, server) else {
                continue;
            };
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
        self.former_places
            .extend(gone.map(|(name, address)| (name.clone(), *address)));
        self.former_places.retain(|name, _| !places.contains_key(name));
        // Stop closing connections to a returning primary before the names point to it.
        // Otherwise its new connections would count as reopened, which disables host names for all servers.
        let present = planned.servers().iter().filter_map(ProxyServer::primary).collect();
        self.former
            .close(Vec::new(), &present, planned.listen(), self.clock.now());
        if self.fault.is_none()
            && let Err(fault) = self.hosts.write(&meanings(places.iter().chain(&self.former_places)))
        {
            warn!(target: "cfgserver::agent", fault, "using addresses instead of host names for servers");
            self.fault = Some(fault);
        }
        if self.fault.is_some() {
            self.servers.clear();
            self.other_ports.clear();
            return;
        }
        let mut left = self.strays(others, planned);
        for ((pool, _), name) in &servers {
            if let Some(before) = self.places.get(name).filter(|before| places.get(name) != Some(before)) {
                left.insert((pool.clone(), *before));
                self.unverified.insert(name.clone(), self.clock.now());
            }
        }
        let formers = formers(left, &present, planned);
        self.former.close(formers, &present, planned.listen(), self.clock.now());
        (self.places, self.servers) = (places, servers);
    }

    /// Returns the instances in `others` that the proxy is connected to, if stray connections are
    /// possible.
    fn strays(&mut self, mut others: PoolInstances, planned: &Template) -> PoolInstances {
        self.may_have_strays |= std::mem::take(&mut self.hosts.was_edited);
        // `others` is empty until a node has listed the members, so keep `may_have_strays` set until then.
        if others.is_empty() || !std::mem::take(&mut self.may_have_strays) {
            return PoolInstances::new();
        }
        let open = connections(planned.listen(), &others.iter().map(|(_, address)| *address).collect());
        others.retain(|(_, address)| open.contains_key(address));
        others
    }

    /// Resolves the names that recently got a new address. Returns why the proxy would not see that
    /// address.
    async fn verify(&mut self) -> Option<String> {
        if !self.hosts.is_system_hosts_file() || self.fault.is_some() {
            self.unverified.clear();
        }
        let now = self.clock.now();
        let is_due = |at: &Instant| now.since(*at) >= CACHED_MS;
        let due = self.unverified.iter().filter(|(_, at)| is_due(at));
        let due = meanings(due.filter_map(|(name, _)| self.places.get_key_value(name)));
        let fault = cache_fault(due).await;
        if self.hosts.has_changed() {
            // Do not blame a DNS cache: the hosts file was edited, and may itself have the wrong address.
            return None;
        }
        self.unverified.retain(|_, at| !is_due(at));
        fault
    }

    /// Records that the proxy now runs with the current config.
    fn restarted(&mut self) {
        self.former.forget();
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

/// Builds the former primaries from the instances that names no longer point to. If another server
/// still points to one, only the connections open now are closed: a read pool must not stay
/// connected to a promoted replica.
fn formers(left: PoolInstances, present: &BTreeSet<Address>, planned: &Template) -> Vec<FormerPrimary> {
    let shared = left.iter().map(|(_, address)| *address);
    let shared: BTreeSet<Address> = shared.filter(|address| present.contains(address)).collect();
    let open = match shared.is_empty() {
        true => BTreeMap::new(),
        false => connections(planned.listen(), &shared),
    };
    let former = |(pool, address): (String, Address)| {
        let setting = |name| planned.setting(&pool, name).unwrap_or_default();
        FormerPrimary {
            address,
            password: setting("redis_auth").to_owned(),
            method: FollowMethod::of(planned, &pool),
            connections: shared
                .contains(&address)
                .then(|| open.get(&address).cloned().unwrap_or_default()),
        }
    };
    left.into_iter().map(former).collect()
}

fn meanings<'a>(places: impl Iterator<Item = (&'a String, &'a Address)>) -> BTreeMap<String, IpAddr> {
    places.map(|(name, address)| (name.clone(), address.ip)).collect_map()
}

/// Returns an error message if the proxy's `--version` output shows a release too old for host
/// names. An unknown release is accepted; its open connections will show whether it switches.
fn release_fault(shown: &str) -> Option<String> {
    let release = shown.split("nutcracker-").nth(1)?.split_whitespace().next()?;
    let mut numbers = release.split(['.', '-']).map(|number| number.parse().unwrap_or(0));
    let numbers: [u64; 3] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
    (numbers < MIN_PROXY_VERSION)
        .then(|| format!("the proxy is version {release}, but host names require 0.4.1 or later"))
}

/// Returns the proxy's `--version` output.
async fn shown_release(proxy: &ProxyConfig, commands: &CommandRunner) -> Option<String> {
    let (RestartMethod::Restart(words) | RestartMethod::Run(words)) = &proxy.process;
    let programs = [proxy.check.first(), words.first()];
    let program = programs
        .into_iter()
        .flatten()
        .find(|program| program.ends_with("nutcracker"))?;
    let job = CommandInvocation {
        args: &[program.clone(), "--version".to_owned()],
        timeout: VERSION_TIMEOUT,
        ..CommandInvocation::default()
    };
    commands.run(job).await.ok()
}

/// Returns why host-name mode cannot work on this host, if it cannot.
pub(crate) async fn names_fault(proxy: &ProxyConfig, commands: &CommandRunner) -> Option<String> {
    let shown = shown_release(proxy, commands).await.unwrap_or_default();
    lookup_fault(Path::new(LOOKUP_ORDER)).or_else(|| release_fault(&shown))
}

impl ManagedProxy {
    /// Checks that the proxy supports host names, before the first config is written. Also recovers
    /// the names' previous addresses from the current config, since an earlier agent may have
    /// exited before closing connections to former primaries.
    pub(super) async fn check_names(&mut self) {
        let present = self.present().ok().flatten();
        let Some(named) = &mut self.named else { return };
        if let Some(present) = &present {
            let namer = HostNamer::new(present, &named.hosts.id);
            let known = present.servers().iter().filter_map(|server| name_of(&namer, server));
            named.places = known.filter(|(name, _)| present.names().contains(name)).collect_map();
        }
        if let Some(fault) = names_fault(&self.proxy, &self.commands).await {
            warn!(target: "cfgserver::agent", fault, "using addresses instead of host names for servers");
            named.fault = Some(fault);
        }
    }

    /// Removes the agent's block from the hosts file once the proxy no longer uses host names.
    pub(super) fn remove_unused_names(&self) {
        let may_have_names = self.running.as_ref().is_none_or(|running| running.restart_pending);
        if self.named.is_some() || may_have_names {
            return;
        }
        if let Err(error) = HostsBlock::new(Path::new(HOSTS_FILE), &self.proxy.output).remove() {
            warn!(target: "cfgserver::agent", file = HOSTS_FILE, %error, "cannot remove the server host names");
        }
    }

    /// Records that the proxy was restarted with its current config.
    pub(super) fn note_restart(&mut self) {
        if let Some(named) = &mut self.named {
            named.restarted();
        }
    }

    /// Updates the host names from the last valid template, so that the proxy keeps switching while
    /// an edit is unusable.
    pub(super) fn assign_last_names(&mut self, table: &RoutingTable) {
        if let Ok(plan) = self.plan(None, table) {
            self.assign_names(&plan, table);
        }
    }

    pub(super) fn assign_names(&mut self, plan: &OutputPlan, table: &RoutingTable) {
        let Some(named) = &mut self.named else { return };
        if let Ok(planned) = Template::parse(&plan.text, ProxyKind::Nutcracker) {
            named.give(&self.groups, &planned, table);
        }
    }

    /// Immediately points the servers' host names at their new primaries. Returns whether nothing
    /// else requires a proxy restart.
    pub(crate) fn update_host_names(&mut self, table: &RoutingTable) -> bool {
        if !self.uses_names() || self.pools.has_outdated_ring(table) {
            return false;
        }
        let planned = self.present().and_then(|present| self.plan(present.as_ref(), table));
        let Ok(plan) = planned else { return false };
        self.assign_names(&plan, table);
        self.changes_no_more_than_comments(&self.digest(&plan.text))
    }

    /// Whether a new config with this digest differs from the running one only in the address
    /// comments of host-name mode.
    pub(super) fn changes_no_more_than_comments(&self, digest: &str) -> bool {
        let running = self.running.as_ref().filter(|running| !running.restart_pending);
        self.named.is_some() && running.is_some_and(|running| running.digest.as_deref() == Some(digest))
    }

    /// Returns the address that a server's host name stands for, if the running proxy uses that name.
    pub(super) fn named_address(&self, server: &ProxyServer) -> Option<Address> {
        let named = self.named.as_ref()?;
        let address = *named
            .places
            .get(named.servers.get(&(server.pool.clone(), server.ring_name()))?)?;
        let running = self.running_addresses.get(&full_name(server));
        running
            .is_some_and(|running| running.port == address.port)
            .then_some(address)
    }

    pub(super) fn uses_names(&self) -> bool {
        self.named.as_ref().is_some_and(|named| named.fault.is_none())
    }

    /// Whether connections to a former primary need a restart, which [`Self::poll_names`] then schedules.
    pub(crate) fn must_leave_former_primary(&self) -> bool {
        self.named.as_ref().is_some_and(|named| named.former.must_restart())
    }

    pub(super) fn server_names(&self) -> ServerNames {
        self.named
            .as_ref()
            .map(|named| named.servers.clone())
            .unwrap_or_default()
    }

    /// Returns the digest of `text` as the proxy would read it: with host names and without address
    /// comments.
    pub(super) fn digest_of_names(&self, text: &str) -> String {
        match self.template.with_names(text, &self.server_names()) {
            Ok(named) if *named != *text => digest(&strip_address_comments(&named)),
            _ => digest(text),
        }
    }

    /// Whether the host names in the current config differ from the desired ones.
    pub(super) fn has_other_names(&self, present: &Template, text: &str) -> bool {
        let names = self.server_names();
        if names.is_empty() {
            return !present.names().is_empty();
        }
        let wanted = self.template.to_bytes(text, &names);
        let wanted = wanted.and_then(|bytes| Template::read(&bytes, self.proxy.kind));
        wanted.is_ok_and(|wanted| wanted.names() != present.names())
    }

    /// Returns whether the table must be applied again: another program changed the hosts file, or
    /// names or connections are stuck on a former primary so that only a restart helps.
    pub(super) async fn poll_names(&mut self) -> bool {
        let Some(named) = &mut self.named else { return false };
        if let Some(fault) = named.verify().await {
            warn!(target: "cfgserver::agent", fault, "using addresses instead of host names for servers");
            named.fault = Some(fault);
            return true;
        }
        let mut why = named.former.take_must_restart();
        if why == Some(RestartReason::Reopened) && named.hosts.has_changed() {
            // The edited hosts file may be what points to the former primary: repair it before restarting the proxy.
            (why, named.may_have_strays) = (None, true);
        }
        match why {
            Some(RestartReason::Unseen) => named.fault = Some(UNSEEN.to_owned()),
            Some(RestartReason::Reopened) => named.fault = Some(REOPENED.to_owned()),
            Some(RestartReason::Open) | None => {}
        }
        let has_changed = named.fault.is_none() && named.hosts.has_changed();
        if why.is_some() {
            self.set_running(None, true);
        }
        why.is_some() || has_changed
    }

    /// Whether every tracked server has a host name, so that the proxy can switch without a
    /// restart.
    pub(super) fn are_all_named(&self) -> bool {
        let named = self.named.as_ref().map_or(0, |named| named.servers.len());
        named > 0 && named == self.groups.groups.len()
    }

    /// Adds to `status` how many servers switch by host name, and why the others do not.
    pub(super) fn add_names_status(&self, status: &mut OutputStatus) {
        let Some(named) = &self.named else { return };
        status.named = named.servers.len();
        status.other_ports.clone_from(&named.other_ports);
        status.names_fault.clone_from(&named.fault);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_need_twemproxy_0_4_1() {
        assert_eq!(
            release_fault("This is nutcracker-0.5.0 | async event backend: epoll"),
            None
        );
        assert_eq!(release_fault("This is nutcracker-0.4.1"), None);
        assert!(release_fault("This is nutcracker-0.4.0").is_some_and(|fault| fault.contains("version 0.4.0")));
        assert!(release_fault("This is nutcracker-0.3.0-rc1").is_some());
        assert_eq!(release_fault(""), None, "it does not say");
    }
}
