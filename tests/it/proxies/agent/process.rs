//! An agent with its folder: `agent.toml`, state, log.

use std::path::PathBuf;
use std::process::{Command, ExitStatus, Output};

use cfgserver_test_support::{Lab, Process, SOON, cfgserver, program, wait_for, without_settings};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value as Json;

/// The configuration of an agent that reads statistics only where the test has told the proxy to have them (`-s`). At the default port may
/// be a proxy of others.
pub(crate) fn with_own_statistics(sections: &str) -> String {
    match sections.contains("\"-s\"") || sections.contains("\nstats = ") {
        true => sections.to_owned(),
        false => sections.replace("\ntemplate = ", "\nstats = false\ntemplate = "),
    }
}

/// The section of an agent that runs nutcracker for the pools of `n.yml`.
pub(crate) fn runs_nutcracker(stats: u16) -> String {
    format!(
        "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\noutput = \"live.yml\"\n\
         run = [\"nutcracker\", \"-c\", \"{{file}}\", \"-a\", \"127.0.0.1\", \"-s\", \"{stats}\", \"-o\", \"nc.log\"]\n"
    )
}

/// An agent, whose process may be running or not.
pub(crate) struct Agent {
    folder: PathBuf,
    log: PathBuf,
    process: Option<Process>,
}

impl Agent {
    /// Creates an agent for these nodes without starting it. `rest`: the other sections of its configuration.
    pub(crate) fn new(world: &Lab, ports: &[u16], rest: &str) -> Self {
        let folder = world.folder().join(format!("agent-{}", world.port()));
        std::fs::create_dir_all(&folder).unwrap();
        let log = folder.join("log");
        world.watch_log(&log);
        let agent = Self { folder, log, process: None };
        agent.configure(ports, rest);
        agent
    }

    /// Writes the configuration for the next start.
    pub(crate) fn configure(&self, ports: &[u16], rest: &str) {
        let nodes: Vec<String> = ports.iter().map(|port| format!("\"127.0.0.1:{port}\"")).collect();
        let rest = with_own_statistics(rest);
        let text = format!("nodes = [{}]\nlog-level = \"debug\"\n{rest}", nodes.join(", "));
        std::fs::write(self.file("agent.toml"), text).unwrap();
    }

    /// The path of a file in the agent's folder.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    pub(crate) fn state_file(&self) -> PathBuf {
        self.file("cfgserver-agent/state.json")
    }

    #[track_caller]
    pub(crate) fn start(&mut self) {
        self.start_with(cfgserver());
    }

    /// Starts the agent through a program that limits it.
    #[track_caller]
    pub(crate) fn start_under(&mut self, prefix: &[String]) {
        let mut command = without_settings(&prefix[0]);
        command.args(&prefix[1..]).arg(program());
        self.start_with(command);
    }

    #[track_caller]
    fn start_with(&mut self, mut command: Command) {
        assert!(self.process.is_none(), "the agent still runs");
        command.arg("agent").arg("--config").arg(self.file("agent.toml"));
        self.process = Some(Process::start(&mut command, &self.log));
    }

    /// Ends the agent with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.take_process().kill();
    }

    /// Ends the agent with SIGTERM.
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        self.take_process().terminate(SOON).0
    }

    /// Waits until the agent has exited by itself.
    pub(crate) fn wait_ended(&mut self) -> ExitStatus {
        self.take_process().wait("the agent exits", SOON)
    }

    fn take_process(&mut self) -> Process {
        self.process.take().expect("the agent is running")
    }

    pub(crate) fn log_text(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Counts the lines of the log that contain all these words.
    pub(crate) fn logged(&self, words: &[&str]) -> usize {
        let log = self.log_text();
        log.lines().filter(|line| words.iter().all(|word| line.contains(word))).count()
    }

    /// Runs `cfgserver agent` with these arguments and this agent's configuration.
    pub(crate) fn run(&self, words: &[&str]) -> Output {
        let mut command = cfgserver();
        command.arg("agent").args(words).arg("--config").arg(self.file("agent.toml"));
        command.output().unwrap()
    }

    /// The proxy that the agent runs.
    fn proxy(&self) -> Option<Pid> {
        let identity = std::fs::read(self.file("cfgserver-agent/child.json")).ok()?;
        let identity: Json = serde_json::from_slice(&identity).ok()?;
        Pid::from_raw(identity["pid"].as_i64()?.try_into().ok()?)
    }

    /// The output of `agent status`, and whether the agent is up to date.
    pub(crate) fn status(&self) -> (Json, bool) {
        let output = self.run(&["status", "--json"]);
        let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
        (json, output.status.success())
    }

    /// Waits until the agent is up to date.
    #[track_caller]
    pub(crate) fn wait_up_to_date(&self) -> Json {
        wait_for("the agent is up to date", SOON, || {
            let (status, good) = self.status();
            good.then_some(status)
        })
    }

    /// Waits until the agent knows this port as the primary of a group.
    #[track_caller]
    pub(crate) fn wait_primary(&self, group: &str, port: u16) -> Json {
        let expected = format!("127.0.0.1:{port}");
        wait_for(&format!("the agent has {expected} for {group}"), SOON, || {
            let status = self.status().0;
            (status["groups"][group]["primary"] == expected.as_str()).then_some(status)
        })
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // Dropping kills the agent, which cannot end its proxy then.
        drop(self.process.take());
        if let Some(proxy) = self.proxy() {
            let _ = kill_process_group(proxy, Signal::KILL);
        }
    }
}
