//! A cfgserver node on a host of its own, with a small disk of its own.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cfgserver_test_support::client::{Client, Value};

use crate::disk::Disk;
use crate::enclosure::{BINARY, FOLDER, run};
use crate::moment::wait_for;
use crate::network::Host;
use crate::service::Service;
use crate::wall_clock::WallClock;

pub(crate) const PORT: u16 = 26_379;
/// Long enough for any answer of a node that answers at all.
const PATIENCE: Duration = Duration::from_secs(2);
const STARTED: Duration = Duration::from_secs(60);
/// Much more than a node needs; little enough to be filled.
const DISK_MIB: u64 = 512;

/// A node: its process may run or not; host, disk and log stay.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) host: Host,
    port: u16,
    words: Vec<String>,
    folder: PathBuf,
    pub(crate) disk: Disk,
    pub(crate) process: Service,
    /// From the next start on, its wall clock is what the runner says.
    pub(crate) clock: Option<WallClock>,
    /// The limit of open files before it was lowered.
    descriptors: Option<String>,
}

impl Node {
    /// A node that is not started yet.
    pub(crate) fn new(id: u64, ip: Ipv4Addr, peers: &str, secret: &Path) -> Self {
        let folder = PathBuf::from(format!("{FOLDER}/node-{id}"));
        let disk = Disk::new(&folder.join("disk"), DISK_MIB);
        let words = [
            ("--node-id", id.to_string()),
            ("--listen", format!("{ip}:{PORT}")),
            ("--data-dir", disk.data().display().to_string()),
            ("--peers", peers.to_owned()),
            ("--cluster-secret-file", secret.display().to_string()),
        ];
        Self {
            id,
            host: Host::new(&format!("node-{id}"), ip),
            port: PORT,
            words: words
                .into_iter()
                .flat_map(|(flag, value)| [flag.to_owned(), value])
                .collect(),
            folder,
            disk,
            process: Service::default(),
            clock: None,
            descriptors: None,
        }
    }

    /// The same with more options.
    pub(crate) fn with(mut self, options: &[&str]) -> Self {
        self.words.extend(options.iter().map(|word| (*word).to_owned()));
        self
    }

    pub(crate) fn address(&self) -> SocketAddr {
        (self.host.ip, self.port).into()
    }

    /// Every later start is at another port.
    pub(crate) fn move_to(&mut self, port: u16) {
        let from = self.address().to_string();
        self.port = port;
        let to = self.address().to_string();
        self.words.iter_mut().for_each(|word| *word = word.replace(&from, &to));
    }

    /// Starts the process; does not wait for it.
    pub(crate) fn start(&mut self) {
        let mut command = self.command();
        self.process.start(&mut command, &self.log());
    }

    fn command(&self) -> Command {
        let mut command = self.host.command("env");
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("CFGSERVER_") {
                command.env_remove(name);
            }
        }
        if let Some(clock) = &self.clock {
            clock.give(&mut command);
        }
        command.args([BINARY, "serve"]).args(&self.words);
        command
    }

    /// Waits until it answers lookups; ends the run when it does not.
    #[track_caller]
    pub(crate) fn wait_ready(&mut self) {
        let what = format!("node {} answers", self.id);
        wait_for(&what, STARTED, || {
            assert!(self.process.is_running(), "node {} ended", self.id);
            self.is_ready().then_some(())
        });
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.call(&["SENTINEL", "MASTERS"])
            .is_some_and(|answer| matches!(answer, Value::Array(_)))
    }

    pub(crate) fn connect(&self) -> Option<Client> {
        Client::reach(self.address(), PATIENCE).ok()
    }

    /// One request on a connection of its own; `None` when there is no answer.
    pub(crate) fn call(&self, words: &[&str]) -> Option<Value> {
        self.connect()?.try_call(words).ok()
    }

    /// Deletes its data, and gives it another id. It joins the cluster of that member, if there is one.
    pub(crate) fn renew(&mut self, id: u64, member: Option<SocketAddr>) {
        self.process.kill();
        self.disk.lose_data();
        self.id = id;
        let mut words = std::mem::take(&mut self.words).into_iter();
        while let (Some(flag), Some(value)) = (words.next(), words.next()) {
            match flag.as_str() {
                "--peers" | "--join" => {}
                "--node-id" => self.words.extend([flag, id.to_string()]),
                _ => self.words.extend([flag, value]),
            }
        }
        if let Some(member) = member {
            self.words.extend(["--join".to_owned(), member.to_string()]);
        }
    }

    /// Leaves it this many free descriptors; answers how many it has open.
    pub(crate) fn starve_of_descriptors(&mut self, spare: usize) -> usize {
        let Some(id) = self.process.id() else { return 0 };
        let open = fs::read_dir(format!("/proc/{id}/fd")).map_or(0, Iterator::count);
        let limits = fs::read_to_string(format!("/proc/{id}/limits")).unwrap_or_default();
        let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
        self.descriptors = line.and_then(|line| line.split_whitespace().next()).map(str::to_owned);
        run(&format!("prlimit --pid {id} --nofile={}:", open + spare));
        open
    }

    pub(crate) fn restore_descriptors(&mut self) {
        let limit = self.descriptors.take();
        if self.process.is_running()
            && let (Some(limit), Some(id)) = (limit, self.process.id())
        {
            run(&format!("prlimit --pid {id} --nofile={limit}:"));
        }
    }

    /// Gives it a clock that the runner sets, from the next start on.
    pub(crate) fn take_clock(&mut self) {
        self.clock = Some(WallClock::new(&self.folder));
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.folder.join("log")
    }
}
