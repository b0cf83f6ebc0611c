//! Runs `import --format toml`: reads proxy files and a sentinel.conf, and queries the cluster and
//! the Redis servers that the files list.
//!
//! The conversion to pools is in `proxies`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use cfgserver_agent::proxy_file::{ProxyServer, read_pools};
use cfgserver_client::ask::{EXIT_OK, FLEET_TIMEOUT, NodeClient, block_on};
use cfgserver_client::login::{ClientCredentials, ClusterClient};
use cfgserver_client::replies::{Fields, Info, list};
use cfgserver_client::terminal::{read_file, say};
use cfgserver_io::files::SharedLimit;
use cfgserver_io::{complain, net};
use cfgserver_maintenance::fleet::may_be_in_file;
use cfgserver_model::access::Users;
use cfgserver_model::replies::parse_info;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, Endpoint, GroupConfig, GroupName, HostPort, NoticedLines, Setting, settings, text};
use cfgserver_protocol::{Fleet, FleetGroup};
use cfgserver_redis::{Link, LinkError, request};
use cfgserver_state::migration::remedy;
use futures_util::future::join_all;

use super::table::{from_text, row};
use super::write::to_toml_beside;
use super::{ImportContext, ProxyFile, ServerInfoReply, import};
use crate::fleet_file::FleetRequests;
use crate::import::{
    CONF_BYTES_MAX, ImportValue, SecretPolicy, SentinelGroup, has_initial_defaults, noticed_lines_of,
    read_sentinel_conf,
};

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for connecting to a server, and again for its reply.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of servers queried concurrently.
const CONCURRENCY: usize = 200;
/// Maximum number of rejected lines that are named for one sentinel.conf.
const FAULTS_SHOWN: usize = 100;

/// Prints a fleet file with the pools of the proxies, and returns the exit code. One of the files
/// may be a sentinel.conf.
///
/// Servers are matched against the cluster's groups. If the nodes were given explicitly
/// (`are_named`), it is an error when none answers. Each server is queried with `login` for its
/// role and its primary.
pub fn import_files(
    files: &[PathBuf],
    nodes: &ClusterClient,
    are_named: bool,
    login: &ClientCredentials,
) -> anyhow::Result<u8> {
    block_on(async {
        let (mut proxies, mut known, mut notes) = (Vec::new(), ImportContext::default(), Vec::new());
        for path in files {
            let name = path.display().to_string();
            let content = read_file(path, &mut SharedLimit::new(CONF_BYTES_MAX))?;
            if is_conf(&content) {
                known.sentinel.groups.extend(sentinel_groups(path, &mut notes)?);
                continue;
            }
            let pools = read_pools(&content).map_err(|error| anyhow::anyhow!("{name}: {error}"))?;
            proxies.push(ProxyFile { name, pools });
        }
        let mut has_sentinel_timings = false;
        match NodeClient::connect_any(nodes).await {
            Ok(mut node) => {
                has_sentinel_timings = defaults_to_sentinel_timings(&mut node).await;
                known.cluster = node.fleet(&["CFG", "FLEET"]).await?;
                known.primaries = primaries(&mut node).await.unwrap_or_default();
            }
            Err(error) if are_named => return Err(error),
            Err(error) => notes.push(format!("no cluster was queried ({error:#}): every server gets a new group")),
        }
        if !has_sentinel_timings {
            known.sentinel.groups.values_mut().for_each(keep_sentinel_timings);
        }
        known.hosts = resolve(server_hosts(&proxies)).await;
        if !proxies.is_empty() {
            locate_named_instances(&mut known.sentinel).await;
        }
        known.info_replies = ask_servers(&proxies, &known, login).await;
        let mut imported = import(&proxies, &known);
        notes.append(&mut imported.notes);
        notes.extend(left_out(&known.sentinel, &imported.fleet));
        for note in &notes {
            complain!("cfgserver: {note}");
        }
        say("# Settings unrelated to routing, such as listen and timeout, stay in the proxies' own files.\n");
        say(&to_toml_beside(&imported.fleet, &known.cluster));
        if imported.fleet.pools.is_empty() && imported.fleet.groups.is_empty() {
            bail!("the fleet file is empty: the files have no pool or new group that could be converted");
        }
        Ok(EXIT_OK)
    })
}

/// Whether the cluster is known to have no initial defaults.
async fn defaults_to_sentinel_timings(node: &mut NodeClient) -> bool {
    match node.query(&["INFO", "raft"], FLEET_TIMEOUT).await {
        Ok(Ok(reply)) => Info::parse(&reply).is_ok_and(|info| !has_initial_defaults(&info)),
        _ => false,
    }
}

