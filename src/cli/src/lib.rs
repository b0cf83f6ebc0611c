//! The command line: parses arguments, environment and configuration file into one validated value,
//! and runs it.
//!
//! [`read`] opens no socket or data directory, starts no task and logs nothing. It reads only
//! configuration files and secret files. The operator subcommands are in `cfgserver_ctl`. Only the binary
//! and tests may depend on this crate.

mod agent;
mod backup;
mod changes;
mod check;
mod client_file;
mod completions;
mod error;
mod file;
mod fleet;
mod help;
mod import;
mod init;
mod keeper;
mod layer;
mod log_args;
mod manage;
mod manual;
mod nodes;
mod own_entry;
mod peers;
mod prepare;
mod recovery;
mod reset_password;
mod run;
mod serve;
mod snapshot;
mod supervisor;
mod tls;
mod to_toml;

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

pub use agent::AgentSubcommand;
use cfgserver_agent::Config;
use cfgserver_ctl as ctl;
use cfgserver_ctl::changes::{BalanceOptions, FailoverOptions, ForgetProxyOptions, UndrainOptions};
use cfgserver_ctl::fleet_file::PlanOptions;
use cfgserver_ctl::history::HistoryOptions;
use cfgserver_ctl::lost::LostOptions;
use cfgserver_ctl::merge::MergeOptions;
use cfgserver_ctl::redis_config::ConfigOptions;
use cfgserver_ctl::split::SplitOptions;
use cfgserver_ctl::status::Screen;
use cfgserver_ctl::status::StatusOptions;
use cfgserver_node::ServeConfig;
pub use check::ConfigDraft;
use clap::{Parser, Subcommand};
use clap_complete::Shell;
pub use error::UsageError;
pub use layer::{BoundedInt, Layer, YesNo};
pub use peers::Peers;
pub use run::run;

use crate::nodes::{MutationArgs, QueryArgs};
use crate::recovery::RecoverOptions;

/// The process environment, as name-value pairs.
type EnvVars = Vec<(OsString, OsString)>;

/// Exit code for success.
pub const EXIT_OK: u8 = 0;
/// Exit code when the program cannot start, for example because settings contradict each other, a file cannot be read, or a
/// port is in use.
pub const EXIT_CANNOT_START: u8 = 1;
/// Exit code for an invalid command line.
pub const EXIT_USAGE: u8 = 64;
/// Exit code after a failure that a restart may mend, such as a missing address, or one that leaves a node's state unknown.
pub const EXIT_FATAL: u8 = 70;

const ABOUT: &str = "High availability for Redis and Valkey: a replacement for Redis Sentinel";

const AFTER_HELP: &str = "The options of serve and check-config can also be set in the environment \
(CFGSERVER_NODE_ID for --node-id) and in the file given with --config (node-id = 1). The command line overrides the \
environment, which overrides the file.";

const COMPLETIONS_HELP: &str = "\
To install completions (the Debian package already includes them):
  cfgserver completions bash > /etc/bash_completion.d/cfgserver
  cfgserver completions zsh > /usr/local/share/zsh/site-functions/_cfgserver
  cfgserver completions fish > /etc/fish/completions/cfgserver.fish";

#[derive(Debug, Parser)]
#[command(name = "cfgserver", version, about = ABOUT, after_help = AFTER_HELP)]
struct CommandLine {
    #[command(subcommand)]
    verb: CliSubcommand,
}

