//! Options and help of `cfgserver agent`, and its subcommands. The agent has a configuration file of its own.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Context;
use cfgserver_agent::follow::read_password;
use cfgserver_agent::output::{check_mapping, missing_programs};
use cfgserver_agent::state::{is_running, read_status};
use cfgserver_agent::status::AgentStatus;
use cfgserver_agent::{Agent, Config, open_state};
use cfgserver_io::clock::Clock;
use cfgserver_io::telemetry::{LogFormat, LogLevel};
use cfgserver_model::text::count_with_verb;
use clap::{Args, Subcommand, ValueEnum};
use tokio::runtime;
use tracing::{info, warn};

use super::run::{StopSignals, cannot_start, print, run_service};
use crate::{EXIT_CANNOT_START, EXIT_OK, Invocation, UsageError};

const CONFIG: &str = "CFGSERVER_AGENT_CONFIG";
const LOG_LEVEL: &str = "CFGSERVER_AGENT_LOG_LEVEL";
const LOG_FORMAT: &str = "CFGSERVER_AGENT_LOG_FORMAT";

pub(super) const HELP: &str = r#"Example configuration file:

  nodes = ["10.0.0.1:26379", "10.0.0.2:26379", "10.0.0.3:26379"]   # all nodes, with their --listen ports
  state-dir = "/var/lib/cfgserver-agent"   # one per agent [default: cfgserver-agent next to this file]
  # user = "proxy-agent"                   # if the nodes require authentication [default: the default user]
  # tls = true                             # use TLS to connect to the nodes; see also tls-cert-file, tls-key-file, tls-name
  # tls-ca-cert-file = "/etc/cfgserver-agent/ca.crt"
  # password-file = "/etc/cfgserver-agent/password"   # reloaded when a node rejects the password
  # region = "nj"                          # bdrp reads from the replicas in this region [default: the region of this host's address]

  [proxy]
  kind = "nutcracker"                      # or "bdrp", "netease"
  template = "/etc/nutcracker/nutcracker.yml"
  restart = ["systemctl", "restart", "nutcracker"]
  names = true                             # use names in /etc/hosts, so that a new primary needs no restart [default: false]
  # hosts = "/etc/hosts"                   # the proxy's hosts file
  # run = ["nutcracker", "-c", "{file}", "-o", "/tmp/nc.log"]   # instead of restart: the agent runs the proxy
  # stats = "127.0.0.1:22222"              # the proxy's stats address, or false for none [default: taken from run, or this value]
  # output = "/run/nutcracker.yml"         # the file that the proxy reads [default: the template]
  # clients-file = "/etc/bdrp/clients"     # bdrp: client allowlist, from clients in the fleet file; start bdrp with -w and this path
  # check = ["nutcracker", "-t", "-c", "{file}"]   # validates a new file; [] to disable [default: this for nutcracker, otherwise none]

  [groups]                                 # server = group, where the names differ
  shard-a = "orders-1"
  "users/shard-b" = "users-2"              # pool/server, if other pools have a server with the same name

  [pools]                                  # pool in the proxy's file = pool in the cluster, where the names differ
  sessions = false                         # tracks no pool in the cluster
  # follow = false                         # only the pools listed here track a pool in the cluster
  # allow-key-moves = ["users"]            # pools whose keys may be remapped when tracking starts
  # users-read = { pool = "users", reads = true }   # use replicas instead of primaries; or-primary = true falls back to the primary
  # for-reads = ["old-read"]               # pools of replicas whose addresses are left unchanged

  [hook]                                   # instead of, or in addition to, [proxy]
  command = ["/usr/local/bin/on-change"]   # receives one JSON document on standard input for each change
  groups = ["orders-1"]                    # [default: the groups in the proxy's file; required if there is none]
  timeout-ms = 10000                       # 1 to 3600000

  [pace]
  debounce-ms = 30           # apply a change after this long without further changes; up to 60000
  debounce-max-ms = 200      # maximum delay of a change (2 seconds for switchovers); up to 60000
  restart-pause-ms = 1000    # minimum interval between proxy restarts; up to 3600000
  settle-ms = 5000           # apply replica changes (bdrp: all changes) once they have lasted this long; up to 3600000
  refresh-ms = 10000         # interval between lookups of all groups; 100 to 3600000

Other keys: cluster (track only the cluster with this cluster_id; change the id to move the agent to another cluster), log-level,
log-format. Relative paths are resolved against the directory of the file.

Environment: CFGSERVER_AGENT_CONFIG, CFGSERVER_AGENT_LOG_LEVEL, CFGSERVER_AGENT_LOG_FORMAT. The command line overrides the environment,
which overrides the file.

Exit codes: 0 success (status: up to date), 1 cannot start (status: not up to date), 64 invalid command line."#;

#[derive(Debug, Args)]
pub(super) struct AgentArgs {
    #[command(subcommand)]
    verb: Option<AgentSubcommand>,
    /// Agent configuration file (TOML)
    #[arg(long, value_name = "FILE", global = true)]
    config: Option<PathBuf>,
    /// Log level [default: log-level in the file, or info]
    #[arg(long, value_name = "LEVEL", global = true)]
    log_level: Option<LogLevel>,
    /// Log format [default: log-format in the file, or text]
    #[arg(long, value_name = "FORMAT", global = true)]
    log_format: Option<LogFormat>,
}