/// Writes out the timings that a group of a sentinel.conf has by default, so that it does not inherit initial defaults.
fn keep_sentinel_timings(group: &mut FleetGroup) {
    let (own, sentinel) = (&mut group.own.settings, GroupConfig::default());
    for row in [&settings::DOWN_AFTER, &settings::REFUSED_AFTER] {
        if !own.iter().any(|setting| settings::belongs_to_row(row, setting)) {
            own.extend(settings::settings_of_row(&sentinel, row));
        }
    }
}

/// Returns the primary addresses of all groups, or `None` if they cannot be read, for example for
/// lack of permission.
async fn primaries(node: &mut NodeClient) -> Option<BTreeSet<Address>> {
    let groups = node.query(&["CFG", "GROUPS"], FLEET_TIMEOUT).await.ok()?.ok()?;
    let groups = list(&groups, "CFG GROUPS did not return a list").ok()?;
    groups.iter().map(|group| Fields::parse(group).ok()?.address()).collect()
}

fn servers(proxies: &[ProxyFile]) -> impl Iterator<Item = &ProxyServer> {
    proxies.iter().flat_map(|file| &file.pools).flat_map(|pool| &pool.servers)
}

fn server_hosts(proxies: &[ProxyFile]) -> BTreeSet<String> {
    let addresses = servers(proxies).flat_map(|server| std::iter::once(&server.address).chain(&server.replicas));
    let hosts = addresses.filter_map(|address| Some(address.rsplit_once(':')?.0.to_owned()));
    hosts.filter(|host| !host.starts_with('/') && host.parse::<IpAddr>().is_err()).collect()
}

/// Gives the named instances of a sentinel.conf their addresses, by which the servers of proxies are matched to groups.
async fn locate_named_instances(fleet: &mut Fleet) {
    let named = fleet.groups.values().flat_map(|group| &group.hosts);
    let ips = resolve(named.map(|(_, host)| host.to_string()).collect()).await;
    for group in fleet.groups.values_mut() {
        let mut places = group.endpoints();
        for place in &mut places {
            if let Some(ip) = place.host.as_ref().and_then(|host| ips.get(host.as_str())) {
                place.address.ip = *ip;
            }
        }
        group.set_endpoints(places);
    }
}

async fn resolve(hosts: BTreeSet<String>) -> BTreeMap<String, IpAddr> {
    let mut found = BTreeMap::new();
    for host in hosts {
        if let Ok(ips) = net::resolve(host.clone(), RESOLVE_TIMEOUT).await
            && let Some(ip) = ips.iter().find(|ip| ip.is_ipv4()).or(ips.first())
        {
            found.insert(host, ip.to_canonical());
        }
    }
    found
}

/// Sends `INFO` to every server in the files. Servers that accept no connection are omitted from
/// the result.
async fn ask_servers(
    proxies: &[ProxyFile],
    known: &ImportContext,
    login: &ClientCredentials,
) -> BTreeMap<Address, ServerInfoReply> {
    let all = servers(proxies).flat_map(|server| known.addresses(server).unwrap_or_default());
    let all: Vec<Address> = all.collect::<BTreeSet<_>>().into_iter().collect();
    let mut asked = BTreeMap::new();
    for some in all.chunks(CONCURRENCY) {
        let replies = join_all(some.iter().map(|address| ask(*address, login))).await;
        let replies = some.iter().copied().zip(replies);
        asked.extend(replies.filter_map(|(address, reply)| Some((address, reply?))));
    }
    asked
}

