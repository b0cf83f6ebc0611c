//! Findings for `agent check`: which group each server tracks, and which programs are missing.

mod names;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use cfgserver_io::tasks::Tasks;
use names::SwitchMethod;

use super::command::CommandRunner;
use super::found::{DiscoveredGroups, discovery_candidates, owner_of};
use super::hosts::{ResolvedHosts, host_names};
use super::members::{MemberHistory, advice, condition, pools_of_replicas};
use super::plan::{CurrentServers, ServerGroups, full_name};
use super::pools::TrackedPools;
use super::status::UntrackedServer;
use super::{clients, read_template, reshaped};
use crate::config::ReadFallback;
use crate::follow::query_pools;
use crate::proxy_file::{ProxyServer, Template};
use crate::state::read_state;
use crate::{Config, NeededGroups, ProxyConfig, ProxyKind, RestartMethod, RoutingTable};

/// Lists the configured commands whose program does not exist. They would otherwise fail only at
/// the first failover.
pub fn missing_programs(config: &Config) -> Vec<String> {
    let proxy = config.proxy.iter().flat_map(|proxy| {
        let process = match &proxy.process {
            RestartMethod::Restart(words) => ("restart", words),
            RestartMethod::Run(words) => ("run", words),
        };
        [("check", &proxy.check), process]
    });
    let hook = config.hook.iter().map(|hook| ("command", &hook.command));
    let programs = proxy.chain(hook).filter_map(|(key, words)| Some((key, words.first()?)));
    let missing = programs.filter(|(_, program)| !is_program(program, config.folder()));
    missing.map(|(key, program)| format!("{key}: program '{program}' not found")).collect()
}

fn is_program(program: &str, folder: &Path) -> bool {
    let runs = |path: &Path| path.metadata().is_ok_and(|data| data.is_file() && data.permissions().mode() & 0o111 != 0);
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
    proxy: &ProxyConfig,
    source: &Template,
    present: Option<&Template>,
    hosts: ResolvedHosts,
    lines: &mut Vec<String>,
) -> TrackedPools {
    let path = proxy.template.display();
    let mut pools = TrackedPools::open(proxy.kind, &config.pools, &config.state_dir);
    pools.hosts = hosts;
    let mut needed = NeededGroups::default();
    pools.add_needed(source, &mut needed);
    let by_name = ServerGroups::by_name(source, proxy.kind, &config.groups).without(&config.pools.for_reads, source);
    needed.groups.extend(by_name.groups.values().cloned());
    if needed.pools.is_empty() && needed.groups.is_empty() {
        return pools;
    }
    let table = query_pools(config, &needed).await.unwrap_or_else(|fault| {
        lines.push(format!("{path}: cannot compare its pools with the cluster's: {fault}"));
        RoutingTable::default()
    });
    let of_replicas = pools_of_replicas(source, &by_name, &table, &pools.hosts);
    lines.extend(of_replicas.keys().map(|pool| format!("{path}: {}", advice(pool))));
    pools.update(source, present, &table, true);
    for (name, pool) in pools.status() {
        let (follows, version) = (pool.follows, pool.newest);
        lines.push(match pool.fault {
            None => format!("{path}: pool {name} tracks cluster pool {follows}, version {version}"),
            Some(fault) => format!("{path}: pool {name} does not track cluster pool {follows}: {fault}"),
        });
        let remark = pools.reads_remark(&name);
        lines.extend(remark.map(|remark| format!("{path}: pool {name}: {remark}")));
    }
    lines.extend(clients::remarks(proxy, pools.all(source, &table)));
    pools
}

/// The result of `agent check`: how the proxy's pools and servers map to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MappingReport {
    /// One line per pool that tracks a cluster pool, per server in the proxy's config (with its
    /// group, or why it has none), and per group of the hook.
    pub lines: Vec<String>,
    /// Number of servers mapped to a group that the cluster does not have; 0 if no node replies.
    pub unmatched: usize,
}

