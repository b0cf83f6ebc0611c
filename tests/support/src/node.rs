//! A cfgserver node as a real process.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output};
use std::sync::Mutex;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use super::{Client, Lab, SOON, Service, Site, Value, report_skip, wait_until};

/// How to start a node. The listen address and the data directory follow from the port.
#[derive(Clone, Debug, Default)]
pub struct NodeOptions {
    pub id: u64,
    pub port: u16,
    /// More words for the command line.
    pub words: Vec<String>,
}

/// A node: its process may run or not; folder, port and log stay.
pub struct Node {
    pub id: u64,
    pub port: u16,
    site: Site,
    words: Vec<String>,
    /// The option with its address.
    listen: &'static str,
    /// The program that every later start runs.
    program: String,
    /// How many files it may open, from its start on.
    open_files: Option<u64>,
    /// Whether a cluster that it bootstraps starts with Sentinel's timings and without maintenance, so that tests choose both.
    starts_like_sentinel: bool,
    pub folder: PathBuf,
    log: PathBuf,
    stop_file: PathBuf,
    pub process: Service,
    /// User and password with which the test connects.
    login: Mutex<Option<[String; 2]>>,
}

impl Node {
    /// A cluster of one, running.
    pub fn alone(world: &Lab) -> Self {
        let options = NodeOptions { id: 1, port: world.port(), words: Vec::new() };
        let mut node = Self::new(world, options);
        node.start();
        node.wait_ready();
        node
    }

    /// A node that is not started yet.
    pub fn new(world: &Lab, options: NodeOptions) -> Self {
        let folder = world.folder().join(format!("node-{}-{}", options.id, options.port));
        let log = folder.with_extension("log");
        world.watch_log(&log);
        Self::at(Site::LOOPBACK, options, folder, log)
    }

    /// A node outside a [`Lab`] that is not started yet. `folder` is its data directory.
    pub fn at(site: Site, options: NodeOptions, folder: PathBuf, log: PathBuf) -> Self {
        Self {
            id: options.id,
            port: options.port,
            site,
            words: options.words,
            listen: "--listen",
            program: program(),
            open_files: None,
            starts_like_sentinel: true,
            folder,
            stop_file: log.with_extension("stop"),
            log,
            process: Service::default(),
            login: Mutex::default(),
        }
    }

    pub fn address(&self) -> SocketAddr {
        (self.site.ip, self.port).into()
    }

    /// Adds to the command line of every later start.
    pub fn add_words(&mut self, words: &[&str]) {
        self.words.extend(words.iter().map(|word| (*word).to_owned()));
    }

    /// Removes an option and its value from the command line of every later start.
    pub fn remove_option(&mut self, flag: &str) {
        if let Some(at) = self.words.iter().position(|word| word == flag) {
            self.words.drain(at..at + 2);
        }
    }

    /// A cluster that this node bootstraps gets the program's own timings and maintenance mode.
    pub fn use_program_defaults(&mut self) {
        self.starts_like_sentinel = false;
    }

    /// Every later start runs another program, such as an earlier release.
    pub fn run_program(&mut self, program: &str) {
        program.clone_into(&mut self.program);
    }

    /// Every later start is at another port.
    pub fn move_to(&mut self, port: u16) {
        let from = self.address().to_string();
        self.port = port;
        let to = self.address().to_string();
        self.words.iter_mut().for_each(|word| *word = word.replace(&from, &to));
    }

    /// From the next start on, clients must speak TLS.
    pub fn listen_by_tls(&mut self) {
        self.listen = "--tls-listen";
    }

    /// Every later start has this hard limit of open files.
    pub fn limit_open_files(&mut self, limit: u64) {
        self.open_files = Some(limit);
    }

    /// Puts another soft limit of open files in force while it runs; the one before.
    pub fn set_open_files(&self, limit: u64) -> u64 {
        let id = i32::try_from(self.process.id().expect("it runs")).unwrap();
        let new = Rlimit {
            current: Some(limit),
            // Its own as well: it has inherited it.
            maximum: getrlimit(Resource::Nofile).maximum,
        };
        let before = prlimit(Pid::from_raw(id), Resource::Nofile, new).unwrap();
        before.current.unwrap_or(u64::MAX)
    }

    /// Files that are open now.
    pub fn files_open(&self) -> usize {
        let id = self.process.id().expect("it runs");
        std::fs::read_dir(format!("/proc/{id}/fd")).unwrap().count()
    }

    /// The command that `start` runs.
    pub fn command(&self) -> Command {
        let mut command = match self.open_files {
            None => without_settings(&self.program),
            Some(limit) => {
                let mut shell = without_settings("sh");
                shell.args(["-c", "ulimit -n \"$0\" && exec \"$@\"", &limit.to_string(), &self.program]);
                shell
            }
        };
        if !self.words.iter().any(|word| word == "--log-level") {
            command.env("CFGSERVER_LOG_LEVEL", "debug");
        }
        command.env("CFGSERVER_STOP_FILE", &self.stop_file);
        self.add_arguments(&mut command);
        command
    }

