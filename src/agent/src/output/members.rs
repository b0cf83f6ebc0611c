//! Decides which servers track a group when several pools have a server with that group's name.
//!
//! Two pools can each have a `server1` on different Redis instances, while the cluster has a single
//! group `server1`. If both tracked it, one pool's data would go to the other pool's Redis. So a
//! server with a shared name tracks the group only if its address is or was that of a member, or if
//! `[groups]` maps it and it points to no other Redis.
//!
//! Membership also reveals possible read pools, whose servers are all replicas. The agent still
//! points every server at its group's primary: only the operator knows that a pool is for reads,
//! because a config left unchanged since a failover also lists replicas.
//!
//! Shared names are detected in `plan`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cfgserver_model::Address;

use super::hosts::{ResolvedHosts, ServerEndpoint};
use super::plan::{CurrentServers, ServerGroups, full_name};
use super::status::UntrackedServer;
use crate::RoutingTable;
use crate::proxy_file::{ProxyServer, Template};
use crate::state::SavedFile;

/// Maximum number of addresses saved per group. The oldest are dropped.
const ADDRESSES_MAX: usize = 256;

/// All known current and former member addresses of each group, persisted on disk.
#[derive(Debug)]
pub(super) struct MemberHistory {
    file: SavedFile,
    /// Each group's addresses as `ip:port` or `host:port`, newest last.
    known: BTreeMap<String, Vec<String>>,
    saved: BTreeMap<String, Vec<String>>,
    pub(super) hosts: ResolvedHosts,
}

impl MemberHistory {
    pub(super) fn open(state_dir: &Path) -> Self {
        let file = SavedFile::new(state_dir, "members.json");
        let known: BTreeMap<_, _> = file.load().unwrap_or_default();
        let saved = known.clone();
        let hosts = ResolvedHosts::default();
        Self { file, known, saved, hosts }
    }

    /// Saves the addresses if there are new ones.
    pub(super) fn save(&mut self) {
        if self.known != self.saved {
            self.file.save(&self.known);
            self.saved.clone_from(&self.known);
        }
    }

    /// Resolves shared names: a server tracks the group of its name if it is or was a member. The
    /// server stays undecided until a node has listed the members.
    pub(super) fn resolve(
        &mut self,
        template: &Template,
        by_name: &ServerGroups,
        present: &CurrentServers<'_>,
        table: &RoutingTable,
    ) -> ServerGroups {
        let mut resolved = by_name.clone();
        let before = self.known.clone();
        for index in &by_name.shared {
            self.add_listed(&by_name.groups[index], table);
        }
        for index in &by_name.shared {
            let (server, group) = (&template.servers()[*index], &by_name.groups[index]);
            // The template may hold a placeholder,
            // which an earlier agent replaced with a member's address in the proxy's file.
            let was_moved = || present.get(server).is_some_and(|present| self.is_member(group, present, table));
            if self.is_member(group, server, table) || (!before.contains_key(group) && was_moved()) {
                self.add(group, normalised_address(server));
            } else if by_name.is_explicitly_mapped(*index, template) {
                // The operator's explicit mapping applies even if the server is not a member.
            } else if self.known.contains_key(group) {
                resolved.groups.remove(index);
                resolved
                    .untracked
                    .push(UntrackedServer { server: full_name(server), reason: not_a_member(server, group) });
            } else {
                resolved.undecided.insert(*index);
            }
        }
        resolved
    }

    /// Adds the group's members from `table`, if a node has listed them.
    fn add_listed(&mut self, group: &str, table: &RoutingTable) {
        let Some(members) = table.members.get(group) else {
            return;
        };
        self.known.entry(group.to_owned()).or_default();
        let primary = table.routes.get(group).map(|route| route.primary);
        for address in members.iter().copied().chain(primary) {
            self.add(group, address.to_string());
        }
    }

    /// Adds an address to a group whose members have been listed. Other groups get no entry,
    /// because an entry means that all members are known.
    fn add(&mut self, group: &str, address: String) {
        let Some(known) = self.known.get_mut(group) else { return };
        if !known.contains(&address) {
            known.push(address);
            let excess = known.len().saturating_sub(ADDRESSES_MAX);
            known.drain(..excess);
        }
    }

    fn is_member(&self, group: &str, server: &ProxyServer, table: &RoutingTable) -> bool {
        let known = self.known.get(group);
        let is_known = |address: String| known.is_some_and(|known| known.contains(&address));
        let places = match self.hosts.endpoint(server) {
            ServerEndpoint::Resolved(addresses) => addresses,
            ServerEndpoint::Unresolved(_) | ServerEndpoint::Pending | ServerEndpoint::NoHost => Vec::new(),
        };
        let mut places = places.into_iter();
        places.any(|address| table.has_member(group, address) || is_known(address.to_string()))
            || is_known(normalised_address(server))
    }
}

