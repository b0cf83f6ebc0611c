//! A cfgserver node on a host of its own, with a small disk of its own.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};

use cfgserver_test_support::{self as support, NodeOptions};

use crate::disk::Disk;
use crate::enclosure::{BINARY, FOLDER};
use crate::network::Host;
use crate::wall_clock::WallClock;

pub(crate) const PORT: u16 = 26_379;
/// Much more than a node needs; little enough to be filled.
const DISK_MIB: u64 = 512;

/// A node: its process may run or not; host, disk and log stay.
pub(crate) struct Node {
    node: support::Node,
    pub(crate) host: Host,
    pub(crate) disk: Disk,
    /// From the next start on, its wall clock is what the runner says.
    pub(crate) clock: Option<WallClock>,
    /// The limit of open files before it was lowered.
    descriptors: Option<u64>,
}

impl Node {
    /// A node that is not started yet.
    pub(crate) fn new(id: u64, ip: Ipv4Addr, peers: &str, secret: &Path) -> Self {
        let host = Host::new(&format!("node-{id}"), ip);
        let disk = Disk::new(&folder(&host).join("disk"), DISK_MIB);
        let words = ["--peers", peers, "--cluster-secret-file", secret.to_str().unwrap()];
        let words = words.map(str::to_owned).into();
        let options = NodeOptions { id, port: PORT, words };
        Self {
            node: support::Node::at(host.site(), options, disk.data(), folder(&host).join("log")),
            host,
            disk,
            clock: None,
            descriptors: None,
        }
    }

    /// The same with more options.
    pub(crate) fn with(mut self, options: &[&str]) -> Self {
        self.add_words(options);
        self
    }

    /// Starts the process on its host; does not wait for it.
    pub(crate) fn start(&mut self) {
        let mut command = self.host.command("env");
        if let Some(clock) = &self.clock {
            clock.give(&mut command);
        }
        command.arg(BINARY);
        self.start_with(command);
    }

    /// Deletes its data, and gives it another id. It joins the cluster of that member, if there is one.
    pub(crate) fn renew(&mut self, id: u64, member: Option<SocketAddr>) {
        self.process.kill();
        self.disk.lose_data();
        self.id = id;
        self.remove_option("--peers");
        self.remove_option("--join");
        if let Some(member) = member {
            self.add_words(&["--join", &member.to_string()]);
        }
    }

    /// Leaves it this many free descriptors; answers how many it has open.
    pub(crate) fn starve_of_descriptors(&mut self, spare: usize) -> usize {
        if self.process.id().is_none() {
            return 0;
        }
        let open = self.files_open();
        self.descriptors = Some(self.set_open_files((open + spare) as u64));
        open
    }

    pub(crate) fn restore_descriptors(&mut self) {
        if let Some(limit) = self.descriptors.take()
            && self.is_running()
        {
            self.set_open_files(limit);
        }
    }

    /// Gives it a clock that the runner sets, from the next start on.
    pub(crate) fn take_clock(&mut self) {
        self.clock = Some(WallClock::new(&folder(&self.host)));
    }
}

fn folder(host: &Host) -> PathBuf {
    Path::new(FOLDER).join(&host.name)
}

impl Deref for Node {
    type Target = support::Node;

    fn deref(&self) -> &Self::Target {
        &self.node
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.node
    }
}
