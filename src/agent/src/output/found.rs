//! Discovers a server's group by its address when the server is not named after the group. `import`
//! names the group of a new server `POOL-SERVER`, and keeps the names of existing groups.
//!
//! A discovered mapping is sticky, because the instance at the configured address may later leave
//! the group and join another. It is rediscovered only when an operator changes the address.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cfgserver_model::Address;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::hosts::{ResolvedHosts, ServerEndpoint};
use super::plan::{ServerGroups, full_name};
use crate::RoutingTable;
use crate::proxy_file::{ProxyServer, Template};
use crate::state::SavedFile;

/// Server-to-group mappings discovered by address, persisted on disk.
#[derive(Debug)]
pub(super) struct DiscoveredGroups {
    file: SavedFile,
    /// The discovered group of each `pool/server`.
    known: BTreeMap<String, DiscoveredGroup>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DiscoveredGroup {
    /// Name of the server.
    server: String,
    group: String,
    /// The server's address in the proxy's config.
    address: String,
}

impl DiscoveredGroups {
    pub(super) fn open(state_dir: &Path) -> Self {
        let file = SavedFile::new(state_dir, "found.json");
        let known = file.load().unwrap_or_default();
        Self { file, known }
    }

    pub(super) fn save(&self) {
        self.file.save(&self.known);
    }

    /// Returns the `pool/server` to group mapping `names`, extended with the discovered groups. A
    /// mapping from the operator or from a cluster pool takes precedence.
    pub(super) fn merged_with(&self, names: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let is_free = |(full, found): &(&String, &DiscoveredGroup)| {
            !names.contains_key(*full) && !names.contains_key(&found.server)
        };
        let found = self.known.iter().filter(is_free);
        let found = found.map(|(full, found)| (full.clone(), found.group.clone()));
        names.clone().into_iter().chain(found).collect()
    }

    /// Discovers the groups of all servers that are matched to a group by name alone. `by_name` is
    /// the mapping without discovered groups. Returns whether anything changed.
    pub(super) fn update(
        &mut self,
        template: &Template,
        by_name: &ServerGroups,
        table: &RoutingTable,
        hosts: &ResolvedHosts,
    ) -> bool {
        let mut known = BTreeMap::new();
        let trackable = trackable_pools(template, by_name, table, hosts);
        for (index, named) in by_name.named() {
            let server = &template.servers()[index];
            let (full, addresses) = (full_name(server), addresses(server, hosts));
            let before = self.known.get(&full).filter(|found| {
                let primary = table.routes.get(&found.group).map(|route| route.primary);
                // Keep the mapping if the address is the group's primary: the agent writes that when it edits in place.
                found.address == server.address || primary.is_some_and(|primary| addresses.contains(&primary))
            });
            let group = match before {
                Some(found) => Some(found.group.clone()),
                None => {
                    let named = (named, by_name.shared.contains(&index));
                    find(server, named, &addresses, &trackable, table)
                }
            };
            let Some(group) = group else { continue };
            if before.is_none() {
                info!(target: "cfgserver::agent", server = full, address = server.address, group, "group found by address");
            }
            let found = DiscoveredGroup { server: server.ring_name(), group, address: server.address.clone() };
            known.insert(full, found);
        }
        let differs = known != self.known;
        self.known = known;
        differs
    }
}

/// Returns the group that owns one of these instances.
fn owner<'t>(addresses: &[Address], table: &'t RoutingTable) -> Option<&'t String> {
    let mut owners = addresses.iter().filter_map(|address| table.owners.get(address)?.as_ref());
    owners.next()
}

/// Returns the group that has an instance at the server's address.
pub(super) fn owner_of(server: &ProxyServer, table: &RoutingTable, hosts: &ResolvedHosts) -> Option<String> {
    owner(&addresses(server, hosts), table).cloned()
}

/// Returns the group that owns the server's address, unless the server is meant to track the group
/// `named`.
fn find(
    server: &ProxyServer,
    (named, is_shared): (&str, bool),
    addresses: &[Address],
    trackable: &BTreeSet<&str>,
    table: &RoutingTable,
) -> Option<String> {
    let owner = owner(addresses, table).filter(|owner| *owner != named)?;
    let made = format!("{}-{}", server.pool, server.ring_name());
    // Prefer the group that the server is named after:
    // in an outdated file, the address may belong to an instance that has since joined another group.
    let is_open = is_shared || !table.routes.contains_key(named);
    let is_meant = *owner == made || is_open && trackable.contains(server.pool.as_str());
    is_meant.then(|| owner.clone())
}

