//! Two Redis Clusters on the hosts of the groups: their servers, their clients, and what is not well with them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_test_support::checkers::writes::{Outcome, Write};
use cfgserver_test_support::client::{Client, Value};

use super::fleet_file::quoted;
use super::releases::{Programs, Release};
use super::server::{Access, Server};
use super::writer::Book;
use crate::crew::Stop;
use crate::moment::{last, wait_for};
use crate::network::Host;

/// The name of each, and the port at which each host has a server. Two more have the next port. The first one is there before
/// cfgserver and moves slots key by key; the second one is made by the fleet file, and moves them atomically.
const CLUSTERS: [(&str, u16); 2] = [("baskets", 7_101), ("tickets", 7_201)];
/// So many keys of each database are written once, and never change.
const FIXED_KEYS: usize = 200;
pub(crate) const TIMEOUT_MS: u64 = 3_000;
/// The hosts of the first primary and of the replica of each shard, and its slots.
const SHARDS: [([usize; 2], [&str; 2]); 3] =
    [([0, 3], ["0", "5460"]), ([2, 5], ["5461", "10922"]), ([4, 1], ["10923", "16383"])];
const SPARE_HOSTS: [usize; 2] = [1, 4];
/// A key of each shard.
const KEYS: [&str; 3] = ["b", "c", "a"];
const PATIENCE: Duration = Duration::from_secs(2);
const PACE_MS: u64 = 30;

/// Nodes and spares: which is which changes.
pub(crate) struct Shards {
    pub(crate) name: &'static str,
    /// How many shards the fleet file asks for.
    pub(crate) wanted: usize,
    pub(crate) servers: Vec<Server>,
    pub(crate) release: Release,
    /// Its Redis settings in the fleet file.
    pub(crate) settings: BTreeMap<&'static str, String>,
    /// The addresses that its client tries.
    known: Arc<Mutex<Vec<SocketAddr>>>,
    has_fixed_keys: AtomicBool,
}

impl Shards {
    /// The seed decides whether the second one runs Redis, or Valkey with several databases.
    pub(crate) fn start_all(hosts: &[Host], programs: &Programs, seed: u64) -> Vec<Self> {
        let newer = if seed.is_multiple_of(2) { Release::Valkey9 } else { Release::Redis8 };
        let all = CLUSTERS.into_iter().zip([Release::Redis7, newer]);
        let all = Vec::from_iter(all.map(|(cluster, release)| Self::start(cluster, release, hosts, programs)));
        all[0].form();
        all
    }

    fn start((name, port): (&'static str, u16), release: Release, hosts: &[Host], programs: &Programs) -> Self {
        let places = SHARDS.iter().flat_map(|(hosts, _)| hosts.map(|host| (host, port)));
        let places = places.chain(SPARE_HOSTS.map(|host| (host, port + 1)));
        let servers = Vec::from_iter(places.map(|(host, port)| empty_server(&hosts[host], port, release, programs)));
        Self {
            name,
            wanted: SHARDS.len(),
            release,
            settings: BTreeMap::new(),
            known: Arc::new(Mutex::new(servers.iter().map(|server| server.address).collect())),
            has_fixed_keys: AtomicBool::new(false),
            servers,
        }
    }

    /// Puts an empty server of its own release at the address of `like`, which must not run.
    pub(crate) fn renew(&mut self, at: usize, like: (&Host, u16), programs: &Programs) {
        self.servers[at] = empty_server(like.0, like.1, self.release, programs);
    }

    /// Tells its client where its servers are now.
    pub(crate) fn announce(&self) {
        *self.known.lock().unwrap() = self.addresses();
    }

    pub(crate) fn client(&self) -> ShardClient {
        ShardClient { known: self.known.clone(), next: self.servers[0].address }
    }

    pub(crate) fn databases(&self) -> &'static [&'static str] {
        match self.release {
            Release::Valkey9 => &["0", "1", "3"],
            _ => &["0"],
        }
    }

