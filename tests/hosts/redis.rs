//! A Redis server on a host of its own, and groups of them.

use std::net::Ipv4Addr;
use std::ops::Deref;
use std::path::Path;

use cfgserver_test_support::{self as support, Service, Value};

use crate::enclosure::FOLDER;
use crate::network::Host;

pub(crate) const PORT: u16 = 6_379;

/// One instance: its process may run or not; host and data stay.
pub(crate) struct Redis {
    redis: support::Redis,
    pub(crate) host: Host,
}

impl Redis {
    /// Starts an empty one; `options` are lines of its configuration.
    pub(crate) fn new(name: &str, ip: Ipv4Addr, options: &str) -> Self {
        let host = Host::new(name, ip);
        let options = ["protected-mode no", "appendfsync everysec", "repl-timeout 10", options];
        let redis = support::Redis::at(host.site(), PORT, Path::new(FOLDER).join(name), &options);
        let mut redis = Self { redis, host };
        redis.start();
        redis
    }

    /// Starts it on its host with the data and the configuration that it had, and waits until it answers.
    #[track_caller]
    pub(crate) fn start(&mut self) {
        // An instance that is out of its group refuses even PING.
        self.redis.start_with(self.host.command("redis-server"), is_master_down);
    }

    pub(crate) fn process_mut(&mut self) -> &mut Service {
        &mut self.redis.process
    }

    /// Whether it is a primary, by its own word.
    pub(crate) fn is_primary(&self) -> bool {
        self.shows(&[("role", "master")])
    }

    /// Whether it is a replica of that host with its link up.
    pub(crate) fn follows(&self, primary: Ipv4Addr) -> bool {
        let host = primary.to_string();
        self.shows(&[("role", "slave"), ("master_host", &host), ("master_link_status", "up")])
    }

    /// Whether it follows nothing and serves neither reads nor writes.
    pub(crate) fn is_detached(&self) -> bool {
        self.shows(&[("role", "slave"), ("master_port", "0")])
            && self.try_call(&["GET", "probe"]).as_ref().is_some_and(is_master_down)
    }

    pub(crate) fn run_id(&self) -> Option<String> {
        Some(self.try_call(&["INFO", "server"])?.info("run_id")?.to_owned())
    }

    /// Whether one reply to `INFO replication` has all these lines.
    fn shows(&self, lines: &[(&str, &str)]) -> bool {
        let reply = self.try_call(&["INFO", "replication"]);
        reply.is_some_and(|reply| lines.iter().all(|(name, value)| reply.info(name) == Some(value)))
    }
}

fn is_master_down(reply: &Value) -> bool {
    reply.text().starts_with("MASTERDOWN")
}

// No `DerefMut`: the `restart` methods would start Redis outside its network namespace.
impl Deref for Redis {
    type Target = support::Redis;

    fn deref(&self) -> &Self::Target {
        &self.redis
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
        Self { name: format!("g{number}"), members: (1..=size + 1).map(member).collect(), out: usize::from(size) }
    }

    /// How many instances it is to have.
    pub(crate) fn size(&self) -> usize {
        self.members.len() - 1
    }

    pub(crate) fn place_of(&self, ip: Ipv4Addr) -> Option<usize> {
        self.members.iter().position(|member| member.host.ip == ip)
    }
}
