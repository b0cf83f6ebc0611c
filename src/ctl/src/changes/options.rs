//! Options and help texts of the planned-work subcommands.

use cfgserver_model::{DurationMs, parse_duration};
use clap::Args;

/// The action requested with `cfgserver maintenance`.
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

/// The output mode of `cfgserver maintenance`.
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
    parse_duration(text).ok_or_else(|| "expected a number followed by s, m, h or d, such as 30m".to_owned())
}

pub const FORGET_PROXY_HELP: &str = "\
A proxy whose agent is unreachable keeps running with its last known addresses. It is therefore reported as a problem, and maintenance
does not move the primaries that it uses. Remove the proxy once it is permanently gone. If it still exists, it reappears with its agent's
next report.

  cfgserver status proxies
  cfgserver forget-proxy 10.1.9.4:22121

Exit codes: 0 removed, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct ForgetProxyOptions {
    /// Proxy address, as shown by `cfgserver status proxies`
    #[arg(value_name = "ADDRESS")]
    pub(super) address: String,
}

pub const DRAIN_HELP: &str = "\
A drain moves all primaries off the hosts without losing writes, and returns when the hosts can be rebooted. The primaries move back when it ends.
For a reboot, pass --until-undrain. Any other drain ends as soon as the instances have restarted and are in sync.

  cfgserver drain 10.0.0.1 --dry-run
  cfgserver drain 10.0.0.1 --for 1h --until-undrain --reason \"kernel update\" --yes
  cfgserver undrain 10.0.0.1 --wait

Exit codes: 0 the hosts can be rebooted, 2 blocked (do not reboot them yet), 1 refused or failed, 64 invalid command line.";

/// The hosts of a drain.
#[derive(Debug, Args)]
pub struct DrainedHosts {
    /// IP addresses or names of the hosts
    #[arg(value_name = "HOST", required = true)]
    pub(super) hosts: Vec<String>,
    /// Expected duration of the drain, such as 30m or 1h; after that, status reports it as overdue
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_arg, required_unless_present = "check")]
    pub(super) for_ms: Option<DurationMs>,
}

#[derive(Debug, Args)]
pub struct DrainOptions {
    /// Dry run: show blockers and impact
    #[arg(long = "dry-run", alias = "check")]
    pub(super) check: bool,
    /// Keep the hosts drained until cfgserver undrain, even if their instances restart before the reboot
    #[arg(long)]
    pub(super) until_undrain: bool,
    /// Move as many primaries as possible; the hosts must not be rebooted in that case
    #[arg(long)]
    pub(super) partly: bool,
    /// Accept that instances will need a full resync when they come back
    #[arg(long)]
    pub(super) full_copies: bool,
    /// Accept that primaries older than Redis 6.2 lose their most recent writes
    #[arg(long)]
    pub(super) allow_write_loss: bool,
    /// Do not wait for this proxy to pick up the change; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    pub(super) ignore_proxy: Vec<String>,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub(super) yes: bool,
    /// With --dry-run: print the plan as JSON
    #[arg(long, requires = "check")]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub struct UndrainOptions {
    /// IP address or name of the host
    #[arg(value_name = "HOST")]
    pub(super) host: String,
    /// Wait until the primaries have moved back to the host, and say how many have
    #[arg(long)]
    pub(super) wait: bool,
    /// Leave the primaries where they are now
    #[arg(long)]
    pub(super) forget: bool,
}

pub const BALANCE_HELP: &str = "\
Failovers can leave some hosts with more primaries than others. This command evens them out with as few switchovers as possible, without
losing writes. The plan is computed once: later failovers do not change it.

  cfgserver balance --dry-run
  cfgserver balance --reason \"after the outage\" --yes

Exit codes: 0 balanced, 2 moves pending, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct BalanceOptions {
    /// Dry run: show which primaries would move
    #[arg(long = "dry-run", alias = "check")]
    pub(super) check: bool,
    /// Cancel the remaining moves
    #[arg(long, conflicts_with = "check")]
    pub(super) cancel: bool,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Print the plan as JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub struct SwitchOptions {
    /// Region to move the primaries to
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
    /// Dry run: show what would move, and any blockers
    #[arg(long = "dry-run", alias = "check")]
    pub(super) check: bool,
    /// Move the groups that can be moved, and skip the rest
    #[arg(long)]
    pub(super) partly: bool,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Print the plan as JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub struct TakeoverOptions {
    /// Region that takes over
    #[arg(value_name = "REGION")]
    pub(super) to: String,
    /// Region that was lost; naming it skips the confirmation prompt
    #[arg(long, value_name = "REGION")]
    pub(super) lost: Option<String>,
    /// Dry run: show what would be lost
    #[arg(long = "dry-run", alias = "check")]
    pub(super) check: bool,
    /// Print the plan as JSON
    #[arg(long)]
    pub(super) json: bool,
}
