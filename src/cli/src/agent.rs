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

use super::run::{StopSignals, cannot_start, print, run_on};
use crate::{EXIT_CANNOT_START, EXIT_OK, Invocation, UsageError};

const CONFIG: &str = "CFGSERVER_AGENT_CONFIG";
const LOG_LEVEL: &str = "CFGSERVER_AGENT_LOG_LEVEL";
const LOG_FORMAT: &str = "CFGSERVER_AGENT_LOG_FORMAT";

pub(super) const HELP: &str = r#"Example of a configuration file:

  nodes = ["10.0.0.1:26379", "10.0.0.2:26379", "10.0.0.3:26379"]   # all nodes, at their --listen ports
  state-dir = "/var/lib/cfgserver-agent"   # one per agent [default: cfgserver-agent beside this file]
  # user = "proxy-agent"                   # if the nodes ask for a login [default: the default user]
  # tls = true                             # speak TLS with the nodes; also tls-cert-file, tls-key-file, tls-name
  # tls-ca-cert-file = "/etc/cfgserver-agent/ca.crt"
  # password-file = "/etc/cfgserver-agent/password"   # read again when a node refuses the password
  # region = "nj"                          # from whose replicas bdrp reads [default: that of this host's address]

  [proxy]
  kind = "nutcracker"                      # or "bdrp", "netease"
  template = "/etc/nutcracker/nutcracker.yml"
  restart = ["systemctl", "restart", "nutcracker"]
  names = true                             # a new primary needs no restart, by names in /etc/hosts [default: false]
  # hosts = "/etc/hosts"                   # the hosts file of the proxy
  # run = ["nutcracker", "-c", "{file}", "-o", "/tmp/nc.log"]   # instead of restart: the agent runs the proxy
  # stats = "127.0.0.1:22222"              # its statistics; false: none [default: as in run, or this]
  # output = "/run/nutcracker.yml"         # the file that the proxy reads [default: the template]
  # clients-file = "/etc/bdrp/clients"     # bdrp: whom it serves, from clients in the fleet file; start bdrp with -w and this path
  # check = ["nutcracker", "-t", "-c", "{file}"]   # checks a new file; [] for no check [default: this for nutcracker, else none]

  [groups]                                 # server = group, where the names differ
  shard-a = "orders-1"
  "users/shard-b" = "users-2"              # pool/server, if other pools have a server of that name too

  [pools]                                  # pool of the file = pool of the cluster, where the names differ
  sessions = false                         # follows none
  # follow = false                         # only the pools that are named here follow one
  # allow-key-moves = ["users"]            # pools whose keys may move when they begin to follow
  # users-read = { pool = "users", reads = true }   # replicas in place of primaries; or-primary = true: the primary if there is none
  # for-reads = ["old-read"]               # pools of replicas, whose addresses stay

  [hook]                                   # instead of [proxy], or in addition
  command = ["/usr/local/bin/on-change"]   # reads one JSON document from standard input for each change
  groups = ["orders-1"]                    # [default: those of the proxy's file; required without one]
  timeout-ms = 10000                       # 1 to 3600000

  [pace]
  debounce-ms = 30           # a change is applied when no other one followed for this time, up to 60000,
  debounce-max-ms = 200      # or at the latest after this time, up to 60000; for coordinated failovers after 2 seconds
  restart-pause-ms = 1000    # shortest pause between two restarts of the proxy; this and the next one up to 3600000
  settle-ms = 5000           # changed replicas (bdrp: all changes) are applied when they lasted this long
  refresh-ms = 10000         # interval at which all groups are looked up again, 100 to 3600000

Further keys: cluster (follow only the cluster with this cluster_id; a new id makes the agent change over), log-level,
log-format. Relative paths are relative to the folder of the file.

Environment: CFGSERVER_AGENT_CONFIG, CFGSERVER_AGENT_LOG_LEVEL, CFGSERVER_AGENT_LOG_FORMAT. Options win over the
environment, the environment wins over the file.

Exit codes: 0 success (status: up to date), 1 cannot start (status: not up to date), 64 invalid command line."#;

#[derive(Debug, Args)]
pub(super) struct AgentArgs {
    #[command(subcommand)]
    verb: Option<AgentSubcommand>,
    /// Configuration file of the agent, in TOML
    #[arg(long, value_name = "FILE", global = true)]
    config: Option<PathBuf>,
    /// Log level [default: log-level of the file, or info]
    #[arg(long, value_name = "LEVEL", global = true)]
    log_level: Option<LogLevel>,
    /// Format of the log [default: log-format of the file, or text]
    #[arg(long, value_name = "FORMAT", global = true)]
    log_format: Option<LogFormat>,
}

#[derive(Debug, Subcommand)]
pub enum AgentSubcommand {
    /// Show the state of the agent with this configuration; exit code 0 if it is up to date, else 1
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Check the configuration, and print it with all defaults and with the group of each server
    Check,
    /// Hand the proxy back after the agent was stopped: plain addresses in its file, and no names in the hosts file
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
    runtime.worker_threads(2).thread_name("cfgserver-agent");
    run_on(&mut runtime, config.log_level, config.log_format, async {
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
    text.push_str("\n# Followed groups:\n");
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
        "{}: {} not follow any group of the cluster",
        config.file.display(),
        count_with_verb(followed.unmatched as u64, "server", ["does", "do"])
    );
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
        serde_json::from_str(&text).context("the status was written by another version of the agent")?;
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
