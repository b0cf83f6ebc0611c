//! Servers that follow by their names: a new primary changes the hosts file, and the proxy needs no restart.
//!
//! ```text
//! plan --> what the names mean --> hosts file --> connections to former primaries are closed --> the comments in the proxy's file
//! ```
//!
//! If the names cannot be given, the file has addresses, and the proxy follows by restarts. It does so until the agent is restarted: each
//! change between the two ways costs a restart of the proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_model::{Address, Age, Instant};
use tokio::sync::Notify;
use tracing::warn;

use super::ProxyFile;
use crate::config::{HOSTS_FILE, Names, Process, Proxy, digest};
use crate::output::command::{Commands, Job};
use crate::output::former::{Former, FormerConnections, Stay, connections};
use crate::output::names::{HostsBlock, cache_fault, host_name, lookup_fault};
use crate::output::plan::{OutputPlan, ServerGroups, full_name};
use crate::output::status::OutputStatus;
use crate::proxy_file::{Server, ServerNames, Template, seen_by_proxy};
use crate::{ProxyKind, Table};

const LOOKUP_ORDER: &str = "/etc/nsswitch.conf";
const VERSION_LIMIT: Duration = Duration::from_secs(2);
/// The first release of twemproxy that looks a name up for each connection.
const SINCE: [u64; 3] = [0, 4, 1];
/// How long a cache of host names may need to notice a change of the hosts file.
const CACHED_MS: Age = 300;

type Places = BTreeMap<String, Address>;
/// Instances that servers do not lead to, each with the pool of its server.
type Others = BTreeSet<(String, Address)>;

const UNSEEN: &str =
    "the connections of the proxy cannot be seen: the agent must run as its user or as root, on its host";

const REOPENED: &str =
    "the proxy goes on connecting to a former primary: it has another hosts file, or a cache keeps the address";

/// The names of the proxy's servers.
pub(super) struct NamedServers {
    hosts: HostsBlock,
    former: FormerConnections,
    clock: Clock,
    /// Name -> where it leads.
    places: Places,
    /// Names that the file has no longer. The proxy has them until it is restarted.
    former_places: Places,
    /// The names that stand in the proxy's file.
    servers: ServerNames,
    /// Names with a new address that were not looked up yet, and when they got it.
    unverified: BTreeMap<String, Instant>,
    /// The proxy may be connected to any instance of its groups: an earlier agent was killed before it had closed the connections, or
    /// another program has put former addresses into the hosts file.
    may_have_strays: bool,
    /// Servers with a name whose groups have several ports.
    other_ports: Vec<String>,
    /// Why servers have addresses.
    fault: Option<String>,
}

impl NamedServers {
    pub(super) fn new(proxy: &Proxy, names: &Names, commands: &Commands, clock: Clock, changed: Arc<Notify>) -> Self {
        Self {
            hosts: HostsBlock::new(&names.hosts, &proxy.output),
            former: FormerConnections::new(&commands.tasks, clock, changed),
            clock,
            places: Places::new(),
            former_places: Places::new(),
            servers: ServerNames::new(),
            unverified: BTreeMap::new(),
            may_have_strays: true,
            other_ports: Vec::new(),
            fault: None,
        }
    }

