//! Proxies: nutcracker on hosts of their own, run by agents, and a client of each pool behind each.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cfgserver_test_support::Service;
use cfgserver_test_support::chance::Chance;
use cfgserver_test_support::checkers::writes::Outcome;
use cfgserver_test_support::client::{Client, Value};
use rustix::process::{Pid, Signal, kill_process};

use super::fleet::Fleet;
use super::joined;
use super::operator::{self, USER};
use super::proxy_starts::{self, Restarts};
use super::writer::Book;
use crate::crew::Stop;
use crate::enclosure::{BINARY, FOLDER};
use crate::moment::last;
use crate::network::Host;
use crate::writer::{self, numbers_held};

pub(crate) const NETWORK: u8 = 31;
const FIRST_PORT: u16 = 22_121;
const PACE_MS: u64 = 50;
const ROWS: u32 = 16;
const PATIENCE: Duration = Duration::from_secs(2);
/// The pool whose replicas serve a pool for reads, and the port of that one. It falls back on the primaries: some groups have only one
/// replica, and their hosts could not be drained otherwise.
const READ_POOL: &str = "orders";
const READ_PORT: u16 = 22_120;
/// Enough keys to reach each server of a pool.
const READ_KEYS: u32 = 24;
/// A script that returns the role and the port of the instance. twemproxy passes no INFO on.
const WHO_REPLIES: &str =
    "local info = redis.call('INFO') return info:match('role:%a+') .. ' ' .. info:match('tcp_port:%d+')";

/// The address of proxy number `number`.
pub(crate) fn ip(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, NETWORK, number)
}

/// The beginning of an agent's configuration.
pub(super) fn agent_login(fleet: &Fleet, folder: &Path) -> String {
    let nodes = Vec::from_iter(fleet.nodes.iter().map(|node| node.address().to_string()));
    format!(
        "nodes = {nodes:?}\nuser = \"{USER}\"\npassword-file = {:?}\nstate-dir = {:?}\n",
        operator::folder().join("password"),
        folder.join("agent"),
    )
}

/// A host with an agent, which runs nutcracker.
pub(crate) struct Proxy {
    pub(crate) host: Host,
    folder: PathBuf,
    pub(crate) agent: Service,
    pub(crate) options: PoolOptions,
    /// How many restarts with the same ring the steps have made necessary.
    pub(crate) excused_restarts: usize,
}

/// The options of a proxy's pools that the seed decides.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PoolOptions {
    auto_eject_hosts: bool,
    server_failure_limit: u64,
    pub(crate) server_connections: u64,
    preconnect: bool,
    timeout_ms: u64,
}

impl PoolOptions {
    fn draw(number: u8, seed: u64) -> Self {
        let mut chance = Chance::new(seed.wrapping_mul(1_000).wrapping_add(number.into()));
        Self {
            auto_eject_hosts: chance.permille(500),
            server_failure_limit: chance.within(1, 3),
            // The first proxy shows that none is restarted needlessly.
            server_connections: if number == 1 { 1 } else { *chance.pick(&[1, 2, 8]) },
            preconnect: chance.permille(500),
            timeout_ms: *chance.pick(&[600, 1_000]),
        }
    }

    fn lines(self) -> String {
        format!(
            "  auto_eject_hosts: {}\n  server_failure_limit: {}\n  server_connections: {}\n  preconnect: {}\n  timeout: {}\n",
            self.auto_eject_hosts, self.server_failure_limit, self.server_connections, self.preconnect, self.timeout_ms
        )
    }
}

/// A pool as the clients of a proxy see it.
#[derive(Clone, Debug)]
pub(crate) struct Door {
    /// The proxy and the pool, for people.
    pub(crate) name: String,
    pub(crate) pool: String,
    address: SocketAddr,
    password: Option<String>,
}

impl Proxy {
    /// Starts the agent of proxy number `number`, with the pools and primaries as they are now.
    pub(crate) fn start(number: u8, fleet: &Fleet, seed: u64) -> Self {
        let host = Host::new(&format!("proxy-{number}"), ip(number));
        let folder = PathBuf::from(format!("{FOLDER}/{}", host.name));
        fs::create_dir_all(&folder).unwrap();
        let mut proxy = Self {
            host,
            folder,
            agent: Service::default(),
            options: PoolOptions::draw(number, seed),
            excused_restarts: 0,
        };
        println!("{}: {:?}", proxy.host.name, proxy.options);
        fs::write(proxy.file(), proxy.pools(fleet)).unwrap();
        let agent = format!(
            "{}[proxy]\nkind = \"nutcracker\"\nnames = true\ntemplate = \"nutcracker.yml\"\n\
             run = {:?}\n[pools]\n{READ_POOL}-read = {{ pool = \"{READ_POOL}\", reads = true, or-primary = true }}\n",
            agent_login(fleet, &proxy.folder),
            proxy_starts::COMMAND,
        );
        fs::write(proxy.folder.join("agent.toml"), agent).unwrap();
        proxy.start_agent();
        proxy
    }

    fn pools(&self, fleet: &Fleet) -> String {
        let (mut text, options) = (String::new(), self.options.lines());
        for (place, (name, pool)) in (0..).zip(&fleet.file.pools) {
            let distribution = pool.section.settings["distribution"].trim_matches('"');
            _ = write!(
                text,
                "{name}:\n  listen: {}:{}\n  hash: fnv1a_64\n  distribution: {distribution}\n  redis: true\n  \
                 server_retry_timeout: 200\n{options}",
                self.host.ip,
                FIRST_PORT + place
            );
            if let Some(password) = fleet.password_of(name) {
                _ = writeln!(text, "  redis_auth: {password}");
            }
            text.push_str("  servers:\n");
            for (server, group) in &pool.servers {
                let address = fleet.published(group).unwrap();
                _ = writeln!(text, "    - {address}:1 {server}");
            }
        }
        if fleet.joined.exists() {
            _ = write!(
                text,
                "{}:\n  listen: {}:{}\n  redis: true\n{options}",
                joined::NAME,
                self.host.ip,
                joined::PROXY_PORT
            );
        }
        _ = write!(text, "{READ_POOL}-read:\n  listen: {}:{READ_PORT}\n  redis: true\n{options}", self.host.ip);
        text
    }