#[derive(Debug, Subcommand)]
enum CliSubcommand {
    /// Write the files of a new cluster
    #[command(after_help = init::HELP)]
    Init(init::InitArgs),
    /// Add, show and change groups: a primary and its replicas
    #[command(subcommand, after_help = ctl::manage::group::HELP)]
    Group(manage::GroupVerb),
    /// Add and remove a group's replicas
    #[command(subcommand, after_help = ctl::manage::replica::HELP)]
    Replica(manage::ReplicaVerb),
    /// List, add, remove and replace the nodes
    #[command(subcommand, after_help = ctl::manage::node::HELP)]
    Node(manage::NodeVerb),
    /// Rotate the passwords of Redis, and declare its users
    #[command(subcommand, after_help = ctl::manage::password::HELP)]
    Password(manage::PasswordVerb),
    /// Add, remove and list the users of the nodes
    #[command(subcommand, after_help = ctl::manage::user::HELP)]
    User(manage::UserVerb),
    /// Send any request to a node, like redis-cli, but with the access of the other commands
    #[command(after_help = ctl::call::HELP)]
    Call(Box<MutationArgs<ctl::call::CallOptions>>),
    /// Run a node
    #[command(after_help = AFTER_HELP)]
    Serve(Box<Layer>),
    /// Validate the `serve` configuration and print it, including defaults
    #[command(after_help = AFTER_HELP)]
    CheckConfig(Box<Layer>),
    /// Run a Redis or Valkey instance in the role that the nodes give it, in a container or a service
    #[command(after_help = supervisor::HELP)]
    Run(Box<supervisor::RunArgs>),
    /// Keep a proxy's configuration file up to date, for proxies without Sentinel support
    #[command(after_help = agent::HELP)]
    Agent(Box<agent::AgentArgs>),
    /// Store the replication backlog on disk, for replicas in other regions
    #[command(after_help = keeper::HELP)]
    Keeper(Box<keeper::KeeperArgs>),
    /// Import groups from a sentinel.conf or a running Redis Sentinel
    #[command(after_help = import::HELP)]
    Import(Box<import::ImportArgs>),
    /// Show the health of groups, hosts, pools and nodes
    #[command(after_help = ctl::status::HELP)]
    Status(Box<QueryArgs<StatusOptions>>),
    /// Show, pause, resume or cancel maintenance operations
    #[command(after_help = changes::HELP)]
    Maintenance(Box<changes::ChangesArgs>),
    /// Promote a replica to be a group's new primary
    #[command(after_help = ctl::changes::FAILOVER_HELP)]
    Failover(Box<MutationArgs<FailoverOptions>>),
    /// Hand a group's primary role over to a replica, without losing writes
    #[command(after_help = ctl::changes::SWITCHOVER_HELP)]
    Switchover(Box<MutationArgs<FailoverOptions>>),
    /// Move primaries off hosts before a reboot
    #[command(after_help = ctl::changes::DRAIN_HELP)]
    Drain(Box<changes::DrainArgs>),
    /// Rebalance primaries across hosts and zones
    #[command(after_help = ctl::changes::BALANCE_HELP)]
    Balance(Box<MutationArgs<BalanceOptions>>),
    /// Show replication lag by region, and move primaries between regions
    #[command(after_help = changes::REGION_HELP)]
    Region(Box<changes::RegionArgs>),
    /// Show replication lag and conflicts of joined (active-active) pools
    #[command(after_help = ctl::changes::JOINED_HELP)]
    Joined(Box<MutationArgs<ctl::changes::JoinedOptions>>),
    /// Manage a Redis Cluster: promote replicas, migrate slots, replace nodes, recover a lost majority
    #[command(subcommand, after_help = ctl::changes::REDIS_CLUSTER_HELP)]
    RedisCluster(changes::RedisClusterSubcommand),
    /// End a drain and move the host's primaries back
    #[command(after_help = ctl::changes::DRAIN_HELP)]
    Undrain(Box<MutationArgs<UndrainOptions>>),
    /// Remove a decommissioned proxy from the proxy list
    #[command(after_help = ctl::changes::FORGET_PROXY_HELP)]
    ForgetProxy(Box<MutationArgs<ForgetProxyOptions>>),
    /// Show the audit log: who changed what, when and why, and how long each failover or switchover took
    #[command(after_help = ctl::history::HELP)]
    History(Box<QueryArgs<HistoryOptions>>),
    /// Show writes lost in failovers
    #[command(after_help = ctl::lost::HELP)]
    Lost(Box<QueryArgs<LostOptions>>),
    /// Let paused primaries take writes, when the hosts of most nodes are down
    #[command(after_help = ctl::release::HELP)]
    Release(Box<QueryArgs<ctl::release::ReleaseOptions>>),
    /// Show settings that differ between Redis instances
    #[command(after_help = ctl::redis_config::HELP)]
    RedisConfig(Box<QueryArgs<ConfigOptions>>),
    /// Show what a fleet file would change
    #[command(after_help = ctl::fleet_file::HELP)]
    Plan(Box<QueryArgs<PlanOptions>>),
    /// Apply a fleet file to the cluster
    #[command(after_help = ctl::fleet_file::HELP)]
    Apply(Box<changes::ApplyArgs>),
    /// Print the fleet file entries that split a pool into more groups
    #[command(after_help = ctl::split::HELP)]
    Split(Box<QueryArgs<SplitOptions>>),
    /// Print the fleet file entries that merge a pool into fewer groups
    #[command(after_help = ctl::merge::HELP)]
    Merge(Box<QueryArgs<MergeOptions>>),
    /// Export the groups as a sentinel.conf or a fleet file, without passwords
    #[command(after_help = import::EXPORT_HELP)]
    Export(Box<import::ExportArgs>),
    /// Save the keys of a group or a pool as RDB files
    #[command(after_help = ctl::snapshot::HELP)]
    Snapshot(Box<QueryArgs<ctl::snapshot::SnapshotOptions>>),
    /// Back up the cluster state, including all passwords, but no Redis keys
    #[command(after_help = backup::HELP)]
    Backup(Box<backup::BackupArgs>),
    /// Create the data directory of a new cluster from a backup
    #[command(after_help = backup::HELP)]
    Restore(Box<backup::RestoreArgs>),
    /// Turn a surviving node into a single-node cluster after permanently losing the majority
    #[command(after_help = recovery::RECOVER_HELP)]
    Recover(RecoverOptions),
    /// Reset a lost password; requires access to the data directory of a running node
    #[command(after_help = reset_password::HELP)]
    ResetPassword(reset_password::ResetPasswordArgs),
    /// Simulate thousands of Redis instances, for benchmarks and capacity planning
    #[command(after_help = fleet::HELP)]
    FakeFleet(fleet::FakeFleetArgs),
    /// Print a shell completion script
    #[command(after_help = COMPLETIONS_HELP)]
    Completions {
        /// Shell to generate completions for
        shell: Shell,
    },
    /// Generate man pages
    Man {
        /// Output directory; created if it does not exist
        #[arg(value_name = "FOLDER")]
        folder: PathBuf,
    },
}

