//! Joined pools: a pool in each region, and behind each proxy a client that writes to the same keys.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_test_support::client::{Client, Value};
use cfgserver_test_support::contents::{Contents, conflicting_write, contents, differences};

use super::checks::MISSING;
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
/// A rate limiter whose first hit sets the time. Its windows often end while a hit is on its way.
const HIT: &str =
    "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], 150) end return n";
/// Rebuilds a list with two equal elements.
const REBUILD: &str = "redis.call('DEL', KEYS[1]) return redis.call('RPUSH', KEYS[1], ARGV[1], ARGV[1])";
/// How many users of the presence set each client has.
const USERS: u64 = 5;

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

/// Checks what the applications promise their users. `online` has the users whose last write is known to have held.
fn check_applications(keys: &Contents, online: &BTreeMap<String, bool>) -> Result<(), String> {
    if let Some((key, line)) = keys.iter().find(|(key, line)| key.starts_with("limit:") && line.contains("until -1")) {
        return Err(format!("the window of {key} never ends: {line}"));
    }
    let words = |key: &str| {
        keys.get(key).and_then(|line| line.split_once(": ")).map(|(_, words)| Vec::from_iter(words.split(' ')))
    };
    // Both regions can find it missing, and then each adds its pair.
    if let Some(list) = words("top").filter(|list| list.chunks(2).any(|pair| pair.len() < 2 || pair[0] != pair[1])) {
        return Err(format!("the rebuilt list is {list:?}"));
    }
    let members = words("online").unwrap_or_default();
    match online.iter().find(|(user, is_online)| members.contains(&user.as_str()) != **is_online) {
        Some((user, is_online)) => {
            Err(format!("{user} has {}, and online are {members:?}", if *is_online { "come" } else { "left" }))
        }
        None => Ok(()),
    }
}

/// The contents of the files of saved writes that `cfgserver lost` names.
fn saved_writes(fleet: &Fleet) -> String {
    let listed = fleet.command(&["lost"]).output;
    let words = listed.split(|letter: char| letter.is_whitespace() || letter == ';');
    let files = words.filter(|word| word.ends_with(".outdated"));
    String::from_utf8_lossy(&files.flat_map(fs::read).flatten().collect::<Vec<u8>>()).into_owned()
}

/// Checks that each key, given with its server, is in both regions or among the saved writes.
pub(crate) fn check_stranded(fleet: &Fleet, keys: &[(usize, String)]) -> Result<(), String> {
    let has = |pool, (server, key): &(usize, String)| {
        let primary = fleet.published(&group(pool, *server));
        let mut members = fleet.joined.members(pool, *server).iter();
        let primary = members.find(|member| Some(member.address) == primary);
        primary.and_then(|primary| primary.call(&["EXISTS", key])) == Some(Value::Integer(1))
    };
    let mut missing = Vec::from_iter(keys.iter().filter(|key| !has(0, key) || !has(1, key)));
    if missing.is_empty() {
        return Ok(());
    }
    let (undelivered, saved) = (missing.len(), saved_writes(fleet));
    missing.retain(|(_, key)| !saved.contains(&format!("{key}\r\n")));
    match missing.first() {
        Some((_, key)) => Err(format!(
            "{} writes that a keeper had on its disk are {MISSING}, and cfgserver lost does not have them: {key}",
            missing.len()
        )),
        None => {
            println!("    {NAME}: {undelivered} writes that only a keeper had are saved, not delivered");
            Ok(())
        }
    }
}

/// The sum of the counters if both regions have the same and the applications are right; else what is wrong.
pub(crate) fn equal_sum(fleet: &Fleet, online: &BTreeMap<String, bool>) -> Result<u64, String> {
    let (mut sum, mut all) = (0, Contents::new());
    for server in 0..SERVERS.len() {
        let read = |pool: usize| {
            let name = group(pool, server);
            let client = fleet.published(&name).and_then(|primary| Client::reach(primary, PATIENCE).ok());
            client.and_then(|mut client| contents(&mut client)).ok_or(format!("{name} cannot be read"))
        };
        let (east, west) = (read(0)?, read(1)?);
        let differing = differences(&east, &west);
        if let Some(first) = differing.first() {
            return Err(format!("{} keys differ between the regions: {first}", differing.len()));
        }
        let counters = east.iter().filter(|(key, _)| key.starts_with("sum:"));
        sum += counters.filter_map(|(_, line)| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>();
        all.extend(east);
    }
    check_applications(&all, online).map(|()| sum)
}

/// What the clients have done since it was last taken.
#[derive(Default)]
pub(crate) struct Increments {
    pub(crate) acknowledged: u64,
    /// A proxy replies with an error also if the instance has carried the command out.
    pub(crate) unknown: u64,
    /// Whether each user of the presence set is online, if the last write had an effect.
    pub(crate) online: BTreeMap<String, bool>,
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
        let (user, is_online) = (format!("{:x}{}", proxy.to_bits() % 4_096, number % USERS), number % 3 > 0);
        let reply = open
            .try_call(&Vec::from_iter(conflicting_write(number).split(' ')))
            .and_then(|_| open.try_call(&["EVAL", HIT, "1", &format!("limit:{}", number % 2)]))
            .and_then(|_| open.try_call(&["EVAL", REBUILD, "1", "top", &number.to_string()]))
            .and_then(|_| {
                increments.online.remove(&user);
                let reply = open.try_call(&[if is_online { "SADD" } else { "SREM" }, "online", &user])?;
                increments.online.extend((reply == Value::Integer(1)).then_some((user, is_online)));
                Ok(reply)
            })
            .and_then(|_| open.try_call(&["INCR", &format!("sum:{}", number % COUNTERS * 7_919)]));
        match reply {
            Ok(Value::Integer(_)) => increments.acknowledged += 1,
            _ => (increments.unknown, client) = (increments.unknown + 1, None),
        }
    }
}
