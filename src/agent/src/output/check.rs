//! Findings for `agent check`: which group each server tracks, and which programs are missing.

mod names;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use cfgserver_io::tasks::Tasks;
use names::Way;

use super::command::Commands;
use super::found::{FoundGroups, owner_of, to_find};
use super::hosts::{ResolvedHosts, host_names};
use super::members::{Members, advice, condition, pools_of_replicas};
use super::plan::{PresentServers, ServerGroups, full_name};
use super::pools::FollowedPools;
use super::status::Unfollowed;
use super::{clients, read_template, reshaped};
use crate::config::WithoutReplica;
use crate::follow::ask_for_pools;
use crate::proxy_file::{Server, Template};
use crate::state::read_state;
use crate::{Config, NeededGroups, Process, Proxy, Table};

/// Lists the configured commands whose program does not exist. They would otherwise fail only at
/// the first failover.
pub fn missing_programs(config: &Config) -> Vec<String> {
    let proxy = config.proxy.iter().flat_map(|proxy| {
        let process = match &proxy.process {
            Process::Restart(words) => ("restart", words),
            Process::Run(words) => ("run", words),
        };
        [("check", &proxy.check), process]
    });
    let hook = config.hook.iter().map(|hook| ("command", &hook.command));
    let programs = proxy.chain(hook).filter_map(|(key, words)| Some((key, words.first()?)));
    let missing = programs.filter(|(_, program)| !is_program(program, config.folder()));
    missing
        .map(|(key, program)| format!("{key}: program '{program}' not found"))
        .collect()
}

fn is_program(program: &str, folder: &Path) -> bool {
    let runs = |path: &Path| {
        path.metadata()
            .is_ok_and(|data| data.is_file() && data.permissions().mode() & 0o111 != 0)
    };
    if program.contains('/') {
        return runs(&folder.join(program));
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| runs(&folder.join(program)))
}

/// Compares the proxy's pools with the cluster's, and adds a line for each pool that tracks one or
/// could.
async fn followed_pools(
    config: &Config,
    proxy: &Proxy,
    source: &Template,
    present: Option<&Template>,
    hosts: ResolvedHosts,
    lines: &mut Vec<String>,
) -> FollowedPools {
    let path = proxy.template.display();
    let mut pools = FollowedPools::open(proxy.kind, &config.pools, &config.state_dir);
    pools.hosts = hosts;
    let mut needed = NeededGroups::default();
    pools.add_needed(source, &mut needed);
    let by_name = ServerGroups::by_name(source, proxy.kind, &config.groups).without(&config.pools.for_reads, source);
    needed.groups.extend(by_name.groups.values().cloned());
    if needed.pools.is_empty() && needed.groups.is_empty() {
        return pools;
    }
    let table = ask_for_pools(config, &needed).await.unwrap_or_else(|fault| {
        lines.push(format!(
            "{path}: its pools are not compared with the cluster's: {fault}"
        ));
        Table::default()
    });
    let of_replicas = pools_of_replicas(source, &by_name, &table, &pools.hosts);
    lines.extend(of_replicas.keys().map(|pool| format!("{path}: {}", advice(pool))));
    pools.update(source, present, &table, true);
    for (name, pool) in pools.status() {
        let (follows, version) = (pool.follows, pool.newest);
        lines.push(match pool.fault {
            None => format!("{path}: pool {name} follows pool {follows} of the cluster, version {version}"),
            Some(fault) => format!("{path}: pool {name} does not follow pool {follows} of the cluster: {fault}"),
        });
        let remark = pools.reads_remark(&name);
        lines.extend(remark.map(|remark| format!("{path}: pool {name}: {remark}")));
    }
    lines.extend(clients::remarks(proxy, pools.all(source, &table)));
    pools
}

/// The result of `agent check`: how the proxy's pools and servers map to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Followed {
    /// One line per pool that tracks a cluster pool, per server in the proxy's config (with its
    /// group, or why it has none), and per group of the hook.
    pub lines: Vec<String>,
    /// Number of servers mapped to a group that the cluster does not have; 0 if no node replies.
    pub astray: usize,
}

