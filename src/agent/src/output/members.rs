//! Decides which servers follow a group when several pools have a server of its name.
//!
//! Two pools can each have a `server1` on different Redis servers, while the cluster has one group `server1`. If both
//! followed it, the data of one pool would go to the Redis of the other. So a server with a shared name follows the group
//! only if its address is, or was, the address of a member, or if `[groups]` names it and it has no other Redis.
//!
//! The members also show which pools may be for reads: all their servers are replicas. The agent gives every server the address
//! of its group's primary. Only the operator knows that a pool is for reads: a file that nobody has changed since a failover has
//! the addresses of replicas as well.
//! What does not live here: which names are shared (`plan`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cfgserver_model::Address;

use super::hosts::{ResolvedHosts, ServerEndpoint};
use super::plan::{PresentServers, ServerGroups, full_name};
use super::status::Unfollowed;
use crate::Table;
use crate::proxy_file::{Server, Template};
use crate::state::SavedFile;

/// Most addresses that are saved for a group. The oldest ones are dropped.
const ADDRESSES_MAX: usize = 256;

/// All known present and former addresses of members, saved on disk.
#[derive(Debug)]
pub(super) struct Members {
    file: SavedFile,
    /// Group -> addresses as `ip:port` or `host:port`, the newest last.
    known: BTreeMap<String, Vec<String>>,
    saved: BTreeMap<String, Vec<String>>,
    pub(super) hosts: ResolvedHosts,
}

impl Members {
    pub(super) fn open(state_dir: &Path) -> Self {
        let file = SavedFile::new(state_dir, "members.json");
        let known: BTreeMap<_, _> = file.load().unwrap_or_default();
        let saved = known.clone();
        let hosts = ResolvedHosts::default();
        Self {
            file,
            known,
            saved,
            hosts,
        }
    }

    /// Saves the addresses if there are new ones.
    pub(super) fn save(&mut self) {
        if self.known != self.saved {
            self.file.save(&self.known);
            self.saved.clone_from(&self.known);
        }
    }

    /// Resolves shared names: a server follows the group of its name if it is or was a member. It stays undecided until a
    /// node has listed the members.
    pub(super) fn resolve(
        &mut self,
        template: &Template,
        by_name: &ServerGroups,
        present: &PresentServers<'_>,
        table: &Table,
    ) -> ServerGroups {
        let mut resolved = by_name.clone();
        let before = self.known.clone();
        for index in &by_name.shared {
            self.add_listed(&by_name.groups[index], table);
        }
        for index in &by_name.shared {
            let (server, group) = (&template.servers()[*index], &by_name.groups[index]);
            // The template may have a placeholder, which an earlier agent has replaced by a member's address in the output.
            let was_moved = || {
                present
                    .get(server)
                    .is_some_and(|present| self.is_member(group, present, table))
            };
            if self.is_member(group, server, table) || (!before.contains_key(group) && was_moved()) {
                self.add(group, normalised_address(server));
            } else if by_name.is_said_to_follow(*index, template) {
                // The operator's mapping decides.
            } else if self.known.contains_key(group) {
                resolved.groups.remove(index);
                resolved.unfollowed.push(Unfollowed {
                    server: full_name(server),
                    reason: not_a_member(server, group),
                });
            } else {
                resolved.undecided.insert(*index);
            }
        }
        resolved
    }

    /// Adds the members that a node has listed, if one has.
    fn add_listed(&mut self, group: &str, table: &Table) {
        let Some(members) = table.members.get(group) else {
            return;
        };
        self.known.entry(group.to_owned()).or_default();
        let primary = table.routes.get(group).map(|route| route.primary);
        for address in members.iter().copied().chain(primary) {
            self.add(group, address.to_string());
        }
    }

    /// Adds an address to a group whose members were listed. Another group gets no entry, because an entry means that all
    /// members are known.
    fn add(&mut self, group: &str, address: String) {
        let Some(known) = self.known.get_mut(group) else { return };
        if !known.contains(&address) {
            known.push(address);
            let excess = known.len().saturating_sub(ADDRESSES_MAX);
            known.drain(..excess);
        }
    }

    fn is_member(&self, group: &str, server: &Server, table: &Table) -> bool {
        let known = self.known.get(group);
        let is_known = |address: String| known.is_some_and(|known| known.contains(&address));
        let places = match self.hosts.place(server) {
            ServerEndpoint::At(addresses) => addresses,
            ServerEndpoint::Unresolved(_) | ServerEndpoint::LookedUp | ServerEndpoint::Nowhere => Vec::new(),
        };
        let mut places = places.into_iter();
        places.any(|address| table.has_member(group, address) || is_known(address.to_string()))
            || is_known(normalised_address(server))
    }
}

/// The address in a form that is the same for all its spellings.
fn normalised_address(server: &Server) -> String {
    let address = server.primary().map(|address| address.to_string());
    address.unwrap_or_else(|| server.address.to_ascii_lowercase())
}

fn not_a_member(server: &Server, group: &str) -> String {
    format!(
        "{} was never a member of group {group}, and {}",
        server.address,
        hint(server)
    )
}

/// The condition under which an undecided server follows its group.
pub(super) fn condition(server: &Server) -> String {
    format!("{} is or was a member, because {}", server.address, hint(server))
}

fn hint(server: &Server) -> String {
    let name = server.name.as_deref().unwrap_or_default();
    let full_name = full_name(server);
    format!("other pools have a server {name} too (to set its group: \"{full_name}\" = \"GROUP\" in [groups])")
}

/// The pools whose servers are all replicas at present, as far as the table has the members of their groups. `true`: the file has
/// another instance of one of these groups too, so it was written like that.
pub(super) fn pools_of_replicas(
    template: &Template,
    groups: &ServerGroups,
    table: &Table,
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
    of_replicas
        .map(|(pool, groups)| (pool.to_owned(), is_beside_others(&groups)))
        .collect()
}

/// The member of a group that a server is, and whether that is a replica.
fn member(server: &Server, group: &str, table: &Table, hosts: &ResolvedHosts) -> Option<(Address, bool)> {
    let ServerEndpoint::At(addresses) = hosts.place(server) else {
        return None;
    };
    let primary = table.routes.get(group)?.primary;
    let mut addresses = addresses.into_iter();
    let found = addresses.find(|address| table.has_member(group, *address))?;
    Some((found, found != primary))
}

/// What to write if a pool of replicas is for reads.
pub(super) fn advice(pool: &str) -> String {
    format!(
        "all servers of pool {pool} are replicas at present, and get the addresses of their primaries. If the pool is for reads, \
         write for-reads = [\"{pool}\"] into [pools]"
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
        let mut table = Table::default();
        for (group, port) in [("x", 1), ("y", 2)] {
            let [primary, replica] = ["10.0.0.1", "10.0.0.2"].map(|ip| at(&format!("{ip}:{port}")));
            let route = Route {
                primary,
                version: 1,
                replicas: BTreeSet::new(),
            };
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