    /// The places of the servers that know no other, seeds aside.
    pub(crate) fn spares(&self) -> Vec<usize> {
        let is_alone = |server: &Server| {
            let info = server.call(&["CLUSTER", "INFO"]);
            info.is_some_and(|info| info.text().contains("cluster_known_nodes:1\r"))
        };
        (2..self.servers.len()).filter(|at| is_alone(&self.servers[*at])).collect()
    }

    fn form(&self) {
        let nodes = &self.servers[..2 * SHARDS.len()];
        for (number, server) in nodes.iter().enumerate() {
            server.call(&["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()]);
            for other in &nodes[..number] {
                server.call(&["CLUSTER", "MEET", &other.ip().to_string(), &other.address.port().to_string()]);
            }
        }
        for (pair, (_, [first, last])) in nodes.chunks(2).zip(SHARDS) {
            pair[0].call(&["CLUSTER", "ADDSLOTSRANGE", first, last]);
            wait_for("a replica knows its primary", pair[0].host.site().start_limit, || {
                let id = pair[0].call(&["CLUSTER", "MYID"])?;
                pair[1].call(&["CLUSTER", "REPLICATE", id.text()]).filter(Value::is_ok)
            });
        }
    }

    /// Its section of the fleet file. Every server that is not needed is a spare, also after a restore.
    pub(crate) fn section(&self) -> String {
        let [seeds, spares] = [&self.servers[..2], &self.servers]
            .map(|some| quoted(some.iter().map(|server| server.address.to_string())));
        let Self { name, wanted, .. } = self;
        let settings =
            String::from_iter(self.settings.iter().map(|(setting, value)| format!("redis.{setting} = \"{value}\"\n")));
        format!(
            "[redis-clusters.{name}]\nseeds = {seeds}\nspares = {spares}\nreplace-after = \"15s\"\nshards = {wanted}\nreplicas = 1\n{settings}"
        )
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.servers.iter().map(|server| server.address).collect()
    }

    pub(crate) fn on_host(&mut self, host: Ipv4Addr) -> impl Iterator<Item = &mut Server> {
        self.servers.iter_mut().filter(move |server| server.ip() == host)
    }

    /// Starts those on a host that do not run.
    pub(crate) fn launch(&mut self, host: Ipv4Addr, programs: &Programs) {
        for server in self.on_host(host) {
            if !server.process.is_running() {
                server.launch(programs);
            }
        }
    }

    /// The places of the replicas that are in sync.
    pub(crate) fn replicas(&self) -> Vec<usize> {
        let is_copy = |server: &Server| server.fact("replication", "master_link_status").as_deref() == Some("up");
        (0..self.servers.len()).filter(|at| is_copy(&self.servers[*at])).collect()
    }

    /// The places of the primaries of those.
    pub(crate) fn primaries(&self) -> Vec<usize> {
        let sources = self.replicas().into_iter().filter_map(|at| self.servers[at].source());
        let place = |source| self.servers.iter().position(|server| server.address == source);
        Vec::from_iter(sources.filter_map(place).collect::<BTreeSet<usize>>())
    }

    /// What is not well, by the servers themselves.
    pub(crate) fn complaint(&self) -> Option<String> {
        let primaries = self.primaries().len();
        let short = (primaries != self.wanted).then(|| format!("{primaries} shards have a replica in sync"));
        let complaint = short.or_else(|| self.databases().iter().find_map(|database| self.misplaced_keys(database)));
        self.has_fixed_keys.fetch_or(complaint.is_none(), Ordering::Relaxed);
        complaint.map(|complaint| format!("{}: {complaint}", self.name))
    }

    /// Each fixed key of a database must be on one primary, and on its replicas. They are written until they have all been seen once.
    fn misplaced_keys(&self, database: &str) -> Option<String> {
        let write = format!("for n = 1, {FIXED_KEYS} do redis.pcall('SET', 'fixed:' .. n, n) end");
        let keys_of = |server: &Server| {
            let keys = server.call_in(database, &["KEYS", "fixed:*"]).unwrap_or(Value::Null);
            BTreeSet::from_iter(keys.items().iter().map(|key| key.text().to_owned()))
        };
        let mut held = BTreeMap::new();
        for primary in self.primaries().into_iter().map(|at| &self.servers[at]) {
            if !self.has_fixed_keys.load(Ordering::Relaxed) {
                primary.call_in(database, &["EVAL", &write, "0"]);
            }
            held.insert(primary.address, keys_of(primary));
        }
        let (all, different) = (held.values().flatten().count(), BTreeSet::from_iter(held.values().flatten()).len());
        if (all, different) != (FIXED_KEYS, FIXED_KEYS) {
            return Some(format!("database {database} has {different} of {FIXED_KEYS} keys, in {all} copies"));
        }
        let mut replicas = self.replicas().into_iter().map(|at| &self.servers[at]);
        let differing =
            replicas.find(|replica| replica.source().and_then(|source| held.get(&source)) != Some(&keys_of(replica)));
        differing.map(|replica| format!("{} has other keys in database {database} than its primary", replica.name()))
    }

    /// The acknowledged writes that it lacks; `None` if it cannot be read.
    pub(crate) fn missing(&self, writes: &[Write]) -> Option<Vec<Write>> {
        let (mut client, mut found) = (self.client(), BTreeSet::new());
        let low = writes.first().map_or(0, |write| write.number).to_string();
        for key in KEYS {
            let (_, numbers) = client.call(&["ZRANGEBYSCORE", key, &low, "+inf"]).ok()?;
            found.extend(numbers.items().iter().filter_map(|number| number.text().parse::<u32>().ok()));
        }
        let done = writes.iter().filter(|write| write.outcome.is_done());
        Some(done.filter(|write| !found.contains(&write.number)).copied().collect())
    }
}

fn empty_server(host: &Host, port: u16, release: Release, programs: &Programs) -> Server {
    let databases = if release == Release::Valkey9 { "cluster-databases 4\n" } else { "" };
    let options = format!(
        "cluster-enabled yes\ncluster-node-timeout {TIMEOUT_MS}\ncluster-allow-replica-migration no\nappendonly yes\n\
         repl-diskless-sync-delay 0\n{databases}"
    );
    Server::new(host, port, release, &Access::default(), programs, &options)
}

/// Follows `MOVED` and `ASK`, and asks the next server after a failure.
pub(crate) struct ShardClient {
    known: Arc<Mutex<Vec<SocketAddr>>>,
    next: SocketAddr,
}

impl ShardClient {
    /// Who has replied, and what.
    fn call(&mut self, words: &[&str]) -> Result<(SocketAddr, Value), String> {
        let mut error = String::new();
        let addresses = self.known.lock().unwrap().clone();
        let mut at = addresses.iter().position(|address| *address == self.next).unwrap_or(0);
        for _ in 0..=addresses.len() {
            let address = addresses[at];
            self.next = address;
            let call = |mut client: Client| {
                if error.starts_with("ASK ") {
                    client.try_call(&["ASKING"])?;
                }
                client.try_call(words)
            };
            error = match Client::reach(address, PATIENCE).and_then(call) {
                Ok(Value::Error(error)) => error,
                Ok(reply) => return Ok((address, reply)),
                Err(error) => error.to_string(),
            };
            let moved = error.split(' ').nth(2).and_then(|address| address.parse().ok());
            let next = addresses.iter().position(|address| Some(*address) == moved);
            at = next.unwrap_or((at + 1) % addresses.len());
        }
        Err(error)
    }

    /// Writes unique numbers to one shard after the other.
    pub(crate) fn write(mut self, book: &Book, stop: &Stop) {
        for (number, key) in (0_u32..).zip(KEYS.iter().cycle()).take_while(|_| !stop.is_set()) {
            let text = number.to_string();
            match self.call(&["ZADD", key, &text, &text]) {
                Ok((address, _)) => book.note(number, address, Outcome::Acknowledged, String::new()),
                Err(error) => book.note(number, self.next, Outcome::Unknown, error),
            }
            last(PACE_MS);
        }
    }
}
