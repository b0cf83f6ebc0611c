//! A Redis server on a host of its own, and groups of them.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use cfgserver_test_support::client::{Client, Value};

use crate::enclosure::FOLDER;
use crate::moment::wait_for;
use crate::network::Host;
use crate::service::Service;

pub(crate) const PORT: u16 = 6_379;
const PATIENCE: Duration = Duration::from_secs(2);
const STARTED: Duration = Duration::from_secs(60);

/// One instance: its process may run or not; host and data stay.
pub(crate) struct Redis {
    pub(crate) host: Host,
    folder: PathBuf,
    pub(crate) process: Service,
}

impl Redis {
    /// Starts an empty one; `options` are lines of its configuration.
    pub(crate) fn new(name: &str, ip: Ipv4Addr, options: &str) -> Self {
        let folder = PathBuf::from(format!("{FOLDER}/{name}"));
        fs::create_dir_all(&folder).unwrap();
        // Written down, because CONFIG REWRITE and a restart go by the file.
        let text = format!(
            "port {PORT}\nbind {ip}\nprotected-mode no\ndir {}\nsave \"\"\nappendonly yes\nappendfsync everysec\n\
             repl-diskless-sync-delay 0\nrepl-ping-replica-period 1\nrepl-timeout 10\n{options}",
            folder.display()
        );
        fs::write(folder.join("redis.conf"), text).unwrap();
        let mut redis = Self {
            host: Host::new(name, ip),
            folder,
            process: Service::default(),
        };
        redis.start();
        redis
    }

    pub(crate) fn address(&self) -> SocketAddr {
        (self.host.ip, PORT).into()
    }

    /// Starts it with the data and the configuration that it had, and waits until it answers.
    #[track_caller]
    pub(crate) fn start(&mut self) {
        let mut command = self.host.command("redis-server");
        command.arg(self.folder.join("redis.conf"));
        self.process.start(&mut command, &self.folder.join("log"));
        let what = format!("{} answers", self.host.name);
        wait_for(&what, STARTED, || {
            let answer = self.call(&["PING"])?;
            // One that is out of its group refuses even that.
            (answer == Value::Simple("PONG".to_owned()) || answer.text().starts_with("MASTERDOWN")).then_some(())
        });
    }

    /// One request on a connection of its own; `None` when there is no answer.
    pub(crate) fn call(&self, words: &[&str]) -> Option<Value> {
        Client::reach(self.address(), PATIENCE).ok()?.try_call(words).ok()
    }

    /// Whether it is a primary, by its own word.
    pub(crate) fn is_primary(&self) -> bool {
        self.replication().is_some_and(|text| text.contains("role:master\r\n"))
    }

    /// Whether it is a replica of that host with its link up.
    pub(crate) fn follows(&self, primary: Ipv4Addr) -> bool {
        self.replication().is_some_and(|text| {
            text.contains("role:slave\r\n")
                && text.contains(&format!("master_host:{primary}\r\n"))
                && text.contains("master_link_status:up\r\n")
        })
    }

    /// Whether it follows nothing and serves neither reads nor writes.
    pub(crate) fn is_detached(&self) -> bool {
        let refuses = |text: &str| text.starts_with("MASTERDOWN");
        self.replication()
            .is_some_and(|text| text.contains("role:slave\r\n") && text.contains("master_port:0\r\n"))
            && self
                .call(&["GET", "probe"])
                .is_some_and(|answer| refuses(answer.text()))
    }

    pub(crate) fn run_id(&self) -> Option<String> {
        let info = self.call(&["INFO", "server"])?;
        let id = info.text().lines().find_map(|line| line.strip_prefix("run_id:"))?;
        Some(id.to_owned())
    }

    fn replication(&self) -> Option<String> {
        Some(self.call(&["INFO", "replication"])?.text().to_owned())
    }
}

/// A primary with its replicas, and one instance that is out of the group.
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) members: Vec<Redis>,
    /// The place of the one that is out, or is to leave.
    pub(crate) out: usize,
}

impl Group {
    /// Group number `number` (from 1) of `size` running instances; the first is the primary. One more is out.
    pub(crate) fn start(number: u8, size: u8) -> Self {
        let ip = |member: u8| Ipv4Addr::new(10, 77, 10 + number, member);
        let member = |member: u8| {
            let options = if member == 1 {
                String::new()
            } else if member > size {
                "replicaof 127.0.0.1 0\nreplica-serve-stale-data no\n".to_owned()
            } else {
                format!("replicaof {} {PORT}\n", ip(1))
            };
            Redis::new(&format!("redis-{number}-{member}"), ip(member), &options)
        };
        Self {
            name: format!("g{number}"),
            members: (1..=size + 1).map(member).collect(),
            out: usize::from(size),
        }
    }

    /// How many instances it is to have.
    pub(crate) fn size(&self) -> usize {
        self.members.len() - 1
    }

    pub(crate) fn place_of(&self, ip: Ipv4Addr) -> Option<usize> {
        self.members.iter().position(|member| member.host.ip == ip)
    }
}