    fn add_arguments(&self, program: &mut Command) {
        if self.starts_like_sentinel {
            // Earlier releases ignore variables that they do not know. The comma is an empty list: an empty variable counts as not set.
            program.env("CFGSERVER_INITIAL_DEFAULTS", ",").env("CFGSERVER_INITIAL_MAINTENANCE", "no");
        }
        program
            .arg("serve")
            .args(["--node-id", &self.id.to_string()])
            .args([self.listen, &self.address().to_string()])
            .args(["--data-dir", &self.folder.to_string_lossy()])
            .args(&self.words);
    }

    /// Starts the process; does not wait for it.
    #[track_caller]
    pub fn start(&mut self) {
        assert!(!self.is_running(), "node {} still runs", self.id);
        self.process.start(&mut self.command(), &self.log);
    }

    /// Starts the process with a command that runs cfgserver and has no arguments for it yet; does not wait.
    pub fn start_with(&mut self, mut program: Command) {
        self.add_arguments(&mut program);
        self.process.start(&mut program, &self.log);
    }

    /// Waits until the node answers lookups.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        wait_until(&format!("node {} answers", self.id), self.site.start_limit, || {
            if !self.is_running() {
                let log = self.log_text();
                panic!("node {} ended:\n{}", self.id, &log[log.len().saturating_sub(1000)..]);
            }
            matches!(self.try_call(&["SENTINEL", "MASTERS"]), Some(Value::Array(_)))
        });
    }

    /// Every later connection of the test has this login.
    pub fn log_in_as(&self, user: &str, password: &str) {
        *self.login.lock().unwrap() = Some([user, password].map(str::to_owned));
    }

    pub fn connect(&self) -> io::Result<Client> {
        let mut client = self.site.connect(self.port)?;
        if let Some([user, password]) = &*self.login.lock().unwrap() {
            client.try_call(&["AUTH", user, password])?;
        }
        Ok(client)
    }

    /// Applies a fleet file.
    #[track_caller]
    pub fn apply_fleet(&self, text: &str) {
        let file = self.folder.with_extension("fleet.toml");
        std::fs::write(&file, text).unwrap();
        let address = self.address().to_string();
        let applied = cfgserver().args(["apply", "--yes", "--node", &address]).arg(&file).output();
        let (code, applied) = shown(&applied.unwrap());
        assert_eq!(code, 0, "{applied}");
    }

    /// Waits until the node sees a healthy primary without an open failover, and this many replicas that could replace it.
    #[track_caller]
    pub fn wait_in_sync(&self, group: &str, replicas: usize) {
        wait_until(&format!("node {} sees {replicas} replicas of {group} in sync", self.id), SOON, || {
            let primary = self.try_call(&["SENTINEL", "MASTER", group]).unwrap_or(Value::Null);
            let listed = self.try_call(&["SENTINEL", "REPLICAS", group]).unwrap_or(Value::Null);
            let is_settled = primary.field("flags") == Some("master") && primary.field("failover-state").is_none();
            is_settled && listed.items().iter().filter(|replica| is_in_sync(replica, &primary)).count() == replicas
        });
    }

    #[track_caller]
    pub fn client(&self) -> Client {
        self.connect().unwrap_or_else(|error| panic!("node {}: {error}", self.id))
    }

    /// One request on a connection of its own.
    #[track_caller]
    pub fn call(&self, words: &[&str]) -> Value {
        self.client().call(words)
    }

    /// One request; `None` when there is no answer.
    pub fn try_call(&self, words: &[&str]) -> Option<Value> {
        self.connect().and_then(|mut client| client.try_call(words)).ok()
    }

    /// A line of the node's INFO; empty when it does not answer or has no such line.
    pub fn info(&self, name: &str) -> String {
        let answer = self.try_call(&["INFO", "everything"]).unwrap_or(Value::Null);
        answer.info(name).unwrap_or_default().to_owned()
    }

    /// The port that this node tells for a group; 0 when it knows none.
    pub fn primary_of(&self, group: &str) -> u16 {
        let answer = self.try_call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", group]);
        let port = answer.and_then(|answer| answer.items().get(1).map(|port| port.text().to_owned()));
        port.and_then(|port| port.parse().ok()).unwrap_or(0)
    }

    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    /// `kill -9`.
    #[track_caller]
    pub fn kill(&mut self) {
        self.process.0.take().expect("it runs").kill();
    }

    /// SIGTERM; answers how it ended and how long that took.
    #[track_caller]
    pub fn terminate(&mut self) -> (ExitStatus, Duration) {
        self.process.0.take().expect("it runs").terminate(SOON)
    }

    /// Waits for the process to end by itself.
    #[track_caller]
    pub fn wait_ended(&mut self, limit: Duration) -> ExitStatus {
        let what = format!("node {} ends", self.id);
        self.process.0.take().expect("it was started").wait(&what, limit)
    }

    pub fn freeze(&mut self) {
        self.process.0.as_mut().expect("it runs").freeze();
    }

    pub fn thaw(&mut self) {
        self.process.0.as_mut().expect("it runs").thaw();
    }

    /// Makes the running node abort when it comes to the stop point of that name.
    pub fn stop_at(&self, point: &str) {
        std::fs::write(&self.stop_file, point).unwrap();
    }

    pub fn disarm(&self) {
        let _ = std::fs::remove_file(&self.stop_file);
    }

    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Runs a command of the command line against this node. Returns its exit code and output.
    pub fn run(&self, arguments: &[&str]) -> (i32, String) {
        let address = self.address().to_string();
        shown(&cfgserver().args(arguments).args(["--node", &address]).output().unwrap())
    }

    /// Returns the lines of `cfgserver lost --json` that name the instance of an entry.
    pub fn lost_entries(&self) -> Vec<String> {
        let (code, text) = self.run(&["lost", "--json"]);
        assert_eq!(code, 0, "{text}");
        text.lines().filter(|line| line.contains("\"instance\":")).map(str::to_owned).collect()
    }

    /// Until the node restarts, commands need a password as if they ran under another account.
    pub fn hide_local_key(&self) {
        let key = self.folder().join("CFGSERVER.local-key");
        // Earlier releases have none.
        if key.exists() {
            std::fs::remove_file(key).unwrap();
        }
    }

    /// Everything that the node logged, over all its starts.
    pub fn log_text(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the log has a text. A node may write a line after clients have seen what the line reports.
    #[track_caller]
    pub fn wait_logged(&self, text: &str) {
        wait_until(&format!("node {} logs '{text}'", self.id), SOON, || self.log_text().contains(text));
    }

    /// The processor time that it has used.
    pub fn cpu_seconds(&self) -> f64 {
        let used = ["used_cpu_user", "used_cpu_sys"].map(|name| self.info(name).parse::<f64>().unwrap());
        used.iter().sum()
    }

    /// Resident memory of the running process, in KiB.
    pub fn memory_kib(&self) -> u64 {
        status_number(&self.proc_folder(), "VmRSS").unwrap()
    }

    /// Resident memory without the pages of the program and its libraries, in KiB.
    pub fn anonymous_kib(&self) -> u64 {
        status_number(&self.proc_folder(), "RssAnon").unwrap()
    }

    /// How often the present threads of the process have gone to sleep.
    pub fn wake_ups(&self) -> u64 {
        let threads = std::fs::read_dir(self.proc_folder().join("task")).unwrap();
        let of_thread = |thread: std::fs::DirEntry| status_number(&thread.path(), "voluntary_ctxt_switches");
        threads.flatten().filter_map(of_thread).sum()
    }

    fn proc_folder(&self) -> PathBuf {
        format!("/proc/{}", self.process.id().expect("it runs")).into()
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }
}

