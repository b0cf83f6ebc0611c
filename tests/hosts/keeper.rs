//! A keeper on a host of its own, with a small disk, for the other region.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use cfgserver_test_support::Service;

use crate::disk::Disk;
use crate::enclosure::{BINARY, FOLDER};
use crate::network::Host;

pub(crate) const PORT: u16 = 6_390;
/// Little enough to be filled.
const DISK_MIB: u64 = 256;
/// A long run writes as much as the disk holds. The rest is for the writes that a failover leaves behind.
const BACKLOGS_MIB: u64 = DISK_MIB / 2;

pub(crate) struct Keeper {
    pub(crate) host: Host,
    folder: PathBuf,
    pub(crate) disk: Disk,
    words: Vec<String>,
    pub(crate) process: Service,
}

impl Keeper {
    /// One that is not started yet; `nodes` are their addresses, `login` is a user there and the password.
    pub(crate) fn new(name: &str, ip: Ipv4Addr, nodes: String, login: &[&str; 2]) -> Self {
        let folder = PathBuf::from(format!("{FOLDER}/{name}"));
        let disk = Disk::new(&folder.join("disk"), DISK_MIB);
        let password = folder.join("password");
        fs::write(&password, login[1]).unwrap();
        fs::set_permissions(&password, fs::Permissions::from_mode(0o600)).unwrap();
        let words = [
            ("--listen", format!("{ip}:{PORT}")),
            ("--dir", disk.data().display().to_string()),
            ("--disk-bytes", (BACKLOGS_MIB << 20).to_string()),
            ("--node", nodes),
            ("--node-user", login[0].to_owned()),
            ("--node-password-file", password.display().to_string()),
        ];
        let words = words.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
        Self { host: Host::new(name, ip), folder, disk, words: words.collect(), process: Service::default() }
    }

    /// The same with more options.
    pub(crate) fn with(mut self, options: &[&str]) -> Self {
        self.words.extend(options.iter().map(|word| (*word).to_owned()));
        self
    }

    pub(crate) fn address(&self) -> SocketAddr {
        (self.host.ip, PORT).into()
    }

    pub(crate) fn start(&mut self) {
        let mut command = self.host.command(BINARY);
        command.arg("keeper").args(&self.words);
        self.process.start(&mut command, &self.folder.join("log"));
    }
}
