//! Options and help of `cfgserver run`.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use cfgserver_ctl::changes::parse_duration_arg;
use cfgserver_model::{DurationMs, GroupName, HostPort};
use cfgserver_node::open_files;
use cfgserver_supervisor::{ManagedUsers, Password, RedisCommand, RunConfig};
use clap::Args;
use tokio::runtime;

use crate::import::PrefixedEnv;
use crate::log_args::LogArgs;
use crate::nodes::{NODES, NodesArgs, node_option_of_service, nodes_of_service};
use crate::run::run_service;
use crate::{BoundedInt, EnvVars, Invocation, UsageError};

pub(super) const HELP: &str = "\
Asks the nodes for the instance's role before Redis listens, and waits if they cannot tell. At SIGTERM a primary switches over first.
Other signals and the exit code of Redis are passed on.

  cfgserver run shop --node cfgserver --name shop-1.shop-pods --first shop-0.shop-pods -- redis-server /etc/redis.conf
  cfgserver run shop --name 10.0.1.2 --primary-listen :6380 --http-listen :9122 -- valkey-server --appendonly yes

Manual: docs/start/containers.md";

#[derive(Debug, Args)]
#[command(mut_arg("node", node_option_of_service))]
pub(super) struct RunArgs {
    /// Group that the instance belongs to
    #[arg(value_name = "GROUP", value_parser = |name: &str| GroupName::new(name))]
    group: GroupName,
    /// Host name or IP address at which the nodes and other instances reach this one [default port: that of Redis]
    #[arg(long, value_name = "HOST[:PORT]")]
    name: String,
    /// Address at which clients of the nodes' outside port reach this instance
    #[arg(long, value_name = "HOST:PORT", value_parser = cfgserver_model::parse_outside_address)]
    outside_address: Option<cfgserver_model::Endpoint>,
    /// Name of the instance that creates the group if the nodes do not have it; the same value for all instances
    #[arg(long, value_name = "HOST[:PORT]")]
    first: Option<String>,
    /// Names that resolve to the group's instances. A missing group is created with the primary that they have
    #[arg(long, value_name = "HOST[:PORT][,...]", value_delimiter = ',', requires = "first")]
    members: Vec<String>,
    /// Group setting to apply at every start, such as down-after-milliseconds=5000; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
    /// Make the cluster give clients host names instead of IP addresses, as TLS clients need
    #[arg(long)]
    announce_hostnames: bool,
    /// Forget dead replicas whose names have been missing from DNS for this long, as after scaling in [default: never]
    #[arg(long, value_name = "TIME", value_parser = parse_duration_arg)]
    forget_after: Option<DurationMs>,
    /// ACL user for the instances, which their configuration must define [default: the default user]
    #[arg(long, value_name = "NAME")]
    auth_user: Option<String>,
    /// File containing the password for the instances; also sets requirepass and masterauth, and a change starts a rotation [env: CFGSERVER_RUN_AUTH_PASS_FILE,
    /// or the password in CFGSERVER_RUN_AUTH_PASS] [default: requirepass of Redis]
    #[arg(long, value_name = "FILE")]
    auth_pass_file: Option<PathBuf>,
    /// Forward TCP connections from this address to the current primary, for clients without Sentinel support
    #[arg(long, value_name = "[IP]:PORT", value_parser = listen_address)]
    primary_listen: Option<SocketAddr>,
    /// Maximum number of forwarded connections
    #[arg(long, value_name = "COUNT", default_value = "10000")]
    connections_max: BoundedInt<1, 1_000_000>,
    /// Serve /ready (the primary, or a replica that could be promoted) and /live at this address
    #[arg(long, value_name = "[IP]:PORT", value_parser = listen_address)]
    http_listen: Option<SocketAddr>,
    /// Time between SIGTERM and SIGKILL. Half of it is for the switchover, and half for Redis to save its data
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration_arg)]
    grace_period: DurationMs,
    #[command(flatten)]
    nodes: NodesArgs,
    #[command(flatten)]
    log: LogArgs,
    /// The command that starts Redis or Valkey
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<String>,
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let on_all = |port| SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
    let address = text.strip_prefix(':').and_then(|port| port.parse().ok()).map(on_all);
    let address = address.or_else(|| text.parse().ok());
    address.ok_or_else(|| "expected :PORT or IP:PORT, such as :6380".to_owned())
}

pub(super) fn read(mut line: RunArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    let redis = RedisCommand::read(line.command)?;
    let place = |option: &str, text: &str, port: u16| {
        let place = HostPort::parse_with_default_port(text, port);
        place.map_err(|fault| UsageError::misused(format!("--{option}: {fault}")))
    };
    let name = place("name", &line.name, redis.port())?;
    if let Some(outside) = &line.outside_address {
        line.set.push((cfgserver_model::settings::OUTSIDE.name.to_owned(), format!("{name}={outside}")));
    }
    let first = line.first.map(|first| place("first", &first, name.port)).transpose()?;
    let members = line.members.iter().map(|member| place("members", member, name.port));
    let members = members.collect::<Result<_, _>>()?;
    let mut environment = PrefixedEnv::read("CFGSERVER_RUN_", variables.clone())?;
    let password_file = line.auth_pass_file.or(environment.take("AUTH_PASS_FILE").map(PathBuf::from));
    let password = environment.password(password_file.clone(), "auth-pass-file", "AUTH_PASS")?;
    if line.auth_user.is_some() && password.is_none() {
        return Err(UsageError::misused("--auth-user needs a password: --auth-pass-file"));
    }
    let (to_nodes, tls) = std::mem::take(&mut line.nodes.tls).clients(redis.uses_tls())?;
    let from_environment = PrefixedEnv::read(NODES, variables.clone())?.take("_PASSWORD_FILE").map(PathBuf::from);
    let node_password_file = line.nodes.node_password_file.clone().or(from_environment);
    let (mut nodes, _) = nodes_of_service(line.nodes, variables)?;
    nodes.login.tls = to_nodes;
    let config = RunConfig {
        group: line.group,
        node_password: Password { initial: nodes.login.password.clone(), file: node_password_file },
        nodes,
        name,
        first,
        members,
        settings: line.set,
        announces_hostnames: line.announce_hostnames,
        forget_after_ms: line.forget_after,
        user: line.auth_user.unwrap_or_default(),
        has_private_password: password.is_some(),
        password: Password { initial: password.or_else(|| redis.password()), file: password_file },
        managed: ManagedUsers::default(),
        tls,
        primary_listen: line.primary_listen,
        connections_max: line.connections_max.get() as usize,
        http_listen: line.http_listen,
        grace_ms: line.grace_period,
        redis,
    };
    Ok(Invocation::tool(move || {
        // A single thread is enough, as for Redis: every ready instance forwards clients, which spreads the load.
        let mut runtime = runtime::Builder::new_current_thread();
        Ok(run_service(&mut runtime, line.log.log_level, line.log.log_format, async {
            if config.primary_listen.is_some() {
                open_files::raise_open_files(2 * config.connections_max);
            }
            cfgserver_supervisor::run(&config).await
        }))
    }))
}