/// Returns the server's address in canonical form.
fn normalised_address(server: &ProxyServer) -> String {
    let address = server.primary().map(|address| address.to_string());
    address.unwrap_or_else(|| server.address.to_ascii_lowercase())
}

fn not_a_member(server: &ProxyServer, group: &str) -> String {
    format!("{} was never a member of group {group}, and {}", server.address, hint(server))
}

/// Describes the condition under which an undecided server tracks its group.
pub(super) fn condition(server: &ProxyServer) -> String {
    format!("{} is or was a member, because {}", server.address, hint(server))
}

fn hint(server: &ProxyServer) -> String {
    let name = server.ring_name();
    let full_name = full_name(server);
    format!("other pools also have a server {name} (to set its group: \"{full_name}\" = \"GROUP\" in [groups])")
}

/// Returns the pools whose servers are all currently replicas, as far as `table` lists the members.
/// The flag is `true` if the config also has another instance of one of these groups, which
/// suggests that the replicas were listed on purpose.
pub(super) fn pools_of_replicas(
    template: &Template,
    groups: &ServerGroups,
    table: &RoutingTable,
    hosts: &ResolvedHosts,
) -> BTreeMap<String, bool> {
    let mut in_file: BTreeMap<&str, BTreeSet<Address>> = BTreeMap::new();
    let mut pools: BTreeMap<&str, Option<Vec<&str>>> = BTreeMap::new();
    for (index, server) in template.servers().iter().enumerate() {
        let of_pool = pools.entry(&server.pool).or_insert_with(|| Some(Vec::new()));
        let group = groups.groups.get(&index);
        let group = group.filter(|_| !groups.undecided.contains(&index));
        let member = group.and_then(|group| member(server, group, table, hosts));
        let Some((group, (address, is_replica))) = group.zip(member) else {
            *of_pool = None;
            continue;
        };
        in_file.entry(group).or_default().insert(address);
        match of_pool {
            Some(groups) if is_replica => groups.push(group),
            _ => *of_pool = None,
        }
    }
    let of_replicas = pools.into_iter().filter_map(|(pool, groups)| Some((pool, groups?)));
    let is_beside_others = |groups: &[&str]| groups.iter().any(|group| in_file[group].len() > 1);
    of_replicas.map(|(pool, groups)| (pool.to_owned(), is_beside_others(&groups))).collect()
}

/// Returns the group member that the server points to, and whether it is a replica.
fn member(server: &ProxyServer, group: &str, table: &RoutingTable, hosts: &ResolvedHosts) -> Option<(Address, bool)> {
    let ServerEndpoint::Resolved(addresses) = hosts.endpoint(server) else {
        return None;
    };
    let primary = table.routes.get(group)?.primary;
    let mut addresses = addresses.into_iter();
    let found = addresses.find(|address| table.has_member(group, *address))?;
    Some((found, found != primary))
}

/// Returns advice on how to declare a replica-only pool as a read pool.
pub(super) fn advice(pool: &str) -> String {
    format!(
        "all servers of pool {pool} are currently replicas and will be pointed at their primaries. If this is a read pool, add \
         for-reads = [\"{pool}\"] to [pools]"
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Route;
    use crate::proxy_file::ProxyKind;

    fn found(text: &str) -> Vec<(String, bool)> {
        let template = Template::parse(text, ProxyKind::Nutcracker).unwrap();
        let groups = ServerGroups::by_name(&template, ProxyKind::Nutcracker, &BTreeMap::new());
        let at = |text: &str| text.parse::<Address>().unwrap();
        let mut table = RoutingTable::default();
        for (group, port) in [("x", 1), ("y", 2)] {
            let [primary, replica] = ["10.0.0.1", "10.0.0.2"].map(|ip| at(&format!("{ip}:{port}")));
            let route = Route { primary, version: 1, replicas: BTreeSet::new() };
            table.routes.insert(group.to_owned(), route);
            table.members.insert(group.to_owned(), [primary, replica].into());
        }
        let found = pools_of_replicas(&template, &groups, &table, &ResolvedHosts::default());
        found.into_iter().collect()
    }

    #[test]
    fn a_pool_for_reads_has_only_replicas() {
        let pool = |name: &str, x: &str, y: &str| {
            format!("{name}:\n  servers:\n   - 10.0.0.{x}:1:1 x\n   - 10.0.0.{y}:2:1 y\n")
        };
        let (writes, reads) = (pool("shop", "1", "1"), pool("shop-read", "2", "2"));
        let expected = |is_beside_others| [("shop-read".to_owned(), is_beside_others)];
        assert_eq!(found(&reads), expected(false), "or an old file");
        assert_eq!(found(&(writes + &reads)), expected(true));
        let half_moved = pool("shop", "1", "2");
        assert_eq!(found(&half_moved), []);
        assert_eq!(found(&pool("other", "7", "7")), [], "no members");
    }
}
