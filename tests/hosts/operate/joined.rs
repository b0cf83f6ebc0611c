//! Joined pools: a pool in each region, and behind each proxy a client that writes to the same keys.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_test_support::client::{Client, Value};
use cfgserver_test_support::contents::{conflicting_write, contents, differences};

use super::fleet::Fleet;
use super::fleet_file::quoted;
use super::releases::{Programs, Release};
use super::server::{Access, Server};
use crate::crew::Stop;
use crate::moment::last;
use crate::network::Host;

pub(crate) const NAME: &str = "presence";
pub(crate) const POOLS: [&str; 2] = ["presence-east", "presence-west"];
/// Each server has its release and its port.
pub(crate) const SERVERS: [(&str, Release, u16); 2] = [("s1", Release::Redis7, 7_301), ("s2", Release::Valkey9, 7_302)];
/// The hosts of a group, by its server and its pool.
const HOSTS: [[[usize; 2]; 2]; 2] = [[[0, 2], [4, 5]], [[3, 1], [5, 4]]];
pub(crate) const PROXY_PORT: u16 = 22_119;
const PATIENCE: Duration = Duration::from_secs(2);
const PACE_MS: u64 = 20;
/// Enough counters to have some on each server.
const COUNTERS: u64 = 8;

/// Empty in a run without joined pools.
#[derive(Default)]
pub(crate) struct Joined {
    pub(crate) servers: Vec<Server>,
}

pub(crate) fn group(pool: usize, server: usize) -> String {
    format!("{}-{}", POOLS[pool], SERVERS[server].0)
}

impl Joined {
    pub(crate) fn start(hosts: &[Host], programs: &Programs) -> Self {
        let mut servers = Vec::new();
        for ((_, release, port), places) in SERVERS.into_iter().zip(HOSTS) {
            let start = |host: &usize| Server::new(&hosts[*host], port, release, &Access::default(), programs, "");
            servers.extend(places.as_flattened().iter().map(start));
        }
        Self { servers }
    }

    pub(crate) fn exists(&self) -> bool {
        !self.servers.is_empty()
    }

    pub(crate) fn members(&self, pool: usize, server: usize) -> &[Server] {
        &self.servers[4 * server + 2 * pool..][..2]
    }

    /// Its sections of the fleet file.
    pub(crate) fn sections(&self) -> String {
        let mut text = String::new();
        for (pool, name) in POOLS.iter().enumerate().filter(|_| self.exists()) {
            _ = writeln!(text, "[pools.{name}]\nservers = [");
            for (server, (name, ..)) in SERVERS.iter().enumerate() {
                let instances = quoted(self.members(pool, server).iter().map(|one| one.address.to_string()));
                _ = writeln!(text, "  {{ name = \"{name}\", instances = {instances} }},");
            }
            text.push_str("]\n");
        }
        if self.exists() {
            _ = writeln!(text, "[joined.{NAME}]\npools = {POOLS:?}");
        }
        text
    }

    pub(crate) fn at(&mut self, address: SocketAddr) -> Option<&mut Server> {
        self.servers.iter_mut().find(|server| server.address == address)
    }

    pub(crate) fn on_host(&mut self, host: Ipv4Addr) -> impl Iterator<Item = &mut Server> {
        self.servers.iter_mut().filter(move |server| server.ip() == host)
    }
}

/// The sum of the counters if both regions have the same; else what differs.
pub(crate) fn equal_sum(fleet: &Fleet) -> Result<u64, String> {
    let mut sum = 0;
    for server in 0..SERVERS.len() {
        let read = |pool: usize| {
            let name = group(pool, server);
            let client = fleet
                .published(&name)
                .and_then(|primary| Client::reach(primary, PATIENCE).ok());
            client
                .and_then(|mut client| contents(&mut client))
                .ok_or(format!("{name} cannot be read"))
        };
        let (east, west) = (read(0)?, read(1)?);
        let differing = differences(&east, &west);
        if let Some(first) = differing.first() {
            return Err(format!("{} keys differ between the regions: {first}", differing.len()));
        }
        let counters = east.iter().filter(|(key, _)| key.starts_with("sum:"));
        sum += counters
            .filter_map(|(_, line)| line.rsplit(' ').next()?.parse::<u64>().ok())
            .sum::<u64>();
    }
    Ok(sum)
}

/// What the clients have done since it was last taken.
#[derive(Default)]
pub(crate) struct Increments {
    pub(crate) acknowledged: u64,
    /// A proxy replies with an error also if the instance has carried the command out.
    pub(crate) unknown: u64,
}

/// A client writes while it holds the lock: whoever holds both has quiet pools.
pub(crate) type Ledger = Arc<Mutex<Increments>>;

/// Writes through a proxy until the end of the run.
pub(crate) fn write(proxy: Ipv4Addr, ledger: &Ledger, stop: &Stop) {
    let mut client = None;
    for number in (u64::from(proxy.to_bits()) << 32..).take_while(|_| !stop.is_set()) {
        last(PACE_MS);
        let mut increments = ledger.lock().unwrap();
        client = client.or_else(|| Client::reach((proxy, PROXY_PORT).into(), PATIENCE).ok());
        let Some(open) = &mut client else { continue };
        let reply = open
            .try_call(&Vec::from_iter(conflicting_write(number).split(' ')))
            .and_then(|_| open.try_call(&["INCR", &format!("sum:{}", number % COUNTERS * 7_919)]));
        match reply {
            Ok(Value::Integer(_)) => increments.acknowledged += 1,
            _ => (increments.unknown, client) = (increments.unknown + 1, None),
        }
    }
}