#[derive(Debug, Subcommand)]
pub enum AgentSubcommand {
    /// Show the agent's status; exits with 0 if it is up to date, otherwise 1
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Validate the configuration and print it, including defaults and each server's group
    Check,
    /// Release the proxy after stopping the agent: restore plain addresses in its file and remove the names from the hosts file
    Release,
}

/// Loads the agent's configuration file, named by `--config` or the environment, and applies the
/// log overrides.
pub(super) fn read(
    mut line: AgentArgs,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Invocation, UsageError> {
    for (name, value) in environment {
        if value.is_empty() {
            continue;
        }
        match name.to_str() {
            Some(CONFIG) => _ = line.config.get_or_insert(value.into()),
            Some(LOG_LEVEL) if line.log_level.is_none() => line.log_level = Some(keyword(LOG_LEVEL, &value)?),
            Some(LOG_FORMAT) if line.log_format.is_none() => line.log_format = Some(keyword(LOG_FORMAT, &value)?),
            _ => {}
        }
    }
    let Some(path) = line.config else {
        return Err(UsageError::misused(format!(
            "agent needs --config FILE (or {CONFIG}); see cfgserver agent --help"
        )));
    };
    let mut config = Config::load(&path)?;
    config.log_level = line.log_level.unwrap_or(config.log_level);
    config.log_format = line.log_format.unwrap_or(config.log_format);
    Ok(Invocation::Agent(line.verb, Box::new(config)))
}

fn keyword<T: ValueEnum>(variable: &str, value: &OsString) -> Result<T, UsageError> {
    let text = value.to_string_lossy();
    T::from_str(&text, false).map_err(|_| {
        let known = T::value_variants().iter().filter_map(ValueEnum::to_possible_value);
        let known: Vec<String> = known.map(|value| value.get_name().to_owned()).collect();
        UsageError::cannot_start(format!("{variable}: '{text}' is not one of {}", known.join(", ")))
    })
}

/// Runs the agent, or its `check` or `status` subcommand. Returns the exit code.
pub(super) fn run(verb: Option<&AgentSubcommand>, config: &Config) -> u8 {
    let ended = match verb {
        None => return run_agent(config),
        Some(AgentSubcommand::Check) => check(config),
        Some(AgentSubcommand::Release) => release(config),
        Some(AgentSubcommand::Status { json }) => status(config, *json),
    };
    ended.unwrap_or_else(|fault| cannot_start(&fault))
}

fn run_agent(config: &Config) -> u8 {
    let mut runtime = runtime::Builder::new_multi_thread();
    // Delivery and the status file each block a thread while they sync. Lookups and host names must not wait for them.
    runtime.worker_threads(4).thread_name("cfgserver-agent");
    run_service(&mut runtime, config.log_level, config.log_format, async {
        let mut signals = StopSignals::new()?;
        let clock = Clock::start();
        let state = open_state(config)?;
        info!(
            target: "cfgserver::app", config = %config.file.display(), state_dir = %config.state_dir.display(),
            nodes = config.nodes.len(), version = env!("CARGO_PKG_VERSION"), "agent started"
        );
        for fault in missing_programs(config) {
            warn!(target: "cfgserver::app", fault, "a configured command cannot run");
        }
        let agent = Agent::start(config, state, clock).await?;
        let signal = signals.received().await;
        info!(target: "cfgserver::app", signal, "stopping");
        agent.stop().await;
        Ok(EXIT_OK)
    })
}

fn check(config: &Config) -> anyhow::Result<u8> {
    let mut text = config.to_toml();
    text.push_str("\n# Tracked groups:\n");
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let followed = runtime.block_on(check_mapping(config))?;
    for line in followed.lines {
        text.push_str(&format!("# {line}\n"));
    }
    if let Some(file) = &config.password_file {
        read_password(file)?;
    }
    let missing = missing_programs(config);
    anyhow::ensure!(missing.is_empty(), "{}: {}", config.file.display(), missing.join("; "));
    print(&text);
    anyhow::ensure!(
        followed.unmatched == 0,
        "{}: {} not track any group in the cluster",
        config.file.display(),
        count_with_verb(followed.unmatched as u64, "server", ["does", "do"])
    );
    if config.proxy.is_some()
        && let Some(denial) = runtime.block_on(cfgserver_agent::follow::report_denial(config))
    {
        anyhow::bail!("{}: {denial}", config.file.display());
    }
    Ok(EXIT_OK)
}

fn release(config: &Config) -> anyhow::Result<u8> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let lines = runtime.block_on(cfgserver_agent::output::release(config))?;
    print(&(lines.join("\n") + "\n"));
    Ok(EXIT_OK)
}

fn status(config: &Config, json: bool) -> anyhow::Result<u8> {
    let running = is_running(&config.state_dir)?;
    let Some(text) = read_status(&config.state_dir)? else {
        let folder = config.state_dir.display();
        anyhow::bail!("no agent has run yet with state-dir {folder}");
    };
    let mut status: AgentStatus =
        serde_json::from_slice(text.as_bytes()).context("the status was written by another version of the agent")?;
    status.reconfigured = status.config_digest != config.digest();
    let now = Clock::start().wall();
    let code = match status.faults(running, now).is_empty() {
        true => EXIT_OK,
        false => EXIT_CANNOT_START,
    };
    let shown = match json {
        true => status.to_json(running, now),
        false => status.to_text(running, now),
    };
    print(&shown);
    Ok(code)
}
