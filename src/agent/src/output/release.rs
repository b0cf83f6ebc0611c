//! `agent release`: hands a proxy back, so that it runs without an agent.

use std::path::Path;

use anyhow::{Context, anyhow, bail};
use cfgserver_client::pending_file::{self, PendingFile};
use cfgserver_io::tasks::Tasks;

use super::command::{CommandInvocation, CommandRunner};
use super::names::HostsBlock;
use super::proxy::RESTART_TIMEOUT;
use super::read_template;
use crate::config::HOSTS_FILE;
use crate::follow::{Connector, forget_proxy};
use crate::proxy_file::ServerNames;
use crate::state::{cannot, is_running};
use crate::{Config, RestartMethod, StateDir};

/// Writes plain addresses into the proxy's file, restarts the proxy if it had host names, removes these from the hosts
/// file, and deregisters the proxy. Returns one line for each step. Can be repeated after a failure.
pub async fn release(config: &Config) -> anyhow::Result<Vec<String>> {
    let proxy = config.proxy.as_ref().context("the configuration has no [proxy]")?;
    if is_running(&config.state_dir)? {
        bail!("the agent is running and would take over the proxy again: stop it first");
    }
    let _lock = StateDir::open(&config.state_dir)?;
    let (path, mut lines) = (&proxy.output, Vec::new());
    let file = read_template(proxy, path)?;
    let plain = file.to_bytes(file.text(), &ServerNames::new())?;
    if !file.names().is_empty() && pending_file::read(path)? != plain {
        let written = PendingFile::write(path, &plain, path).and_then(PendingFile::install);
        written.map_err(cannot("write", path))?;
    }
    lines.push(format!("{} now has plain addresses", path.display()));
    let hosts_path = proxy.names.as_ref().map_or(Path::new(HOSTS_FILE), |names| &names.hosts);
    let hosts = HostsBlock::new(hosts_path, path);
    // The names stay until the proxy has restarted, because it resolves them for each new connection.
    if let (RestartMethod::Restart(args), true) = (&proxy.process, hosts.exists() || !file.names().is_empty()) {
        let commands = CommandRunner { folder: config.folder().to_owned(), tasks: Tasks::default() };
        let job = CommandInvocation {
            args,
            file: Some(path),
            timeout: RESTART_TIMEOUT,
            spares_group: true,
            ..CommandInvocation::default()
        };
        commands.run(job).await.map_err(|why| anyhow!("the restart failed: {why}"))?;
        lines.push("the proxy was restarted".to_owned());
    }
    hosts.remove().map_err(cannot("write", hosts_path))?;
    lines.push(format!("{} no longer has host names from this agent", hosts_path.display()));
    let is_forgotten = match file.listen() {
        Some(listen) => forget_proxy(&Connector::new(config), &config.nodes, listen).await,
        None => true,
    };
    lines.push(match is_forgotten {
        true => "the proxy was deregistered from the cluster".to_owned(),
        false => "no node confirmed that the proxy was deregistered: cfgserver forget-proxy ADDRESS".to_owned(),
    });
    lines.push("the proxy will no longer pick up failovers".to_owned());
    Ok(lines)
}