/// Resolves the group of each server in the same way as the running agent, and describes the
/// result.
pub async fn check_mapping(config: &Config) -> anyhow::Result<MappingReport> {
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
        let mut found = DiscoveredGroups::open(&config.state_dir);
        let named = groups_by(&names);
        let all = [&named, &groups_by(&found.merged_with(&names))];
        let commands = CommandRunner { folder: config.folder().to_owned(), tasks: Tasks::default() };
        let way = SwitchMethod::of(config, proxy, &commands).await;
        let members = match &way {
            SwitchMethod::Names => named.groups.values().cloned().collect(),
            _ => Default::default(),
        };
        let needed = NeededGroups {
            members,
            groups: all.iter().flat_map(|groups| groups.groups.values().cloned()).collect(),
            servers: discovery_candidates(&template, &named, &hosts),
            ..NeededGroups::default()
        };
        let known = match needed.groups.is_empty() && needed.servers.is_empty() {
            true => None,
            // Ignore the error: `followed_pools` has already reported why no node replies.
            false => query_pools(config, &needed).await.ok(),
        };
        if let Some(known) = &known {
            found.update(&template, &named, known, &hosts);
        }
        let by_name = groups_by(&found.merged_with(&names));
        let line_of = |server: &ProxyServer| {
            let is = |other: &&ProxyServer| other.pool == server.pool && other.ring_name() == server.ring_name();
            let line = source.servers().iter().find(is).map(|server| server.line);
            line.map_or_else(String::new, |line| format!(" line {line}"))
        };
        // The check continues without the saved state if that is unreadable. The agent reports the error at startup.
        let table = read_state(&config.state_dir).unwrap_or_default().table;
        let mut members = MemberHistory::open(&config.state_dir);
        members.hosts.clone_from(&hosts);
        let present = CurrentServers::new(present.as_ref());
        let resolved = members.resolve(&template, &by_name, &present, &table);
        for (index, server) in template.servers().iter().enumerate() {
            if let Some(group) = resolved.groups.get(&index) {
                let (line, name) = (line_of(server), full_name(server));
                if known.as_ref().is_some_and(|known| !known.routes.contains_key(group)) {
                    astray += 1;
                    let address = &server.address;
                    lines.push(match known.as_ref().and_then(|known| owner_of(server, known, &hosts)) {
                        None => format!(
                            "{path}{line}: {name} tracks no group: the cluster has no group {group} and no group with an instance \
                             at {address}. Set its group in [groups]: \"{name}\" = \"GROUP\""
                        ),
                        Some(owner) => format!(
                            "{path}{line}: {name} tracks no group: {address} is a replica in group {owner}. To track that group: \
                             \"{name}\" = \"{owner}\" in [groups]. If this is a read pool: for-reads = [\"{}\"] in [pools]",
                            server.pool
                        ),
                    });
                    continue;
                }
                let condition = match resolved.undecided.contains(&index) {
                    true => format!(" if {}", condition(server)),
                    false => String::new(),
                };
                let way = way.server_remark(&template, server, group, known.as_ref().unwrap_or(&table));
                let reads = match resolved.reads.get(&index) {
                    None => "",
                    Some(ReadFallback::Unreachable) => " for reads",
                    Some(ReadFallback::Primary) => " for reads, and for writes while it has no replica",
                };
                lines.push(format!("{path}{line}: {name} tracks group {group}{reads}{way}{condition}"));
            }
        }
        lines.extend(way.lines(&template).into_iter().map(|line| format!("{path}: {line}")));
        // A pool without servers gets them from the cluster if it tracks a pool there.
        let is_filled = |remark: &String| {
            let mut servers = template.servers().iter();
            servers.any(|server| remark.starts_with(&format!("pool '{}' has no servers", server.pool)))
        };
        for (line, remark) in source.remarks().into_iter().filter(|(_, remark)| !is_filled(remark)) {
            lines.push(format!("{path} line {line}: {remark}"));
        }
        for pool in source.pools().filter(|pool| source.ejects(pool)) {
            let is_tracked = resolved.groups.keys().any(|index| template.servers()[*index].pool == pool);
            let consequence = match is_tracked && proxy.kind == ProxyKind::Nutcracker {
                true => "The agent turns it off",
                false => "Set it to false",
            };
            lines.push(format!(
                "{path}: pool {pool} has auto_eject_hosts: when a server fails, this proxy remaps its keys on its own. {consequence}"
            ));
        }
        for UntrackedServer { server, reason } in &resolved.untracked {
            lines.push(format!("{path}: {server} is not tracked: {reason}"));
        }
    }
    let hook = config.hook.as_ref();
    match hook.and_then(|hook| hook.groups.as_ref()) {
        Some(groups) => lines.extend(groups.iter().map(|group| format!("hook: runs for group {group}"))),
        None if hook.is_some() => lines.push("hook: runs for the groups in the proxy's file".to_owned()),
        None => {}
    }
    Ok(MappingReport { lines, unmatched: astray })
}