    /// What is wrong with the pool for reads: a replica must reply for each key. A write would show that too, but the status reports
    /// replicas that keep receiving writes.
    pub(crate) fn read_complaint(&self) -> Option<String> {
        let name = format!("{} for reads of {READ_POOL}", self.host.name);
        let Ok(mut client) = Client::reach((self.host.ip, READ_PORT).into(), PATIENCE) else {
            return Some(format!("{name} cannot be reached"));
        };
        (0..READ_KEYS).find_map(|number| {
            let reply = client.try_call(&["EVAL", WHO_REPLIES, "1", &format!("{}-never-written", number * 7_919)]);
            let is_replica = reply.as_ref().is_ok_and(|reply| reply.text().starts_with("role:slave"));
            (!is_replica).then(|| format!("{name} replies {reply:?}"))
        })
    }

    /// Complains while the proxy has yet to restart with the servers of the fleet file.
    pub(crate) fn ring_complaint(&self, fleet: &Fleet) -> Option<String> {
        let file = self.starts().pop().unwrap_or_default();
        fleet.file.pools.iter().find_map(|(name, pool)| {
            let running = proxy_starts::server_names(&file, name);
            let wanted = pool.servers.iter().map(|(server, _)| server.clone()).collect();
            (running != wanted).then(|| format!("{} runs {name} with the servers {running:?}", self.host.name))
        })
    }

    pub(crate) fn restarts(&self) -> Restarts {
        Restarts::read(&self.folder)
    }

    /// The file of each start of the proxy.
    pub(crate) fn starts(&self) -> Vec<String> {
        Vec::from_iter(proxy_starts::read(&self.folder).into_iter().map(|(_, file)| file))
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.folder.join("nutcracker.yml")
    }

    /// Kills nutcracker, which the agent starts again with the file that it finds. Returns whether it was running.
    pub(crate) fn kill_process(&mut self) -> bool {
        let process = || {
            let identity = fs::read(self.folder.join("agent/child.json")).ok()?;
            let identity: serde_json::Value = serde_json::from_slice(&identity).ok()?;
            Pid::from_raw(identity["pid"].as_i64()?.try_into().ok()?)
        };
        let process = process().filter(|_| self.agent.is_running());
        process.is_some_and(|process| kill_process(process, Signal::KILL).is_ok())
    }

    pub(crate) fn start_agent(&mut self) {
        if self.agent.is_running() {
            return;
        }
        let mut command = self.host.command(BINARY);
        command.args(["agent", "--config"]).arg(self.folder.join("agent.toml"));
        self.agent.start(&mut command, &self.folder.join("log"));
    }

    /// The pools behind it.
    pub(crate) fn doors(&self, fleet: &Fleet) -> Vec<Door> {
        let doors = (0..).zip(fleet.file.pools.keys()).map(|(place, pool)| {
            Door::new(&self.host, pool, (self.host.ip, FIRST_PORT + place).into(), fleet.password_of(pool))
        });
        doors.collect()
    }
}

impl Door {
    pub(super) fn new(host: &Host, pool: &str, address: SocketAddr, password: Option<String>) -> Self {
        Self { name: format!("{} for {pool}", host.name), pool: pool.to_owned(), address, password }
    }

    pub(crate) fn connect(&self) -> std::io::Result<Client> {
        let mut client = Client::reach(self.address, PATIENCE)?;
        if let Some(password) = &self.password {
            client.try_call(&["AUTH", password])?;
        }
        Ok(client)
    }

    /// Its keys are in rows, so that each server gets some.
    fn row(&self, row: u32) -> String {
        format!("{}:{row}", self.name.replace(' ', "-"))
    }

    /// The numbers that the pool has, of those from `low` to `high`.
    pub(crate) fn numbers_held(&self, low: u32, high: u32) -> Option<BTreeSet<u32>> {
        let mut client = self.connect().ok()?;
        let rows = (0..ROWS).map(|row| numbers_held(&mut client, &self.row(row), low, high));
        let rows: Option<Vec<BTreeSet<u32>>> = rows.collect();
        Some(rows?.into_iter().flatten().collect())
    }

    /// Writes unique numbers until the end of the run. The proxy cannot ask whether a replica has them.
    pub(crate) fn write(&self, book: &Book, stop: &Stop) {
        let mut number = 0;
        while !stop.is_set() {
            number += 1;
            match self.connect() {
                Ok(client) => self.write_on(client, &mut number, book, stop),
                Err(error) => book.note(number, self.address, Outcome::Refused, error.to_string()),
            }
            last(PACE_MS);
        }
    }

    fn write_on(&self, mut client: Client, number: &mut u32, book: &Book, stop: &Stop) {
        while !stop.is_set() {
            let key = writer::key(&self.row(*number % ROWS), *number);
            let (outcome, error) = match client.try_call(&["RPUSH", &key, &number.to_string()]) {
                Ok(Value::Integer(_)) => (Outcome::Acknowledged, String::new()),
                Ok(reply) => (Outcome::Refused, reply.text().to_owned()),
                Err(error) => (Outcome::Unknown, error.to_string()),
            };
            book.note(*number, self.address, outcome, error);
            if outcome == Outcome::Unknown {
                return;
            }
            last(PACE_MS);
            *number += 1;
        }
    }
}
