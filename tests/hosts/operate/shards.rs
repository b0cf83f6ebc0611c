//! Two Redis Clusters on the hosts of the groups: their servers, their clients, and what is not well with them.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use cfgserver_test_support::checkers::writes::{Outcome, Write};
use cfgserver_test_support::client::{Client, Value};

use super::fleet_file::quoted;
use super::releases::{Programs, Release};
use super::server::{Access, STARTED, Server};
use super::writer::Book;
use crate::crew::Stop;
use crate::moment::{last, wait_for};
use crate::network::Host;

/// The name of each, its release, and the port at which each host has a server. Two more have the next port. The first one is there before
/// cfgserver and moves slots key by key; the second one is made by the fleet file, and moves them atomically.
const CLUSTERS: [(&str, Release, u16); 2] = [("baskets", Release::Redis7, 7_101), ("tickets", Release::Redis8, 7_201)];
pub(crate) const TIMEOUT_MS: u64 = 3_000;
/// The hosts of the first primary and of the replica of each shard, and its slots.
const SHARDS: [([usize; 2], [&str; 2]); 3] = [
    ([0, 3], ["0", "5460"]),
    ([2, 5], ["5461", "10922"]),
    ([4, 1], ["10923", "16383"]),
];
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
}

impl Shards {
    pub(crate) fn start_all(hosts: &[Host], programs: &Programs) -> Vec<Self> {
        let all = CLUSTERS.map(|cluster| Self::start(cluster, hosts, programs));
        all[0].form();
        all.into()
    }

    fn start((name, release, port): (&'static str, Release, u16), hosts: &[Host], programs: &Programs) -> Self {
        let options = format!(
            "cluster-enabled yes\ncluster-node-timeout {TIMEOUT_MS}\ncluster-allow-replica-migration no\nappendonly yes\n\
             repl-diskless-sync-delay 0\n"
        );
        let places = SHARDS.iter().flat_map(|(hosts, _)| hosts.map(|host| (host, port)));
        let places = places.chain(SPARE_HOSTS.map(|host| (host, port + 1)));
        let start = |(host, port): (usize, u16)| {
            Server::new(&hosts[host], port, release, &Access::default(), programs, &options)
        };
        let (servers, wanted) = (places.map(start).collect(), SHARDS.len());
        Self { name, wanted, servers }
    }

    fn form(&self) {
        let nodes = &self.servers[..2 * SHARDS.len()];
        for (number, server) in nodes.iter().enumerate() {
            server.call(&["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()]);
            for other in &nodes[..number] {
                server.call(&[
                    "CLUSTER",
                    "MEET",
                    &other.ip().to_string(),
                    &other.address.port().to_string(),
                ]);
            }
        }
        for (pair, (_, [first, last])) in nodes.chunks(2).zip(SHARDS) {
            pair[0].call(&["CLUSTER", "ADDSLOTSRANGE", first, last]);
            wait_for("a replica knows its primary", STARTED, || {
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
        format!(
            "[redis-clusters.{name}]\nseeds = {seeds}\nspares = {spares}\nreplace-after = \"15s\"\nshards = {wanted}\nreplicas = 1\n"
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
        (0..self.servers.len())
            .filter(|at| is_copy(&self.servers[*at]))
            .collect()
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
        (primaries != self.wanted).then(|| format!("{}: {primaries} shards have a replica in sync", self.name))
    }

    /// The acknowledged writes that it lacks; `None` if it cannot be read.
    pub(crate) fn missing(&self, writes: &[Write]) -> Option<Vec<Write>> {
        let (mut client, mut found) = (ShardClient::new(self.addresses()), BTreeSet::new());
        let low = writes.first().map_or(0, |write| write.number).to_string();
        for key in KEYS {
            let (_, numbers) = client.call(&["ZRANGEBYSCORE", key, &low, "+inf"]).ok()?;
            found.extend(
                numbers
                    .items()
                    .iter()
                    .filter_map(|number| number.text().parse::<u32>().ok()),
            );
        }
        let done = writes.iter().filter(|write| write.outcome.is_done());
        Some(done.filter(|write| !found.contains(&write.number)).copied().collect())
    }
}

/// Follows `MOVED` and `ASK`, and asks the next server after a failure.
pub(crate) struct ShardClient {
    addresses: Vec<SocketAddr>,
}

impl ShardClient {
    pub(crate) fn new(addresses: Vec<SocketAddr>) -> Self {
        Self { addresses }
    }

    /// Who has replied, and what.
    fn call(&mut self, words: &[&str]) -> Result<(SocketAddr, Value), String> {
        let mut error = String::new();
        for _ in 0..=self.addresses.len() {
            let address = self.addresses[0];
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
            let next = self.addresses.iter().position(|address| Some(*address) == moved);
            self.addresses.rotate_left(next.unwrap_or(1));
        }
        Err(error)
    }

    /// Writes unique numbers to one shard after the other.
    pub(crate) fn write(mut self, book: &Book, stop: &Stop) {
        for (number, key) in (0_u32..).zip(KEYS.iter().cycle()).take_while(|_| !stop.is_set()) {
            let text = number.to_string();
            match self.call(&["ZADD", key, &text, &text]) {
                Ok((address, _)) => book.note(number, address, Outcome::Acknowledged, String::new()),
                Err(error) => book.note(number, self.addresses[0], Outcome::Unknown, error),
            }
            last(PACE_MS);
        }
    }
}
