//! Options and help of `cfgserver keeper`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cfgserver_keeper::KeeperConfig;
use cfgserver_model::Address;
use clap::Args;

use crate::log_args::LogArgs;
use crate::nodes::{NodesArgs, node_option_of_service, nodes_of_service};
use crate::run::run_keeper;
use crate::{BoundedInt, EnvVars, Invocation, UsageError};

const HOUR_MS: u64 = 3_600_000;

pub(super) const HELP: &str = "\
Run a keeper in each region, on a host with a disk. It stores the replication stream of the groups whose primaries are in its region, and
the leader points the replicas in other regions at it. After a network partition, they continue where they left off.

  cfgserver keeper --listen 10.1.0.5:6390 --dir /var/lib/cfgserver-keeper --node 10.1.0.1:26379,10.1.0.2:26379
  redis-cli -h 10.1.0.5 -p 6390 INFO keeper      # show the groups that it replicates

Manual: docs/multi-region/active-passive.md";

#[derive(Debug, Args)]
#[command(mut_arg("node", node_option_of_service))]
pub(super) struct KeeperArgs {
    /// Address to listen on for replicas in other regions
    #[arg(long, value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Address to advertise to replicas and nodes [default: the --listen address]
    #[arg(long, value_name = "IP:PORT")]
    advertise: Option<Address>,
    /// Directory for the replication backlogs
    #[arg(long, value_name = "FOLDER")]
    dir: PathBuf,
    /// Backlog retention time, in hours
    #[arg(long, value_name = "HOURS", default_value = "24")]
    keep_hours: BoundedInt<1, 8_760>,
    /// Maximum total size of the backlogs on disk; the oldest data is deleted first
    #[arg(long, value_name = "BYTES", default_value = "10737418240")]
    disk_bytes: BoundedInt<{ 64 << 20 }, { 1 << 50 }>,
    #[command(flatten)]
    nodes: NodesArgs,
    #[command(flatten)]
    log: LogArgs,
}

pub(super) fn read(mut line: KeeperArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    let tls = line.nodes.tls.load_server_tls()?;
    let (nodes, _) = nodes_of_service(line.nodes, variables)?;
    let listen = Address { ip: line.listen.ip(), port: line.listen.port() };
    let address = line.advertise.unwrap_or(listen);
    if address.ip.is_unspecified() || address.port == 0 {
        return Err(UsageError::misused(
            "keeper needs --advertise IP:PORT: replicas cannot connect to the --listen address",
        ));
    }
    let config = KeeperConfig {
        listen: line.listen,
        address,
        dir: line.dir,
        retention_ms: line.keep_hours.get() * HOUR_MS,
        disk_bytes: line.disk_bytes.get(),
        nodes,
        tls,
    };
    Ok(Invocation::tool(move || Ok(run_keeper(&config, line.log.log_level, line.log.log_format))))
}