/// Resolves the group of each server in the same way as the running agent, and describes the
/// result.
pub async fn followed_groups(config: &Config) -> anyhow::Result<Followed> {
    let (mut lines, mut astray) = (Vec::new(), 0);
    if let Some(proxy) = &config.proxy {
        let path = proxy.template.display();
        let source = read_template(proxy, &proxy.template)?;
        let present = read_template(proxy, &proxy.output).ok();
        let hosts = ResolvedHosts::look_up(host_names([&source].into_iter().chain(&present))).await;
        let pools = followed_pools(config, proxy, &source, present.as_ref(), hosts.clone(), &mut lines).await;
        let template = reshaped(&source, &pools, &proxy.template)?;
        let mut names = config.groups.clone();
        names.extend(pools.groups());
        let groups_by = |names: &BTreeMap<String, String>| {
            ServerGroups::by_name(&template, proxy.kind, names)
                .without(&config.pools.for_reads, &template)
                .with_reads(&config.pools, &template)
        };
        let mut found = FoundGroups::open(&config.state_dir);
        let named = groups_by(&names);
        let all = [&named, &groups_by(&found.with(&names))];
        let commands = Commands {
            folder: config.folder().to_owned(),
            tasks: Tasks::default(),
        };
        let way = Way::of(config, proxy, &commands).await;
        let members = match &way {
            Way::Names => named.groups.values().cloned().collect(),
            _ => Default::default(),
        };
        let needed = NeededGroups {
            members,
            groups: all.iter().flat_map(|groups| groups.groups.values().cloned()).collect(),
            servers: to_find(&template, &named, &hosts),
            ..NeededGroups::default()
        };
        let known = match needed.groups.is_empty() {
            true => None,
            // Why no node replies is said above.
            false => ask_for_pools(config, &needed).await.ok(),
        };
        if let Some(known) = &known {
            found.update(&template, &named, known, &hosts);
        }
        let by_name = groups_by(&found.with(&names));
        let line_of = |server: &Server| {
            let is = |other: &&Server| other.pool == server.pool && other.ring_name() == server.ring_name();
            let line = source.servers().iter().find(is).map(|server| server.line);
            line.map_or_else(String::new, |line| format!(" line {line}"))
        };
        // Without a readable state, the check has less to go by. The agent reports an unreadable one when it starts.
        let table = read_state(&config.state_dir).unwrap_or_default().table;
        let mut members = Members::open(&config.state_dir);
        members.hosts.clone_from(&hosts);
        let present = PresentServers::new(present.as_ref());
        let resolved = members.resolve(&template, &by_name, &present, &table);
        for (index, server) in template.servers().iter().enumerate() {
            if let Some(group) = resolved.groups.get(&index) {
                let (line, name) = (line_of(server), full_name(server));
                if known.as_ref().is_some_and(|known| !known.routes.contains_key(group)) {
                    astray += 1;
                    let address = &server.address;
                    lines.push(match known.as_ref().and_then(|known| owner_of(server, known, &hosts)) {
                        None => format!(
                            "{path}{line}: {name} follows nothing: the cluster has no group {group}, and none with an instance at \
                             {address}. Name its group in [groups]: \"{name}\" = \"GROUP\""
                        ),
                        Some(owner) => format!(
                            "{path}{line}: {name} follows nothing: {address} is a replica of group {owner}. To follow it: \
                             \"{name}\" = \"{owner}\" in [groups]. If the pool is for reads: for-reads = [\"{}\"] in [pools]",
                            server.pool
                        ),
                    });
                    continue;
                }
                let condition = match resolved.undecided.contains(&index) {
                    true => format!(" if {}", condition(server)),
                    false => String::new(),
                };
                let way = way.of_server(&template, server, group, known.as_ref().unwrap_or(&table));
                let reads = match resolved.reads.get(&index) {
                    None => "",
                    Some(WithoutReplica::Unreachable) => " for reads",
                    Some(WithoutReplica::Primary) => " for reads, and for writes while it has no replica",
                };
                lines.push(format!(
                    "{path}{line}: {name} follows group {group}{reads}{way}{condition}"
                ));
            }
        }
        lines.extend(way.lines(&template).into_iter().map(|line| format!("{path}: {line}")));
        for (line, remark) in source.remarks().into_iter().chain(source.ejecting_pools()) {
            lines.push(format!("{path} line {line}: {remark}"));
        }
        for Unfollowed { server, reason } in &resolved.unfollowed {
            lines.push(format!("{path}: {server} is not followed: {reason}"));
        }
    }
    let hook = config.hook.as_ref();
    match hook.and_then(|hook| hook.groups.as_ref()) {
        Some(groups) => lines.extend(groups.iter().map(|group| format!("hook: runs for group {group}"))),
        None if hook.is_some() => lines.push("hook: runs for the groups of the proxy's file".to_owned()),
        None => {}
    }
    Ok(Followed { lines, astray })
}