    /// Gives each server that follows a group a name with its address.
    fn give(&mut self, groups: &ServerGroups, planned: &Template, table: &Table) {
        let (mut places, mut servers, mut others) = (Places::new(), ServerNames::new(), Others::new());
        self.other_ports.clear();
        let decided = groups
            .groups
            .iter()
            .filter(|(index, _)| !groups.undecided.contains(index));
        for (index, group) in decided {
            let server = planned.servers().get(*index);
            let Some(server) = server.filter(|server| planned.takes_names(&server.pool)) else {
                continue;
            };
            let Some((name, address)) = self.name_of(server) else {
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
        // Before the names lead there: connections to a primary that is back would count as opened again, and end all names.
        let present = planned.servers().iter().filter_map(Server::primary).collect();
        self.former
            .close(Vec::new(), &present, planned.listen(), self.clock.now());
        if self.fault.is_none()
            && let Err(fault) = self.hosts.write(&meanings(places.iter().chain(&self.former_places)))
        {
            warn!(target: "cfgserver::agent", fault, "servers have addresses instead of names");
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

    /// The other instances that the proxy is connected to, if that is in doubt.
    fn strays(&mut self, mut others: Others, planned: &Template) -> Others {
        self.may_have_strays |= std::mem::take(&mut self.hosts.was_edited);
        // Without a node, no instances are known yet.
        if others.is_empty() || !std::mem::take(&mut self.may_have_strays) {
            return Others::new();
        }
        let open = connections(planned.listen(), &others.iter().map(|(_, address)| *address).collect());
        others.retain(|(_, address)| open.contains_key(address));
        others
    }

    /// Looks up the names that got a new address a moment ago. Returns why the proxy does not find that address.
    async fn verify(&mut self) -> Option<String> {
        if !self.hosts.is_of_this_host() || self.fault.is_some() {
            self.unverified.clear();
        }
        let now = self.clock.now();
        let is_due = |at: &Instant| now.since(*at) >= CACHED_MS;
        let due = self.unverified.iter().filter(|(_, at)| is_due(at));
        let due = meanings(due.filter_map(|(name, _)| self.places.get_key_value(name)));
        let fault = cache_fault(due).await;
        if self.hosts.has_changed() {
            // The file itself may have another address.
            return None;
        }
        self.unverified.retain(|_, at| !is_due(at));
        fault
    }

    /// The name of a server, and where it is.
    fn name_of(&self, server: &Server) -> Option<(String, Address)> {
        let address = server.primary()?;
        let name = host_name(&server.pool, &server.ring_name(), address.port, &self.hosts.id)?;
        Some((name, address))
    }

    /// The proxy runs with the present file.
    fn restarted(&mut self) {
        self.former.forget();
        if !std::mem::take(&mut self.former_places).is_empty() && self.fault.is_none() {
            // What cannot be removed harms nobody.
            _ = self.hosts.write(&meanings(self.places.iter()));
        }
    }
}

/// The instances that names have left. Where another server is at one of them, only the connections that there are by now are closed: a pool
/// for reads must not stay connected to a replica that was promoted.
fn formers(left: Others, present: &BTreeSet<Address>, planned: &Template) -> Vec<Former> {
    let shared = left.iter().map(|(_, address)| *address);
    let shared: BTreeSet<Address> = shared.filter(|address| present.contains(address)).collect();
    let open = match shared.is_empty() {
        true => BTreeMap::new(),
        false => connections(planned.listen(), &shared),
    };
    let former = |(pool, address): (String, Address)| {
        let setting = |name| planned.setting(&pool, name).unwrap_or_default();
        Former {
            address,
            password: setting("redis_auth").to_owned(),
            timeout_ms: setting("timeout").parse().unwrap_or(0),
            connections: shared
                .contains(&address)
                .then(|| open.get(&address).cloned().unwrap_or_default()),
        }
    };
    left.into_iter().map(former).collect()
}

fn meanings<'a>(places: impl Iterator<Item = (&'a String, &'a Address)>) -> BTreeMap<String, IpAddr> {
    places.map(|(name, address)| (name.clone(), address.ip)).collect()
}

/// Why the proxy's file cannot have names, by what the proxy says of its release. Nothing is known of one that does not say it: its open
/// connections show whether it follows.
fn release_fault(shown: &str) -> Option<String> {
    let release = shown.split("nutcracker-").nth(1)?.split_whitespace().next()?;
    let mut numbers = release.split(['.', '-']).map(|number| number.parse().unwrap_or(0));
    let numbers: [u64; 3] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
    (numbers < SINCE).then(|| format!("the proxy has release {release}, and follows names from 0.4.1 on"))
}

/// What the proxy says of its release.
async fn shown_release(proxy: &Proxy, commands: &Commands) -> Option<String> {
    let (Process::Restart(words) | Process::Run(words)) = &proxy.process;
    let programs = [proxy.check.first(), words.first()];
    let program = programs
        .into_iter()
        .flatten()
        .find(|program| program.ends_with("nutcracker"))?;
    let job = Job {
        words: &[program.clone(), "--version".to_owned()],
        limit: VERSION_LIMIT,
        ..Job::default()
    };
    commands.run(job).await.ok()
}

/// Why no server of this host can follow by its name.
pub(crate) async fn names_fault(proxy: &Proxy, commands: &Commands) -> Option<String> {
    let shown = shown_release(proxy, commands).await.unwrap_or_default();
    lookup_fault(Path::new(LOOKUP_ORDER)).or_else(|| release_fault(&shown))
}

impl ProxyFile {
    /// Asks the proxy for its release, before the first file. The present one says where the names led until now: a former agent may have
    /// ended before the connections to former primaries were closed.
    pub(super) async fn check_names(&mut self) {
        let present = self.present().ok().flatten();
        let Some(named) = &mut self.named else { return };
        let servers = present.iter().flat_map(Template::servers);
        let known = servers.filter_map(|server| named.name_of(server));
        let names = present.as_ref().map(Template::names).unwrap_or_default();
        named.places = known.filter(|(name, _)| names.contains(name)).collect();
        if let Some(fault) = names_fault(&self.proxy, &self.commands).await {
            warn!(target: "cfgserver::agent", fault, "servers have addresses instead of names");
            named.fault = Some(fault);
        }
    }

    /// Takes the names out of the hosts file if the proxy has none any more.
    pub(super) fn forget_names(&self) {
        let may_have_names = self.running.as_ref().is_none_or(|running| running.restart_pending);
        if self.named.is_some() || may_have_names {
            return;
        }
        if let Err(error) = HostsBlock::new(Path::new(HOSTS_FILE), &self.proxy.output).remove() {
            warn!(target: "cfgserver::agent", file = HOSTS_FILE, %error, "cannot remove the names of servers");
        }
    }

    /// The proxy was restarted with its present file.
    pub(super) fn names_are_read(&mut self) {
        if let Some(named) = &mut self.named {
            named.restarted();
        }
    }

    /// An edit of the file cannot be used. The proxy follows by the names of the last one all the same.
    pub(super) fn give_last_names(&mut self, table: &Table) {
        if let Ok(plan) = self.plan(None, table) {
            self.give_names(&plan, table);
        }
    }

    pub(super) fn give_names(&mut self, plan: &OutputPlan, table: &Table) {
        let Some(named) = &mut self.named else { return };
        if let Ok(planned) = Template::parse(&plan.text, ProxyKind::Nutcracker) {
            named.give(&self.groups, &planned, table);
        }
    }

    /// Leads the names of servers to new primaries, at once. Returns whether the proxy needs no restart for anything else.
    pub(crate) fn follow_names(&mut self, table: &Table) -> bool {
        if self.named.as_ref().is_none_or(|named| named.fault.is_some()) {
            return false;
        }
        let planned = self.present().and_then(|present| self.plan(present.as_ref(), table));
        let Ok(plan) = planned else { return false };
        self.give_names(&plan, table);
        self.changes_no_more_than_comments(&self.digest(&plan.text))
    }

    /// Whether the proxy reads the same in a new file as in the one that it was started with, because its servers have names.
    pub(super) fn changes_no_more_than_comments(&self, digest: &str) -> bool {
        let running = self.running.as_ref().filter(|running| !running.restart_pending);
        self.named.is_some() && running.is_some_and(|running| running.digest.as_deref() == Some(digest))
    }

    pub(super) fn server_names(&self) -> ServerNames {
        self.named
            .as_ref()
            .map(|named| named.servers.clone())
            .unwrap_or_default()
    }

    /// Digest of what the proxy reads of a text.
    pub(super) fn digest_of_names(&self, text: &str) -> String {
        match self.template.with_names(text, &self.server_names()) {
            Ok(named) if *named != *text => digest(&seen_by_proxy(&named)),
            _ => digest(text),
        }
    }

    /// Whether the present file has other names than it should.
    pub(super) fn has_other_names(&self, present: &Template, text: &str) -> bool {
        let names = self.server_names();
        if names.is_empty() {
            return !present.names().is_empty();
        }
        let wanted = self.template.to_bytes(text, &names);
        let wanted = wanted.and_then(|bytes| Template::read(&bytes, self.proxy.kind));
        wanted.is_ok_and(|wanted| wanted.names() != present.names())
    }

    /// Whether others have changed the hosts file, or only a restart helps: names or connections stay at a former primary.
    pub(super) async fn look_at_names(&mut self) -> bool {
        let Some(named) = &mut self.named else { return false };
        if let Some(fault) = named.verify().await {
            warn!(target: "cfgserver::agent", fault, "servers have addresses instead of names");
            named.fault = Some(fault);
            return true;
        }
        let mut why = named.former.take_must_restart();
        if why == Some(Stay::Reopened) && named.hosts.has_changed() {
            // The hosts file itself may have the former address: it is put right first.
            (why, named.may_have_strays) = (None, true);
        }
        match why {
            Some(Stay::Unseen) => named.fault = Some(UNSEEN.to_owned()),
            Some(Stay::Reopened) => named.fault = Some(REOPENED.to_owned()),
            Some(Stay::Open) | None => {}
        }
        let has_changed = named.fault.is_none() && named.hosts.has_changed();
        if why.is_some() {
            self.set_running(None, true);
        }
        why.is_some() || has_changed
    }

    /// Whether the proxy needs no restart for any new primary.
    pub(super) fn are_all_named(&self) -> bool {
        let named = self.named.as_ref().map_or(0, |named| named.servers.len());
        named > 0 && named == self.groups.groups.len()
    }

    /// Adds how many servers follow by their names, and why the others do not.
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
        assert!(release_fault("This is nutcracker-0.4.0").is_some_and(|fault| fault.contains("release 0.4.0")));
        assert!(release_fault("This is nutcracker-0.3.0-rc1").is_some());
        assert_eq!(release_fault(""), None, "it does not say");
    }
}
