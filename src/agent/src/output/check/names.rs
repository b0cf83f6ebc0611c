//! Explains for `agent check` which servers can switch by host name, and what prevents the others.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::path::Path;

use cfgserver_model::Address;

use crate::config::HOSTS_FILE;
use crate::output::command::CommandRunner;
use crate::output::follow_method::FollowMethod;
use crate::output::proxy::names_fault;
use crate::proxy_file::{ProxyServer, Template};
use crate::state::read_status;
use crate::status::AgentStatus;
use crate::{Config, ProxyConfig, ProxyKind, RoutingTable};

/// How the proxy's servers are pointed at a new primary.
pub(super) enum SwitchMethod {
    /// By updating host names, as configured in `agent.toml`.
    Names,
    /// By restarting the proxy, although host names would work.
    Restarts,
    /// By restarting the proxy, because host names cannot work for the given reason.
    OnlyRestarts(String),
    /// The proxy is not stock twemproxy and tracks primaries on its own.
    ProxyNative,
}

impl SwitchMethod {
    pub(super) async fn of(config: &Config, proxy: &ProxyConfig, commands: &CommandRunner) -> Self {
        if proxy.kind != ProxyKind::Nutcracker {
            return Self::ProxyNative;
        }
        let hosts = proxy.names.as_ref().map_or(Path::new(HOSTS_FILE), |names| &names.hosts);
        // Open the hosts file as the agent would, only to test for write access.
        let opened = OpenOptions::new().read(true).write(true).open(hosts);
        let unwritable = opened.err().map(|error| format!("cannot write {}: {error}", hosts.display()));
        // Consult the agent's status: only an actual write reveals a full disk or a name that is already taken.
        let status = read_status(&config.state_dir).ok().flatten();
        let status = status.and_then(|text| serde_json::from_slice::<AgentStatus>(text.as_bytes()).ok());
        let seen = status.and_then(|status| status.delivering.output.names_fault);
        match (names_fault(proxy, commands).await.or(unwritable).or(seen), &proxy.names) {
            (Some(fault), _) => Self::OnlyRestarts(fault),
            (None, Some(_)) => Self::Names,
            (None, None) => Self::Restarts,
        }
    }

    /// Returns the remarks that apply to the whole config file.
    pub(super) fn lines(&self, template: &Template) -> Vec<String> {
        const COSTS: &str = "every primary change restarts the proxy, which closes all client connections";
        let all = match self {
            Self::Names => None,
            Self::Restarts => Some(format!("{COSTS}. To avoid restarts: names = true in [proxy]")),
            Self::OnlyRestarts(fault) => Some(format!("{COSTS}: {fault}")),
            Self::ProxyNative => return Vec::new(),
        };
        let pools: BTreeSet<&str> = template.servers().iter().map(|server| server.pool.as_str()).collect();
        let without_limit = pools.into_iter().filter(|_| matches!(self, Self::Names)).filter_map(|pool| {
            let FollowMethod::Name { hung_connections_max } = FollowMethod::of(template, pool) else {
                return None;
            };
            Some(match hung_connections_max? {
                0 => format!(
                    "pool {pool} has no timeout: when a primary hangs, its clients wait until the agent restarts the proxy. With \
                     timeout: 400 they wait only 0.4 s"
                ),
                _ => format!("pool {pool} has multiple server_connections: when a primary hangs, the agent restarts the proxy"),
            })
        });
        all.into_iter().chain(without_limit).collect()
    }

    /// Returns the suffix for a server's report line, saying how the server switches to a new
    /// primary.
    pub(super) fn server_remark(
        &self,
        template: &Template,
        server: &ProxyServer,
        group: &str,
        table: &RoutingTable,
    ) -> String {
        if !matches!(self, Self::Names) {
            return String::new();
        }
        if FollowMethod::of(template, &server.pool) == FollowMethod::Restart {
            return ", with restarts: servers in brackets cannot use host names, write one per line".to_owned();
        }
        let port = server.primary().map(|address| address.port);
        let members = table.members.get(group).into_iter().flatten();
        let others: BTreeSet<u16> = members.map(|address: &Address| address.port).collect();
        match others.iter().find(|other| Some(**other) != port) {
            Some(other) => format!(", by host name, but with a restart if its primary moves to port {other}"),
            None => ", by host name".to_owned(),
        }
    }
}
