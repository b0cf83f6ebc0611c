//! Computes the server entries that split a pool into more groups, so that each key either stays or
//! moves to a group split off from its current one.

use std::collections::BTreeMap;

use cfgserver_model::pools::{Topology, TopologyServer};
use cfgserver_model::ring::Distribution;

/// Maximum length of a server name.
const NAME_BYTES_MAX: usize = 200;

/// A server entry to add to, or change in, the fleet file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SplitServerEntry {
    pub(super) name: String,
    pub(super) weight: u32,
    /// The server whose keys this one shares.
    pub(super) part_of: Option<String>,
    /// An existing group, or one that another entry creates; `None` for a new group with new
    /// instances.
    pub(super) group: Option<String>,
    /// Whether the server is already in the pool.
    pub(super) is_existing: bool,
}

impl SplitServerEntry {
    /// Returns the entry of an existing server that gets another group.
    pub(crate) fn moved(server: &TopologyServer, group: Option<String>) -> Self {
        Self {
            name: server.name.to_string(),
            weight: server.weight.max(1),
            part_of: server.part_of.as_ref().map(ToString::to_string),
            group,
            is_existing: true,
        }
    }

    /// Formats the entry as a line of the fleet file. `instances` are those of a new group, in quotes.
    pub(crate) fn line(&self, instances: &[String]) -> String {
        let part_of = self.part_of.as_ref().map(|whole| format!(", part-of = \"{whole}\"")).unwrap_or_default();
        let weight = if self.weight == 1 { String::new() } else { format!(", weight = {}", self.weight) };
        let group = match &self.group {
            Some(group) => format!("group = \"{group}\""),
            None => format!("instances = [{}]", instances.join(", ")),
        };
        format!("  {{ name = \"{}\"{part_of}{weight}, {group} }},", self.name)
    }
}

/// Returns the servers to add or change so that the pool has `times` as many groups. If `server` is
/// given, only that server is split.
pub(super) fn more_servers(
    pool: &Topology,
    times: usize,
    server: Option<&str>,
) -> Result<Vec<SplitServerEntry>, String> {
    if let Some(name) = server
        && !pool.servers.iter().any(|server| server.name.as_str() == name)
    {
        return Err(format!("pool {} has no server {name}", pool.pool));
    }
    if let Some(entries) = of_merged(pool, times, server) {
        return Ok(entries);
    }
    match pool.rules.distribution {
        Distribution::Modula | Distribution::Slot => {
            let servers: Vec<&TopologyServer> = pool.servers.iter().collect();
            repeated(pool, &servers, times, server)
        }
        Distribution::Ketama => of_ketama(pool, times, server),
        Distribution::Random => {
            Err(format!("pool {} distributes keys randomly, so they do not belong to any one server", pool.pool))
        }
    }
}

/// Splits a pool again after a merge, which has left each group with several servers. These need no new names.
fn of_merged(pool: &Topology, times: usize, only: Option<&str>) -> Option<Vec<SplitServerEntry>> {
    let mut groups: BTreeMap<&str, Vec<&TopologyServer>> = BTreeMap::new();
    for server in &pool.servers {
        groups.entry(server.group.as_str()).or_default().push(server);
    }
    groups.retain(|_, servers| only.is_none_or(|only| servers.iter().any(|server| server.name.as_str() == only)));
    // The first servers keep their group. A new group would get the name of that one from the server that it is named after.
    for (group, servers) in &mut groups {
        servers.sort_by_key(|server| format!("{}-{}", pool.pool, server.name) != *group);
    }
    let is_merged =
        |servers: &Vec<&TopologyServer>| servers.len() >= times && servers.iter().any(|server| server.alias.is_some());
    groups
        .values()
        .all(is_merged)
        .then(|| groups.values().flat_map(|servers| regrouped(pool, servers, times)).collect())
}