/// Returns a figure of the process or thread with this folder in `/proc`; `None` if it has ended.
fn status_number(folder: &Path, name: &str) -> Option<u64> {
    let status = std::fs::read_to_string(folder.join("status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.split_whitespace().next()?.parse().ok()
}

/// The binary under test, without settings from the environment of whoever runs the tests.
pub fn cfgserver() -> Command {
    without_settings(&program())
}

/// `CFGSERVER_TEST_PROGRAM` names another build, to measure with.
pub fn program() -> String {
    std::env::var("CFGSERVER_TEST_PROGRAM").unwrap_or_else(|_| {
        // Cargo puts test binaries somewhere below the folder of the program.
        let test = std::env::current_exe().unwrap();
        let mut places = test.ancestors().map(|folder| folder.join("cfgserver"));
        let program = places.find(|place| place.is_file()).expect("the program is built");
        program.to_str().unwrap().to_owned()
    })
}

/// The program of an earlier release, or `None` after saying that there is none here.
pub fn released(version: &str) -> Option<String> {
    let Ok(folder) = std::env::var("CFGSERVER_TEST_RELEASES") else {
        report_skip("only scripts/test --all builds earlier releases");
        return None;
    };
    let program = Path::new(&folder).join(format!("cfgserver-{version}"));
    if !program.exists() {
        // The script has warned: a clone without history has no sources of earlier releases.
        report_skip(&format!("there is no {}", program.display()));
        return None;
    }
    Some(program.to_string_lossy().into_owned())
}

/// The exit code of a program, and everything that it printed.
pub fn shown(output: &Output) -> (i32, String) {
    let text = [output.stdout.as_slice(), &output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(text).unwrap())
}

/// A command that inherits no `CFGSERVER_` variable.
pub fn without_settings(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("CFGSERVER_") {
            command.env_remove(name);
        }
    }
    command
}

/// Whether an entry of `SENTINEL REPLICAS` is on record as in sync, and was last seen linked to this primary. A link that the node
/// saw before a failover does not count.
fn is_in_sync(replica: &Value, primary: &Value) -> bool {
    let has = |name: &str, value: &str| replica.field(name) == Some(value);
    let is_linked = has("flags", "slave") && has("master-link-status", "ok") && has("synced", "1");
    let ip = |text: Option<&str>| text?.parse::<IpAddr>().ok();
    let is_same_host = match (ip(replica.field("master-host")), ip(primary.field("ip"))) {
        (Some(upstream), Some(primary)) => upstream == primary,
        // A host name can stand for any address.
        _ => true,
    };
    is_linked && is_same_host && replica.field("master-port") == primary.field("port")
}
