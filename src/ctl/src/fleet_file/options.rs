//! Options and help of `cfgserver plan` and `cfgserver apply`.

use std::path::PathBuf;

use cfgserver_client::login::ClusterClient;
use cfgserver_model::pools::PoolName;
use cfgserver_model::text::shell;
use cfgserver_model::{Address, DurationMs, Revision, parse_duration};
use cfgserver_protocol::{ALLOW_REVERT, BESIDE_SENTINELS};
use clap::Args;

pub const HELP: &str = "\
The file describes the pools that proxies route by, and the groups behind them:

  [pools.sigma]
  hash = \"fnv1a_64\"
  distribution = \"ketama\"
  servers = [
    { name = \"server001\", instances = [\"10.1.0.1:6401\", \"10.2.0.1:6401\"] },
    { name = \"server002\", group = \"orders-3\" },
  ]

Pass all of a fleet's files together. Changes made by others since the last apply are listed but not reverted.

Exit codes: 0 nothing pending, 2 changes pending, 1 refused or failed, 64 invalid command line.";

/// The files, and how they are compared with the fleet.
#[derive(Debug, Default, Args)]
pub struct PlanOptions {
    /// All of the fleet's files
    #[arg(value_name = "FILE", required = true)]
    pub(super) files: Vec<PathBuf>,
    /// Refuse if anything affected by the plan has changed since this revision
    #[arg(long, value_name = "N")]
    pub(super) revision: Option<Revision>,
    /// Only this pool with its groups, this group, or `settings`; may be repeated
    #[arg(long, value_name = "POOL|GROUP|settings")]
    pub(super) only: Vec<String>,
    /// Remove pools and groups that are no longer in the file; COUNT must match their number
    #[arg(long, value_name = "COUNT")]
    pub(super) prune: Option<u64>,
    /// Accept that this pool, such as a cache, may lose keys; may be repeated
    #[arg(long, value_name = "POOL", value_parser = |name: &str| PoolName::new(name))]
    pub(super) allow_key_moves: Vec<PoolName>,
    /// Overwrite changes made since the last apply
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Allow this instance to lose its data when it joins a group; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    pub(super) discard_data: Vec<Address>,
    /// When splitting a group, keep keys that belong to another server in both halves
    #[arg(long)]
    pub(super) keep_foreign_keys: bool,
    /// When merging groups, drop keys that are in one group but belong to another server
    #[arg(long)]
    pub(super) drop_foreign_keys: bool,
    /// Longest time for which a merge may pause the writes of a group [default: 100ms]
    #[arg(long = "max-pause", value_name = "TIME", value_parser = pause)]
    pub(super) max_pause_ms: Option<DurationMs>,
    /// Do not let a split or merge wait for this proxy, because it is gone or does not use the pool; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    pub(super) ignore_proxy: Vec<String>,
    /// When joining pools, replace this pool's keys in the initial sync; may be repeated
    #[arg(long, value_name = "POOL", value_parser = |name: &str| PoolName::new(name))]
    pub(super) fill: Vec<PoolName>,
    /// Allow applying an older file that has since been superseded
    #[arg(long)]
    pub(super) allow_revert: bool,
    /// Manage groups even if Sentinels still monitor them; both then perform failovers, and may promote different replicas
    #[arg(long)]
    pub(super) beside_sentinels: bool,
    /// Show every change
    #[arg(long)]
    pub(super) full: bool,
    /// Print the plan as JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// What `apply` has besides.
#[derive(Debug, Args)]
pub struct ApplyOptions {
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Do not wait for instances to join, leave or receive their settings
    #[arg(long)]
    pub(super) no_wait: bool,
    /// How long to run new Redis settings on one group before rolling them out to the rest, such as 90s, 10m or 1h [default: 0]
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "0", hide_default_value = true)]
    pub(super) soak: DurationMs,
}

fn time(text: &str) -> Result<DurationMs, String> {
    match text {
        "0" | "0s" | "0 s" | "0 ms" => Ok(0),
        text => parse_duration(text).ok_or_else(|| "expected a time such as 90s, 10m or 1h".to_owned()),
    }
}

impl PlanOptions {
    /// Returns the file paths as arguments of a command.
    pub(super) fn file_args(&self) -> String {
        shell::paths(&self.files)
    }

    /// Returns the `--only` options as given on the command line.
    pub(super) fn only_args(&self) -> String {
        self.only.iter().map(|part| format!(" {}", shell::option("--only", part))).collect()
    }

    /// Returns all given options that affect what `apply` does, as command-line text.
    pub(super) fn apply_args(&self) -> String {
        let pools = self.allow_key_moves.iter();
        let pools = pools.map(|pool| format!(" {}", shell::option("--allow-key-moves", pool)));
        let instances = self.discard_data.iter();
        let instances = instances.map(|instance| format!(" {}", shell::option("--discard-data", instance)));
        let prune = self.prune.map(|count| format!(" --prune {count}"));
        let overwrite = self.overwrite.then(|| " --overwrite".to_owned());
        let insists = [(self.allow_revert, ALLOW_REVERT), (self.beside_sentinels, BESIDE_SENTINELS)];
        let insists = insists.into_iter().filter(|(is_given, _)| *is_given);
        let insists = insists.map(|(_, option)| format!(" {option}"));
        let keep = self.keep_foreign_keys.then(|| " --keep-foreign-keys".to_owned());
        let proxies = self.ignore_proxy.iter().map(|proxy| format!(" {}", shell::option("--ignore-proxy", proxy)));
        let rest = pools.chain(instances).chain(prune).chain(overwrite).chain(insists);
        let filled = self.fill.iter().map(|pool| format!(" {}", shell::option("--fill", pool)));
        let drop = self.drop_foreign_keys.then(|| " --drop-foreign-keys".to_owned());
        let pause = self.max_pause_ms.map(|ms| format!(" --max-pause {ms}ms"));
        let rest: String = rest.chain(keep).chain(drop).chain(pause).chain(proxies).chain(filled).collect();
        self.only_args() + &rest
    }

    /// Adds `options` and the connection options to the commands suggested in `text`. Without them,
    /// a suggested command would not do what the plan shows.
    pub(super) fn with_options(&self, nodes: &ClusterClient, text: &str, options: &str) -> String {
        let command = format!("cfgserver apply {}", self.file_args());
        let text = text.replace(&command, &format!("{command}{options}"));
        nodes.with_node_options(&text)
    }
}

/// Parses `--max-pause`. A group has no failover while it is paused, so the pause is bounded.
fn pause(text: &str) -> Result<DurationMs, String> {
    let ms = parse_duration(text).filter(|ms| (10..=30_000).contains(ms));
    ms.ok_or_else(|| "expected a time from 10ms to 30s".to_owned())
}

#[cfg(test)]
mod tests {
    use cfgserver_client::login::ClientCredentials;

    use super::*;

    #[test]
    fn files_and_values_are_quoted_for_a_shell() {
        let options = PlanOptions {
            files: vec!["my fleet.toml".into(), "-a.toml".into()],
            only: vec!["-p".to_owned(), "$p".to_owned()],
            discard_data: vec!["[::1]:6379".parse().unwrap()],
            ..PlanOptions::default()
        };
        assert_eq!(
            options.file_args() + &options.apply_args(),
            "'my fleet.toml' ./-a.toml --only=-p --only '$p' --discard-data '[::1]:6379'"
        );
    }

    #[test]
    fn a_command_to_type_has_the_options_of_its_plan() {
        let nodes = ClusterClient {
            addresses: vec!["n1:26379".parse().unwrap()],
            node_options: [("apply".to_owned(), " --node n1:26379".to_owned())].into(),
            login: ClientCredentials::default(),
        };
        let options = PlanOptions {
            files: vec!["fleet.toml".into()],
            only: vec!["sessions".to_owned()],
            prune: Some(2),
            ..PlanOptions::default()
        };
        let typed = options.with_options(&nodes, "cfgserver apply fleet.toml --revision 7", &options.apply_args());
        assert_eq!(typed, "cfgserver apply --node n1:26379 fleet.toml --only sessions --prune 2 --revision 7");
    }
}
