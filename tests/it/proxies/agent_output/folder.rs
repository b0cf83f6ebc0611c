//! A folder with an agent's configuration, a template, and scripts that log their calls.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use cfgserver_agent::{ApplyOutcome, Config, ProxyOutput, Route, RoutingTable};
use cfgserver_io::clock::Clock;
use cfgserver_io::tasks::Tasks;
use cfgserver_model::Address;
use cfgserver_test_support::{SOON, now};

use crate::proxies::agent::with_own_statistics;

/// Two pools that stock twemproxy accepts.
pub(super) const TEMPLATE: &str = "\
# the operator's own words
alpha:
  listen: 127.0.0.1:33101
  redis: true
  distribution: ketama
  servers:
   - 10.0.0.1:6379:1 one   # first
   - 10.0.0.2:6379:1 two
";

pub(super) struct AgentFolder {
    root: tempfile::TempDir,
}

impl AgentFolder {
    /// A folder with the template, and with check and restart scripts that succeed and log their argument.
    pub(super) fn new() -> Self {
        let folder = Self { root: tempfile::tempdir().unwrap() };
        folder.write("proxy.yml", TEMPLATE);
        folder.script("check", "echo \"$1\" >> checked");
        folder.script("restart", "echo \"$1\" >> restarted");
        folder
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Number of lines in a file: how often a script was called.
    pub(super) fn count(&self, name: &str) -> usize {
        self.read(name).lines().count()
    }

    /// Names of all files in the folder, hidden ones included.
    pub(super) fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.root.path()).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    /// Writes an executable script.
    pub(super) fn script(&self, name: &str, body: &str) {
        let path = self.path(name);
        // A new file, because a running script must not be overwritten.
        let _ = fs::remove_file(&path);
        fs::write(&path, format!("#!/bin/sh\n{body}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// A configuration for nutcracker with the check script, and `more` lines.
    pub(super) fn proxy(&self, more: &str) -> Config {
        self.config(&format!(
            "[proxy]\nkind = \"nutcracker\"\ntemplate = \"proxy.yml\"\ncheck = [\"./check\", \"{{file}}\"]\n{more}\n"
        ))
    }

    /// The same with the restart script.
    pub(super) fn restarted(&self, more: &str) -> Config {
        self.proxy(&format!("restart = [\"./restart\", \"{{file}}\"]\n{more}"))
    }

    pub(super) fn config(&self, sections: &str) -> Config {
        let sections = with_own_statistics(sections);
        let text = format!("nodes = [\"127.0.0.1:1\"]\nstate-dir = \"state\"\n{sections}");
        Config::parse(&text, &self.path("agent.toml")).unwrap()
    }
}

pub(super) async fn open(config: &Config) -> ProxyOutput {
    ProxyOutput::open(config, Clock::start(), Tasks::default()).await.unwrap()
}

pub(super) fn at(text: &str) -> Address {
    text.parse().unwrap()
}

/// Builds a table from `(group, primary, version, replicas)`.
pub(super) fn table(routes: &[(&str, &str, u64, &[&str])]) -> RoutingTable {
    let routes = routes.iter().map(|(group, primary, version, replicas)| {
        let route =
            Route { primary: at(primary), version: *version, replicas: replicas.iter().map(|text| at(text)).collect() };
        ((*group).to_owned(), route)
    });
    RoutingTable { cluster: Some("c".to_owned()), routes: routes.collect(), ..RoutingTable::default() }
}

/// A table with the addresses of the template.
pub(super) fn unchanged() -> RoutingTable {
    table(&[("one", "10.0.0.1:6379", 1, &[]), ("two", "10.0.0.2:6379", 1, &[])])
}

/// The same with another address for group `one`.
pub(super) fn one_at(address: &str, version: u64) -> RoutingTable {
    table(&[("one", address, version, &[]), ("two", "10.0.0.2:6379", 1, &[])])
}

/// The changed servers of a successful outcome, as `server from to`.
#[track_caller]
pub(super) fn moved(outcome: &ApplyOutcome) -> Vec<String> {
    let ApplyOutcome::Applied { moved, .. } = outcome else {
        panic!("not applied: {outcome:?}");
    };
    let text = |name: &Option<String>| name.clone().unwrap_or_default();
    let moves = moved.iter();
    moves.map(|moved| format!("{} {} {}", text(&moved.server), text(&moved.from), moved.to)).collect()
}

/// The reason of a refused outcome.
#[track_caller]
pub(super) fn refused(outcome: &ApplyOutcome) -> String {
    match outcome {
        ApplyOutcome::Refused { reason } => reason.clone(),
        other => panic!("not refused: {other:?}"),
    }
}

/// Waits for a condition without blocking the other tasks of the runtime.
#[track_caller]
pub(super) fn eventually(what: &str, mut condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
    let what = what.to_owned();
    let caller = std::panic::Location::caller();
    async move {
        let deadline = now() + SOON;
        while !condition() {
            assert!(now() < deadline, "{caller}: not within {SOON:?}: {what}");
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    }
}