/// The action selected by the command line, with its validated configuration.
#[derive(Debug)]
pub enum Invocation {
    Serve(Box<ConfigDraft>),
    /// Run the agent, or one of its subcommands.
    Agent(Option<AgentSubcommand>, Box<Config>),
    /// Run a subcommand that does not start a node in this process.
    Tool(Tool),
    /// Print a node's effective configuration and its warnings.
    Check(Box<ServeConfig>),
    /// Print this text, such as the help or the version, and exit.
    Print(String),
}

/// A subcommand that is ready to run. The closure returns the exit code.
pub struct Tool(Box<dyn FnOnce() -> anyhow::Result<u8>>);

impl fmt::Debug for Tool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tool")
    }
}

impl Invocation {
    fn tool(run: impl FnOnce() -> anyhow::Result<u8> + 'static) -> Self {
        Self::Tool(Tool(Box::new(run)))
    }
}

/// Parses the arguments (the first is the program name), the environment and the files they name
/// into an invocation.
pub fn read(
    argv: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Invocation, UsageError> {
    let argv: Vec<OsString> = argv.into_iter().collect();
    let line = match CommandLine::try_parse_from(&argv) {
        Ok(line) => line,
        Err(error) => {
            // Parse again with the overview of all commands, which only help and error texts need.
            let error = help::program().try_get_matches_from(&argv).err().unwrap_or(error);
            return match error.use_stderr() {
                false => Ok(Invocation::Print(help::fitted(error.to_string(), Screen::of_stdout()))),
                true => Err(help::usage_error(&error, &argv)),
            };
        }
    };
    let environment: EnvVars = environment.into_iter().collect();
    match line.verb {
        CliSubcommand::Init(line) => Ok(Invocation::tool(move || line.run())),
        CliSubcommand::Group(verb) => verb.read(environment),
        CliSubcommand::Replica(verb) => verb.read(environment),
        CliSubcommand::Node(verb) => verb.read(environment),
        CliSubcommand::Password(verb) => verb.read(environment),
        CliSubcommand::User(verb) => verb.read(environment),
        CliSubcommand::Call(line) => line.read(environment, ctl::call::run),
        CliSubcommand::Serve(flags) => Ok(Invocation::Serve(file::load_draft(*flags, environment)?.into())),
        CliSubcommand::CheckConfig(flags) => check_config(file::load_draft(*flags, environment)?),
        CliSubcommand::Run(line) => supervisor::read(*line, environment),
        CliSubcommand::Agent(line) => agent::read(*line, environment),
        CliSubcommand::Keeper(line) => keeper::read(*line, environment),
        CliSubcommand::Import(line) => import::read_import(*line, environment),
        CliSubcommand::Status(line) => line.read(environment, ctl::status::run),
        CliSubcommand::Maintenance(line) => changes::read(*line, environment),
        CliSubcommand::Failover(line) => line.read(environment, ctl::changes::failover),
        CliSubcommand::Switchover(line) => line.read(environment, ctl::changes::switchover),
        CliSubcommand::Drain(line) => changes::read_drain(*line, environment),
        CliSubcommand::Balance(line) => line.read(environment, ctl::changes::balance),
        CliSubcommand::Region(line) => changes::read_region(*line, environment),
        CliSubcommand::Joined(line) => line.read(environment, ctl::changes::joined),
        CliSubcommand::RedisCluster(verb) => changes::read_redis_cluster(verb, environment),
        CliSubcommand::Undrain(line) => line.read(environment, ctl::changes::undrain),
        CliSubcommand::ForgetProxy(line) => line.read(environment, ctl::changes::forget_proxy),
        CliSubcommand::History(line) => line.read(environment, ctl::history::run),
        CliSubcommand::Lost(line) => line.read(environment, ctl::lost::run),
        CliSubcommand::Release(line) => line.read(environment, ctl::release::run),
        CliSubcommand::RedisConfig(line) => line.read(environment, ctl::redis_config::run),
        CliSubcommand::Plan(line) => line.read(environment, ctl::fleet_file::plan),
        CliSubcommand::Apply(line) => changes::read_apply(*line, environment),
        CliSubcommand::Split(line) => line.read(environment, ctl::split::run),
        CliSubcommand::Merge(line) => line.read(environment, ctl::merge::run),
        CliSubcommand::Export(line) => import::read_export(*line, environment),
        CliSubcommand::Snapshot(line) => snapshot::read(*line, environment),
        CliSubcommand::Backup(line) => backup::read_backup(*line, environment),
        CliSubcommand::Restore(line) => backup::read_restore(*line, environment),
        CliSubcommand::Recover(options) => Ok(Invocation::tool(move || recovery::recover(&options))),
        CliSubcommand::ResetPassword(line) => reset_password::read(line, &environment),
        CliSubcommand::FakeFleet(line) => fleet::read(line),
        CliSubcommand::Completions { shell } => Ok(Invocation::Print(completions::script(shell))),
        CliSubcommand::Man { folder } => Ok(Invocation::tool(move || manual::write(&folder).map(|()| EXIT_OK))),
    }
}

fn check_config(draft: ConfigDraft) -> Result<Invocation, UsageError> {
    match draft.resolve() {
        Ok(config) => Ok(Invocation::Check(config.into())),
        Err(fault) if draft.has_data_directory() => Ok(Invocation::tool(move || {
            let remark = format!("only a node with data starts with these options: {fault}");
            run::print_warnings(draft.config.warnings().into_iter().chain([remark]));
            Ok(run::print(&to_toml::draft_to_toml(&draft)))
        })),
        Err(fault) => Err(fault.into()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use cfgserver_node::BootstrapMode;

    use super::*;

    fn argv(words: &[&str]) -> Vec<OsString> {
        std::iter::once("cfgserver").chain(words.iter().copied()).map(OsString::from).collect()
    }

    fn refused(words: &[&str]) -> UsageError {
        read(argv(words), []).expect_err("should be refused")
    }

    #[test]
    fn serve_needs_no_options() {
        let Ok(Invocation::Serve(draft)) = read(argv(&["serve"]), []) else {
            panic!("refused");
        };
        let config = draft.config;
        assert_eq!(config.node_id, 1);
        assert_eq!(config.listen.to_string(), "127.0.0.1:26379");
        assert_eq!(config.bootstrap, BootstrapMode::SingleNode);
    }

    #[test]
    fn an_invalid_command_line_is_a_usage_error() {
        for words in [
            &["serve", "--port", "1"][..],
            &["serve", "--node-id", "0"],
            &["serve", "--node-id", "one"],
            &["serve", "--listen", "localhost"],
            &["serve", "--peers", "1:a"],
            &["serve", "--strict-sentinel", "maybe"],
            &["serve", "--read-policy", "stale"],
            &["serve", "--run-scripts", "never"],
            &["serve", "--connections-max", "3"],
            &["serve", "extra"],
            &["dance"],
            &["agent"],
            &["agent", "status", "--jason"],
            &["agent", "--config", "a", "dance"],
            &["agent", "--config", "a", "--node-id", "1"],
            &[],
        ] {
            let refusal = refused(words);
            assert_eq!(refusal.code, EXIT_USAGE, "{words:?}: {refusal}");
        }
    }

    #[test]
    fn help_teaches_dry_run_instead_of_check_and_every_yes_has_a_short_form() {
        fn visit(command: &clap::Command, found: &mut Vec<String>) {
            for option in command.get_arguments() {
                let name = command.get_name();
                match option.get_long() {
                    Some("check") => panic!("{name} teaches --check"),
                    Some("dry-run") => {}
                    Some("yes") => assert_eq!(option.get_short(), Some('y'), "{name}"),
                    Some("node") => assert!(option.get_aliases().unwrap().contains(&"host"), "{name}"),
                    _ => continue,
                }
                found.push(format!("{name} --{}", option.get_long().unwrap()));
            }
            command.get_subcommands().for_each(|command| visit(command, found));
        }
        let mut found = Vec::new();
        visit(&<CommandLine as clap::CommandFactory>::command(), &mut found);
        for expected in ["apply --dry-run", "import --dry-run", "drain --yes", "status --node"] {
            assert!(found.iter().any(|one| one == expected), "{expected}");
        }
    }

    #[test]
    fn help_and_version_go_to_standard_output() {
        for words in [&["--version"][..], &["--help"], &["serve", "--help"], &["agent", "--help"]] {
            let Ok(Invocation::Print(text)) = read(argv(words), []) else {
                panic!("{words:?} refused");
            };
            assert!(text.contains("cfgserver"), "{text}");
        }
        let Ok(Invocation::Print(version)) = read(argv(&["--version"]), []) else {
            panic!("refused");
        };
        assert_eq!(version.trim(), concat!("cfgserver ", env!("CARGO_PKG_VERSION")));
    }

    #[test]
    fn check_config_prints_the_effective_configuration() {
        let Ok(Invocation::Check(config)) = read(argv(&["check-config", "--node-id", "7"]), []) else {
            panic!("refused");
        };
        let text = to_toml::to_toml(&config);
        assert!(text.contains("node-id = 7\n"), "{text}");
    }

    #[test]
    fn options_of_the_agent_win_over_the_environment() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "nodes = [\"a:1\"]\nlog-level = \"warn\"\n[hook]\ncommand = [\"x\"]\ngroups = [\"g\"]\n";
        std::fs::write(file.path(), text).unwrap();
        let there = file.path().as_os_str().to_owned();
        let agent = |words: &[&str], variables: Vec<(&str, OsString)>| {
            let variables = variables.into_iter().map(|(name, value)| (name.into(), value));
            match read(argv(words), variables) {
                Ok(Invocation::Agent(None, config)) => Ok(config),
                Ok(other) => panic!("{other:?}"),
                Err(refusal) => Err(refusal.to_string()),
            }
        };
        let named = ("CFGSERVER_AGENT_CONFIG", there.clone());
        let config = agent(&["agent"], vec![named.clone()]).unwrap();
        assert_eq!(config.log_level, cfgserver_io::telemetry::LogLevel::Warn);
        let louder = ("CFGSERVER_AGENT_LOG_LEVEL", "debug".into());
        let config = agent(&["agent"], vec![named.clone(), louder.clone()]).unwrap();
        assert_eq!(config.log_level, cfgserver_io::telemetry::LogLevel::Debug);
        let words = ["agent", "--config", there.to_str().unwrap(), "--log-level", "error"];
        let config = agent(&words, vec![("CFGSERVER_AGENT_CONFIG", "/none".into()), louder]).unwrap();
        assert_eq!(config.log_level, cfgserver_io::telemetry::LogLevel::Error);
        let wrong = ("CFGSERVER_AGENT_LOG_FORMAT", "xml".into());
        let refusal = agent(&["agent"], vec![named, wrong]).unwrap_err();
        assert_eq!(refusal, "cfgserver: CFGSERVER_AGENT_LOG_FORMAT: 'xml' is not one of text, json");
        let refusal = agent(&["agent", "--config", "/none"], vec![]).unwrap_err();
        assert!(refusal.starts_with("cfgserver: cannot read /none: "), "{refusal}");
    }

    #[test]
    fn options_of_the_agent_may_precede_or_follow_its_subcommand() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "nodes = [\"a:1\"]\n[hook]\ncommand = [\"x\"]\ngroups = [\"g\"]\n").unwrap();
        let there = file.path().to_str().unwrap();
        for words in
            [&["agent", "status", "--config", there, "--json"][..], &["agent", "--config", there, "status", "--json"]]
        {
            let invocation = read(argv(words), []);
            let json = matches!(invocation, Ok(Invocation::Agent(Some(AgentSubcommand::Status { json: true }), _)));
            assert!(json, "{invocation:?}");
        }
        let invocation = read(argv(&["agent", "check", "--config", there]), []);
        assert!(matches!(invocation, Ok(Invocation::Agent(Some(AgentSubcommand::Check), _))), "{invocation:?}");
    }

    #[test]
    fn a_file_without_an_end_is_refused_by_every_command() {
        for words in [&["check-config", "--config", "/dev/zero"], &["agent", "--config", "/dev/zero"]] {
            assert!(refused(words).to_string().contains("/dev/zero: the file is larger than 1 MiB"), "{words:?}");
        }
        let client_file = [("CFGSERVER_CLIENT_CONFIG".into(), "/dev/zero".into())];
        assert!(read(argv(&["status"]), client_file).unwrap_err().to_string().contains("larger than 1 MiB"));
        let folder = tempfile::tempdir().unwrap();
        for (words, expected) in [
            (&["plan", "/dev/zero"][..], "larger than 8 MiB"),
            (&["import", "/dev/zero"], "larger than 16 MiB"),
            (&["import", "--format", "toml", "/dev/zero"], "larger than 16 MiB"),
            (&["restore", "/dev/zero", "--data-dir", folder.path().to_str().unwrap()], "cannot be restored"),
        ] {
            let Invocation::Tool(Tool(tool)) = read(argv(words), []).unwrap() else { panic!("{words:?}") };
            let refusal = format!("{:#}", tool().unwrap_err());
            assert!(refusal.contains(expected), "{words:?}: {refusal}");
        }
    }

    #[test]
    fn contradicting_options_are_refused_in_one_line() {
        let refusal = refused(&["check-config", "--peers", "1=127.0.0.1:26379", "--join", "127.0.0.1:5"]);
        assert_eq!(refusal.code, EXIT_CANNOT_START);
        assert_eq!(refusal.to_string().lines().count(), 1, "{refusal}");
    }
}
