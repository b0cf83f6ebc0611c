//! Options and help texts of the planned-work subcommands.

use cfgserver_model::{DurationMs, parse_duration};
use clap::Args;

/// The action requested with `cfgserver changes`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangesAction {
    /// Show the remaining planned work.
    Show {
        /// Show only this group.
        group: Option<String>,
        printing: ChangesOutput,
    },
    /// Pause planned work, for the given time or until it is resumed.
    Pause(Option<DurationMs>),
    /// Resume all planned work.
    Resume,
    /// Retry the blocked work of this group.
    ResumeGroup(String),
    /// Cancel this group's planned work: its current instances become the desired ones.
    Cancel(String),
}

/// The output mode of `cfgserver changes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangesOutput {
    /// Print once, as human-readable text.
    Once,
    /// Keep printing updates until no work remains.
    Watch,
    Json,
}

/// Parses a duration argument such as `30m` into milliseconds.
pub fn parse_duration_arg(text: &str) -> Result<DurationMs, String> {
    parse_duration(text).ok_or_else(|| "a number and s, m, h or d is needed, such as 30m".to_owned())
}

pub const FORGET_PROXY_HELP: &str = "\
A proxy whose agent is silent runs on with the addresses that it has. So it needs attention, and no primary that it uses moves by
plan. Take it out when it is gone for good. A proxy that is still there is back with the next report of its agent.

  cfgserver status proxies
  cfgserver forget-proxy 10.1.9.4:22121

Exit codes: 0 forgotten, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct ForgetProxyOptions {
    /// Address of the proxy, as `cfgserver status proxies` shows it
    #[arg(value_name = "ADDRESS")]
    pub(super) address: String,
}

pub const DRAIN_HELP: &str = "\
Moves all primaries away from hosts, without losing writes, and returns when the hosts may be rebooted. The drain ends by
itself when the instances are back in sync; then the hosts get their primaries back.

  cfgserver drain 10.1.0.7 --check
  cfgserver drain 10.1.0.7 --for 1h --reason \"kernel update\" --yes
  cfgserver undrain 10.1.0.7 --wait

Exit codes: 0 the hosts may be rebooted, 2 held: they must not be rebooted yet, 1 refused or failed, 64 invalid command line.";

/// The hosts of a drain.
#[derive(Debug, Args)]
pub struct DrainedHosts {
    /// IP addresses of the hosts, or host names of their instances
    #[arg(value_name = "HOST", required = true)]
    pub(super) hosts: Vec<String>,
    /// When the hosts are expected back, such as 30m or 1h; after that, status complains
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_arg, required_unless_present = "check")]
    pub(super) for_ms: Option<DurationMs>,
}

#[derive(Debug, Args)]
pub struct DrainOptions {
    /// Show what speaks against it and what it costs, and do nothing
    #[arg(long)]
    pub(super) check: bool,
    /// Move the primaries that can move; the hosts must not be rebooted then
    #[arg(long)]
    pub(super) partly: bool,
    /// Accept that instances copy all their data when they are back
    #[arg(long)]
    pub(super) full_copies: bool,
    /// Accept that primaries before Redis 6.2 lose their last writes
    #[arg(long)]
    pub(super) allow_write_loss: bool,
    /// Do not wait until this proxy follows; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    pub(super) ignore_proxy: Vec<String>,
    /// Drain without a question
    #[arg(long)]
    pub(super) yes: bool,
    /// With --check: print it as JSON
    #[arg(long, requires = "check")]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub struct UndrainOptions {
    /// IP address of the host, or a host name of its instances
    #[arg(value_name = "HOST")]
    pub(super) host: String,
    /// Wait until the host has its primaries back
    #[arg(long)]
    pub(super) wait: bool,
    /// Leave the primaries where they are now
    #[arg(long)]
    pub(super) forget: bool,
}

pub const BALANCE_HELP: &str = "\
After failovers some hosts have more primaries than others. This moves the fewest primaries after which no other move would even
them out further, by switches that lose no write. It decides once: later failovers change nothing about it.

  cfgserver balance --check
  cfgserver balance --reason \"after the outage\" --yes

Exit codes: 0 primaries are spread, 2 some are left to move, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct BalanceOptions {
    /// Show which primaries would move, and do nothing
    #[arg(long)]
    pub(super) check: bool,
    /// Leave the primaries that have not moved where they are
    #[arg(long, conflicts_with = "check")]
    pub(super) cancel: bool,
    /// Move them without a question
    #[arg(long)]
    pub(super) yes: bool,
    /// Print the plan as JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub struct SwitchOptions {
    /// The region that gets the primaries
    #[arg(value_name = "REGION")]
    pub(super) to: String,
    #[command(flatten)]
    pub(super) moves: MoveOptions,
}

#[derive(Debug, Args)]
pub struct MoveOptions {
    /// Only the groups of this pool; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) pool: Vec<String>,
    /// Only this group; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) group: Vec<String>,
    /// Show what would move and what speaks against it, and do nothing
    #[arg(long)]
    pub(super) check: bool,
    /// Move the groups that can move, and leave the others
    #[arg(long)]
    pub(super) partly: bool,
    /// Move them without a question
    #[arg(long)]
    pub(super) yes: bool,
    /// Print the plan as JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub struct TakeoverOptions {
    /// The region that takes over
    #[arg(value_name = "REGION")]
    pub(super) to: String,
    /// The region that is lost: takes over without a question
    #[arg(long, value_name = "REGION")]
    pub(super) lost: Option<String>,
    /// Show what would be lost, and do nothing
    #[arg(long)]
    pub(super) check: bool,
    /// Print the plan as JSON
    #[arg(long)]
    pub(super) json: bool,
}
