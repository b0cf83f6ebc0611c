//! `cfgserver merge`: fetches a pool's topology, and prints the fleet-file server entries that halve its groups.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use cfgserver_client::ask::{EXIT_OK, block_on};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::terminal::say_sanitized;
use cfgserver_model::GroupName;
use cfgserver_model::pools::{ServerName, Topology, TopologyServer};
use cfgserver_model::ring::Distribution;
use clap::Args;

use crate::split::SplitServerEntry;

pub const HELP: &str = "\
Examples:
  cfgserver merge sigma                  # halve the groups, which undoes a split
  cfgserver merge sigma --server b-s2    # merge only the group of this server with its partner

This command changes nothing. Put its output into the fleet file and apply the file; the keys then move to the groups that stay.

Exit codes: 0 printed, 1 refused, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct MergeOptions {
    /// Pool whose groups are merged
    #[arg(value_name = "POOL")]
    pool: String,
    /// Merge only the group of this server with its partner
    #[arg(long, value_name = "SERVER")]
    server: Option<String>,
}

/// Runs `cfgserver merge`. Returns the exit code.
pub fn run(options: &MergeOptions, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let pool = block_on(nodes.query_document::<Topology>(&["CFG", "TOPOLOGY", &options.pool]))?;
    match pool.and_then(|pool| entries(&pool, options.server.as_deref())) {
        Ok(text) => {
            say_sanitized(&text);
            Ok(EXIT_OK)
        }
        Err(why) => Ok(nodes.report_refusal(&why)),
    }
}

/// Renders the changed server entries as a fleet-file snippet.
fn entries(pool: &Topology, only: Option<&str>) -> Result<String, String> {
    let name = &pool.pool;
    if pool.rules.distribution == Distribution::Random {
        return Err(format!("pool {name} distributes keys randomly, so they do not belong to any one server"));
    }
    let mut choices = doublings(&pool.servers);
    choices.push(halves(pool));
    let mut refusal = format!("pool {name} has only one group");
    if let Some(only) = only {
        let server = pool.servers.iter().find(|server| server.name.as_str() == only);
        let group = &server.ok_or_else(|| format!("pool {name} has no server {only}"))?.group;
        for targets in &mut choices {
            targets.retain(|source, target| [*source, *target].contains(&group));
        }
        refusal = format!(
            "{group} has no partner: in the fleet file, give its servers the group that should take their keys"
        );
    }
    let targets = choices.into_iter().find(|targets| !targets.is_empty()).ok_or(refusal)?;
    let mut text = format!("# In [pools.{name}], replace the lines of these servers. Then: cfgserver plan FILE\n");
    for server in &pool.servers {
        let Some(target) = targets.get(&server.group) else { continue };
        _ = writeln!(text, "{}", SplitServerEntry::moved(server, Some(target.to_string())).line(&[]));
    }
    let sources: Vec<&str> = targets.keys().map(|source| source.as_str()).collect();
    _ = writeln!(text, "# Remove any [groups] section of: {}", sources.join(", "));
    Ok(text)
}

/// The target of each group that is merged.
type Targets<'a> = BTreeMap<&'a GroupName, &'a GroupName>;

/// Returns the merges that undo each split which has doubled the servers, the last one first. Such a split may have given only one of
/// its new servers a group, so the order of the groups does not show where that group came from.
fn doublings(mut servers: &[TopologyServer]) -> Vec<Targets<'_>> {
    let mut doublings = Vec::new();
    loop {
        let (old, new) = servers.split_at(servers.len() / 2);
        let is_named_after =
            |(copy, model): (&TopologyServer, &TopologyServer)| copy.name.as_str().ends_with(model.name.as_str());
        if old.is_empty() || old.len() != new.len() || !new.iter().zip(old).all(is_named_after) {
            return doublings;
        }
        let older: BTreeSet<&GroupName> = old.iter().map(|server| &server.group).collect();
        let pairs = new.iter().zip(old).map(|(copy, model)| (&copy.group, &model.group));
        doublings.push(pairs.rev().filter(|(source, _)| !older.contains(source)).collect());
        servers = old;
    }
}

/// Returns the merges that halve the groups. A split appends its servers in the order of the existing ones, so each group in the
/// second half of the pool goes to its counterpart in the first. Parts go back to the server that they were split from.
fn halves(pool: &Topology) -> Targets<'_> {
    let mut families: BTreeMap<&ServerName, Vec<&GroupName>> = BTreeMap::new();
    let mut all = Vec::new();
    for server in &pool.servers {
        if !all.contains(&&server.group) {
            all.push(&server.group);
            families.entry(server.part_of.as_ref().unwrap_or(&server.name)).or_default().push(&server.group);
        }
    }
    let mut families: Vec<Vec<&GroupName>> = families.into_values().filter(|groups| groups.len() > 1).collect();
    if families.is_empty() {
        families.push(all);
    }
    let mut targets = BTreeMap::new();
    for groups in &families {
        let (staying, leaving) = groups.split_at(groups.len().div_ceil(2));
        targets.extend(leaving.iter().copied().zip(staying.iter().copied()));
    }
    targets
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each server is given as its name, its group, and the server that it is part of.
    fn pool(servers: &[(&str, &str, Option<&str>)]) -> Topology {
        let server = |(name, group, whole): &(&str, &str, Option<&str>)| json!({"name": name, "weight": u32::from(whole.is_none()), "part-of": whole, "group": group, "ip": "10.0.0.1", "port": 1});
        let servers: Vec<_> = servers.iter().map(server).collect();
        let document = json!({"cluster": "c", "pool": "p", "version": 1, "moved": 0, "hash": "md5", "distribution": "ketama", "servers": servers});
        serde_json::from_value(document).unwrap()
    }

    fn lines(pool: &Topology, only: Option<&str>) -> Vec<String> {
        entries(pool, only)
            .unwrap()
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| line.trim().to_owned())
            .collect()
    }

    #[test]
    fn a_doubled_pool_is_halved_again_and_again() {
        let doubled = pool(&[("s1", "a", None), ("s2", "b", None), ("b-s1", "c", None), ("b-s2", "d", None)]);
        assert_eq!(lines(&doubled, None), [r#"{ name = "b-s1", group = "a" },"#, r#"{ name = "b-s2", group = "b" },"#]);
        assert_eq!(lines(&doubled, Some("s2")), [r#"{ name = "b-s2", group = "b" },"#]);
        let halved = pool(&[("s1", "a", None), ("s2", "b", None), ("b-s1", "a", None), ("b-s2", "b", None)]);
        assert_eq!(lines(&halved, None), [r#"{ name = "s2", group = "a" },"#, r#"{ name = "b-s2", group = "a" },"#]);
        assert!(entries(&pool(&[("s1", "a", None), ("s2", "a", None)]), None).unwrap_err().contains("only one group"));
    }

    #[test]
    fn a_server_that_was_split_alone_gets_its_own_keys_back() {
        let split = pool(&[("s1", "a", None), ("s2", "b", None), ("b-s1", "a", None), ("b-s2", "c", None)]);
        assert_eq!(lines(&split, None), [r#"{ name = "b-s2", group = "b" },"#]);
    }

    #[test]
    fn a_part_goes_back_to_its_server() {
        let split = pool(&[("s1", "a", None), ("s2", "b", None), ("b-s2", "c", Some("s2"))]);
        assert_eq!(lines(&split, None), [r#"{ name = "b-s2", part-of = "s2", group = "b" },"#]);
        assert!(entries(&split, Some("s1")).unwrap_err().contains("no partner"));
    }
}