async fn ask(address: Address, login: &ClientCredentials) -> Option<ServerInfoReply> {
    let place = HostPort { host: address.ip.to_string(), port: address.port };
    let mut link = match Link::dial(&place, login.tls.as_ref(), login.request(), SERVER_TIMEOUT).await {
        Ok(link) => link,
        // A local shortage, such as of file descriptors, does not mean that the server is down.
        Err(LinkError::OwnWant(why)) => return Some(ServerInfoReply::Failed(why)),
        Err(_) => return None,
    };
    let replies = link.call(&[request(["INFO"])], SERVER_TIMEOUT).await;
    let facts = match replies.as_deref() {
        Ok([Reply::Bulk(info) | Reply::Verbatim(info)]) => parse_info(info).map_err(|error| error.to_string()),
        Ok([Reply::Error(text)]) => Err(text.to_string()),
        Ok(_) => Err("unexpected reply to INFO".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    Some(match facts {
        Ok(facts) => ServerInfoReply::Info(Box::new(facts)),
        Err(why) => ServerInfoReply::Failed(why),
    })
}

/// Whether the content is a sentinel.conf rather than a proxy file.
fn is_conf(content: &[u8]) -> bool {
    text::decode(content).split(['\n', '\r']).any(|line| {
        let line = line.trim_ascii_start().to_ascii_lowercase();
        matches!(line.split_once([' ', '\t']), Some(("sentinel" | "include", _)))
    })
}

/// Returns the groups of a sentinel.conf. Adds notes on what could not be read, and on the noticed lines.
fn sentinel_groups(path: &Path, notes: &mut Vec<String>) -> anyhow::Result<BTreeMap<GroupName, FleetGroup>> {
    let conf = read_sentinel_conf(path)?;
    let name = path.display().to_string();
    let faults = conf.all_faults();
    notes.extend(faults.iter().take(FAULTS_SHOWN).map(|fault| fault.in_file(&name)));
    if faults.len() > FAULTS_SHOWN {
        notes.push(format!("{name}: {} refused", text::count_are((faults.len() - FAULTS_SHOWN) as u64, "more line")));
    }
    let source = conf.source;
    notes.extend(source.refused.iter().map(|group| format!("{name}: group {} was skipped", group.name)));
    let mut noticed: NoticedLines = source.noticed_lines;
    let mut groups = BTreeMap::new();
    for wanted in &source.groups {
        noticed.extend(noticed_lines_of(wanted));
        match group(wanted, notes) {
            Ok(group) => _ = groups.insert(wanted.name.clone(), group),
            Err(why) => notes.push(format!("{name}: group {} was skipped: {why}", wanted.name)),
        }
    }
    let mut shown = BTreeSet::new();
    for line in noticed.iter().filter(|line| shown.insert(line.directive())) {
        notes.push(format!("{name}: a fleet file does not settle {line}: {}", remedy(line)));
    }
    if !noticed.is_empty() {
        let command = format!("cfgserver import {} --apply", text::shell::operand(&name));
        notes.push(format!("{name}: to have mode manage refused until these lines are settled, first run: {command}"));
    }
    let users = source.users.plan(&Users::default(), SecretPolicy::Keep);
    if users.iter().any(|user| !user.is_done()) {
        notes.push(format!("{name}: the Sentinel's users are not in a fleet file: cfgserver import FILE imports them"));
    }
    Ok(groups)
}

/// Returns a note on the groups of a sentinel.conf that are not in the fleet file, because they are known already.
fn left_out(sentinel: &Fleet, imported: &Fleet) -> Option<String> {
    let mut names = sentinel.groups.keys().filter(|name| !imported.groups.contains_key(*name));
    let first = names.next()?;
    let groups = match names.count() as u64 {
        0 => format!("group {first} is"),
        others => format!("{first} and {} are", text::count(others, "more group")),
    };
    Some(format!(
        "{groups} left out: the name or an instance belongs to a group already. cfgserver export --format toml prints the \
         groups of the cluster"
    ))
}

fn group(wanted: &SentinelGroup, notes: &mut Vec<String>) -> Result<FleetGroup, String> {
    let mut places = Vec::new();
    for place in std::iter::once(&wanted.primary).chain(&wanted.replicas) {
        let endpoint: Endpoint = place.to_string().parse().map_err(|_| format!("{place} is not a valid host name"))?;
        places.push(endpoint);
    }
    let mut settings = vec![Setting::Quorum(wanted.quorum)];
    for (option, value) in &wanted.settings {
        let setting = match (row(option), value) {
            (Some(row), _) if !may_be_in_file(row) => {
                notes.push(format!(
                    "group {}: a fleet file cannot have {option}: set it with cfgserver group set",
                    wanted.name
                ));
                continue;
            }
            (Some(row), ImportValue::Plain(text)) if row.default_value().to_string() == *text => continue,
            (Some(row), ImportValue::Plain(text)) => from_text(row, text).ok(),
            (_, ImportValue::RenamedCommands(names)) => {
                let renamed = names
                    .iter()
                    .map(|(command, to)| Setting::RenameCommand { command: command.clone(), to: to.clone() });
                settings.extend(renamed);
                continue;
            }
            _ => None,
        };
        match setting {
            Some(setting) => settings.push(setting),
            None => notes.push(format!("group {}: {option} was not imported: add it to the file", wanted.name)),
        }
    }
    Ok(FleetGroup::new(places, settings.into()))
}