/// Splits servers under `modula` or `slot` distribution by repeating the list `times - 1` more
/// times. The new names sort after all others and in the same order, so that server i + n only gets
/// keys of server i.
fn repeated(
    pool: &Topology,
    known: &[&TopologyServer],
    times: usize,
    only: Option<&str>,
) -> Result<Vec<SplitServerEntry>, String> {
    let lengths = known.iter().map(|server| server.name.as_str().len());
    let (shortest, longest) = (lengths.clone().min().unwrap_or_default(), lengths.max().unwrap_or_default());
    let step = (longest - shortest + 1).max(2);
    let mut servers = Vec::new();
    for turn in 1..times {
        let letter = char::from(b'a' + (turn % 26) as u8);
        let prefix: String = std::iter::once(letter).chain(std::iter::repeat_n('-', step * turn - 1)).collect();
        if longest + prefix.len() > NAME_BYTES_MAX {
            return Err(format!(
                "the server names of pool {} would become too long: split it in several steps",
                pool.pool
            ));
        }
        servers.extend(known.iter().map(|server| SplitServerEntry {
            name: format!("{prefix}{}", server.name),
            weight: server.weight,
            part_of: None,
            group: match only {
                Some(only) if server.name.as_str() != only => Some(server.group.to_string()),
                _ => None,
            },
            is_existing: false,
        }));
    }
    Ok(servers)
}

/// Splits a `ketama` pool, where a new name would take keys from many servers. Instead, names that
/// share a group get groups of their own, and a server that is alone in its group gets `part-of`
/// servers.
fn of_ketama(pool: &Topology, times: usize, only: Option<&str>) -> Result<Vec<SplitServerEntry>, String> {
    let whole = |server: &TopologyServer| server.part_of.as_ref().unwrap_or(&server.name).to_string();
    let mut groups: BTreeMap<&str, Vec<&TopologyServer>> = BTreeMap::new();
    for server in pool.servers.iter().filter(|server| server.part_of.is_none()) {
        groups.entry(server.group.as_str()).or_default().push(server);
    }
    if let Some(only) = only {
        let of = pool.servers.iter().find(|server| server.name.as_str() == only).map(whole);
        let is_meant = |server: &&TopologyServer| Some(server.name.as_str()) == of.as_deref();
        groups.retain(|_, servers| servers.iter().any(is_meant));
    }
    let mut changed = Vec::new();
    for (group, servers) in groups {
        match servers.as_slice() {
            [server] => {
                let of_it = |other: &&TopologyServer| whole(other) == server.name.as_str();
                let known: Vec<&TopologyServer> = pool.servers.iter().filter(of_it).collect();
                let parts = repeated(pool, &known, times, only)?;
                changed.extend(parts.into_iter().map(|part| SplitServerEntry {
                    weight: 1,
                    part_of: Some(server.name.to_string()),
                    ..part
                }));
            }
            several if several.len() < times => {
                return Err(format!(
                    "group {group} backs {0} servers of pool {1}: give each its own group first, with --times {0}",
                    several.len(),
                    pool.pool
                ));
            }
            several => changed.extend(regrouped(pool, several, times)),
        }
    }
    Ok(changed)
}