/// Returns the declared read pools, and the pools in which some server is currently a primary. Any other
/// pool has only replicas, which its operator may have chosen, so its addresses are left alone.
fn trackable_pools<'t>(
    template: &'t Template,
    by_name: &ServerGroups,
    table: &RoutingTable,
    hosts: &ResolvedHosts,
) -> BTreeSet<&'t str> {
    let is_primary = |server: &&ProxyServer| {
        let addresses = addresses(server, hosts);
        let route = owner(&addresses, table).and_then(|owner| table.routes.get(owner));
        route.is_some_and(|route| addresses.contains(&route.primary))
    };
    let servers = by_name.named().map(|(index, _)| (index, &template.servers()[index]));
    let trackable = servers.filter(|(index, server)| by_name.reads.contains_key(index) || is_primary(server));
    trackable.map(|(_, server)| server.pool.as_str()).collect()
}

pub(super) fn addresses(server: &ProxyServer, hosts: &ResolvedHosts) -> Vec<Address> {
    match hosts.endpoint(server) {
        ServerEndpoint::Resolved(addresses) => addresses,
        ServerEndpoint::Unresolved(_) | ServerEndpoint::Pending | ServerEndpoint::NoHost => Vec::new(),
    }
}

/// Returns the groups that servers are matched to by name alone, with those servers' addresses,
/// which may belong to other groups.
pub(super) fn discovery_candidates(
    template: &Template,
    by_name: &ServerGroups,
    hosts: &ResolvedHosts,
) -> BTreeMap<String, BTreeSet<Address>> {
    let mut servers: BTreeMap<String, BTreeSet<Address>> = BTreeMap::new();
    for (index, named) in by_name.named() {
        let addresses = addresses(&template.servers()[index], hosts);
        servers.entry(named.to_owned()).or_default().extend(addresses);
    }
    servers
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Route;
    use crate::proxy_file::ProxyKind;

    const TEXT: &str = "orders:\n  servers:\n   - 10.0.0.1:1:1 a\n";

    /// What is found for the server `orders/a`, with these groups and the groups of instances.
    fn update(
        found: &mut DiscoveredGroups,
        text: &str,
        groups: &[(&str, &str)],
        owners: &[(&str, &str)],
    ) -> Option<String> {
        let template = Template::parse(text, ProxyKind::Nutcracker).unwrap();
        let by_name = ServerGroups::by_name(&template, ProxyKind::Nutcracker, &BTreeMap::new());
        let mut table = RoutingTable::default();
        for (group, primary) in groups {
            let route = Route { primary: primary.parse().unwrap(), version: 1, replicas: BTreeSet::new() };
            table.routes.insert((*group).to_owned(), route);
        }
        for (address, group) in owners {
            let group = Some((*group).to_owned()).filter(|group| !group.is_empty());
            table.owners.insert(address.parse().unwrap(), group);
        }
        found.update(&template, &by_name, &table, &ResolvedHosts::default());
        found.merged_with(&BTreeMap::new()).remove("orders/a")
    }

    fn new() -> DiscoveredGroups {
        DiscoveredGroups::open(Path::new("/nonexistent"))
    }

    #[test]
    fn a_server_follows_the_group_that_has_its_address_if_none_has_its_name() {
        let group = |groups: &[_], owner| update(&mut new(), TEXT, groups, &[("10.0.0.1:1", owner)]);
        assert_eq!(group(&[], "orders-a").as_deref(), Some("orders-a"));
        assert_eq!(group(&[("kept", "10.0.0.1:1")], "kept").as_deref(), Some("kept"));
        let for_reads = group(&[("kept", "10.0.0.2:1")], "kept");
        assert_eq!(for_reads, None, "all servers of the pool are replicas");
        assert_eq!(group(&[], ""), None);
        assert_eq!(group(&[("a", "10.0.0.1:1")], "a"), None, "its name leads there");
        let older = group(&[("a", "10.0.0.9:1"), ("kept", "10.0.0.1:1")], "kept");
        assert_eq!(older, None, "the address may be older than a move");
        let made = group(&[("a", "10.0.0.9:1")], "orders-a");
        assert_eq!(made.as_deref(), Some("orders-a"), "group a belongs to another pool");
    }

    #[test]
    fn a_group_that_was_found_stays_until_an_operator_writes_another_address() {
        let mut found = new();
        let kept = Some("kept".to_owned());
        let first = update(&mut found, TEXT, &[("kept", "10.0.0.1:1")], &[("10.0.0.1:1", "kept")]);
        assert_eq!(first, kept);
        let moved = [("kept", "10.0.0.2:1"), ("other", "10.0.0.3:1")];
        let owners = [("10.0.0.1:1", "other"), ("10.0.0.3:1", "other")];
        assert_eq!(update(&mut found, TEXT, &moved, &owners), kept, "the instance has another group");
        let written = TEXT.replace("10.0.0.1", "10.0.0.2");
        assert_eq!(update(&mut found, &written, &moved, &owners), kept, "the agent has written it");
        let edited = TEXT.replace("10.0.0.1", "10.0.0.3");
        assert_eq!(update(&mut found, &edited, &moved, &owners).as_deref(), Some("other"));
    }
}