/// Spreads servers that share one group over `times` groups, and returns those that move.
fn regrouped(pool: &Topology, servers: &[&TopologyServer], times: usize) -> Vec<SplitServerEntry> {
    let first = |part: usize| (part * servers.len()).div_ceil(times);
    let moved = servers.iter().enumerate().filter_map(|(place, server)| {
        let part = place * times / servers.len();
        let group = (place != first(part)).then(|| format!("{}-{}", pool.pool, servers[first(part)].name));
        (part > 0).then(|| SplitServerEntry::moved(server, group))
    });
    moved.collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use cfgserver_model::GroupName;
    use cfgserver_model::pools::{PoolName, ServerName};
    use cfgserver_model::ring::{Ring, RingConfig};

    use super::*;

    fn pool(distribution: Distribution, servers: &[(&str, u32, &str)]) -> Topology {
        let server = |(name, weight, group): &(&str, u32, &str)| TopologyServer {
            name: ServerName::new(name).unwrap(),
            weight: *weight,
            part_of: None,
            group: GroupName::new(*group).unwrap(),
            alias: None,
            ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
            port: 1,
        };
        Topology {
            cluster: String::new(),
            pool: PoolName::new("p").unwrap(),
            version: 1,
            moved: 0,
            rules: RingConfig { distribution, ..RingConfig::default() },
            servers: servers.iter().map(server).collect(),
            clients: Default::default(),
            reads: None,
        }
    }

    /// The place of each of a thousand keys, by the names before and after.
    fn ways(pool: &Topology, new: &[SplitServerEntry]) -> BTreeMap<String, Vec<String>> {
        let ring = |servers: &[(&str, u32)]| Ring::new(&pool.rules, servers.iter().copied());
        let before: Vec<(&str, u32)> =
            pool.servers.iter().map(|server| (server.name.as_str(), server.weight)).collect();
        let new = new.iter().map(|server| (server.name.as_str(), server.weight));
        let after: Vec<(&str, u32)> = before.iter().copied().chain(new).collect();
        let (old, new) = (ring(&before), ring(&after));
        let mut ways: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for key in 0..1_000 {
            let key = format!("key:{key}");
            let (from, to) = (old.server_of(key.as_bytes()).unwrap(), new.server_of(key.as_bytes()).unwrap());
            let sources = ways.entry(after[to].0.to_owned()).or_default();
            if !sources.contains(&before[from].0.to_owned()) {
                sources.push(before[from].0.to_owned());
            }
        }
        ways
    }

    #[test]
    fn a_new_server_takes_keys_of_its_model_only() {
        let servers = [("s9", 1, "p-s9"), ("s10", 2, "p-s10"), ("server-7", 1, "p-server-7")];
        for distribution in [Distribution::Modula, Distribution::Slot] {
            let pool = pool(distribution, &servers);
            for times in [2, 3, 4] {
                let new = more_servers(&pool, times, None).unwrap();
                assert_eq!(new.len(), 3 * (times - 1));
                for (to, from) in ways(&pool, &new) {
                    assert_eq!(from.len(), 1, "{to} gets keys of {from:?}");
                    assert!(to.ends_with(&from[0]), "{to} gets keys of {from:?}");
                }
            }
        }
    }

    #[test]
    fn one_hot_server_can_be_split() {
        let pool = pool(Distribution::Modula, &[("a", 1, "p-a"), ("b", 1, "other")]);
        let new = more_servers(&pool, 2, Some("a")).unwrap();
        let groups: Vec<_> = new.iter().map(|server| server.group.as_deref()).collect();
        assert_eq!(groups, [None, Some("other")]);
        assert!(more_servers(&pool, 2, Some("c")).is_err());
    }

    #[test]
    fn names_that_share_a_group_get_groups_of_their_own() {
        let servers = ["n1", "n2", "n3", "n4"].map(|name| (name, 1, "g"));
        let shared = pool(Distribution::Ketama, &servers);
        let new = more_servers(&shared, 2, None).unwrap();
        let group = |server: &SplitServerEntry| (server.name.clone(), server.group.clone());
        let groups: Vec<_> = new.iter().map(group).collect();
        assert_eq!(groups, [("n3".to_owned(), None), ("n4".to_owned(), Some("p-n3".to_owned()))]);
        let refused = more_servers(&shared, 8, None).unwrap_err();
        assert!(refused.contains("with --times 4"), "{refused}");
    }

    #[test]
    fn a_split_after_a_merge_into_a_later_group_gives_the_merged_server_its_group_back() {
        let mut merged = pool(Distribution::Modula, &[("s1", 1, "p-s2"), ("s2", 1, "p-s2")]);
        merged.servers[0].alias = Some(GroupName::new("p-s1").unwrap());
        let new = more_servers(&merged, 2, None).unwrap();
        assert_eq!(new, [SplitServerEntry::moved(&merged.servers[0], None)]);
    }

    #[test]
    fn a_server_that_is_alone_with_its_group_gets_parts() {
        let mut alone = pool(Distribution::Ketama, &[("a", 1, "p-a"), ("b", 3, "p-b")]);
        let parts = |pool: &Topology, only| -> Vec<(String, Option<String>)> {
            let new = more_servers(pool, 2, only).unwrap();
            new.into_iter().map(|server| (server.name, server.part_of)).collect()
        };
        let of = |name: &str, whole: &str| (name.to_owned(), Some(whole.to_owned()));
        assert_eq!(parts(&alone, None), [of("b-a", "a"), of("b-b", "b")]);
        assert_eq!(parts(&alone, Some("b")), [of("b-b", "b")]);
        let part = TopologyServer {
            name: ServerName::new("b-a").unwrap(),
            weight: 0,
            part_of: Some(ServerName::new("a").unwrap()),
            ..alone.servers[0].clone()
        };
        alone.servers.push(part);
        assert_eq!(parts(&alone, Some("a")).len(), 2, "each part gives half of its keys");
    }
}
