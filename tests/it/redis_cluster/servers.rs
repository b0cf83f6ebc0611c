//! Servers with `cluster-enabled`. Host N is 127.0.1.N.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cfgserver_test_support::{Client, FAILOVER, Lab, Process, SOON, Value, now, wait_until};

/// `cluster-node-timeout`, unless a test sets another.
pub(super) const TIMEOUT_MS: u64 = 1_000;
/// Redis's default. A test that allows no client error needs it: a server that the machine holds up for [`TIMEOUT_MS`] counts as
/// failed, and the others answer `CLUSTERDOWN`.
pub(super) const DEFAULT_TIMEOUT: &str = "cluster-node-timeout 15000";
const SLOTS: usize = 16_384;

pub(super) fn host(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, number)
}

fn own_epoch(nodes: &str) -> usize {
    let own = nodes.lines().find(|line| line.contains("myself")).unwrap();
    own.split(' ').nth(6).unwrap().parse().unwrap()
}

pub(super) struct Server {
    pub(super) address: SocketAddr,
    bus_port: u16,
    program: PathBuf,
    folder: PathBuf,
    process: Option<Process>,
    /// How often it was killed.
    pub(super) deaths: Arc<AtomicUsize>,
    /// What the test logs in with; empty for nothing.
    pub(super) password: String,
}

impl Server {
    /// An empty one that knows no other. `options` are lines of its configuration.
    pub(super) fn start(lab: &Lab, program: &Path, on: u8, options: &[&str]) -> Self {
        let (port, bus_port) = (lab.port(), lab.port());
        let folder = lab.folder().join(format!("redis-{port}"));
        fs::create_dir_all(&folder).unwrap();
        let text = format!(
            "port {port}\ncluster-port {bus_port}\ndir {}\nsave \"\"\nprotected-mode no\ncluster-enabled yes\n\
             cluster-node-timeout {TIMEOUT_MS}\ncluster-allow-replica-migration no\nrepl-diskless-sync-delay 0\n\
             repl-ping-replica-period 1\n{}\n",
            folder.display(),
            options.join("\n")
        );
        fs::write(folder.join("redis.conf"), text).unwrap();
        let password = options.iter().find_map(|line| line.strip_prefix("requirepass "));
        let mut server = Self {
            address: (host(on), port).into(),
            bus_port,
            program: program.to_owned(),
            folder,
            process: None,
            deaths: Arc::default(),
            password: password.unwrap_or_default().to_owned(),
        };
        server.restart();
        server
    }

    /// Starts it again at its present address, with its id and without its data.
    #[track_caller]
    pub(super) fn restart(&mut self) {
        let (mut command, ip) = (Command::new(&self.program), self.address.ip().to_string());
        command.arg(self.folder.join("redis.conf")).current_dir(&self.folder);
        for option in ["--bind", "--bind-source-addr", "--cluster-announce-ip"] {
            command.args([option, &ip]);
        }
        self.process = Some(Process::start(&mut command, &self.folder.join("log")));
        wait_until(&format!("{} answers", self.address), SOON, || self.try_call(&["PING"]).text() == "PONG");
    }

    /// Adds a line to its configuration file.
    pub(super) fn configure_next_process(&self, line: &str) {
        let mut file = fs::OpenOptions::new().append(true).open(self.folder.join("redis.conf")).unwrap();
        writeln!(file, "{line}").unwrap();
    }

    /// `kill -9`.
    pub(super) fn kill(&mut self) {
        self.deaths.fetch_add(1, Ordering::SeqCst);
        self.process.take().expect("it runs").kill();
    }

    /// SIGSTOP.
    pub(super) fn freeze(&mut self) {
        self.process.as_mut().expect("it runs").freeze();
    }

    /// SIGCONT.
    pub(super) fn thaw(&mut self) {
        self.process.as_mut().expect("it runs").thaw();
    }

    /// Dies as the target of a migration can: with a new epoch on its disk that no other node has heard of. Returns that epoch.
    pub(super) fn die_with_unannounced_epoch(&mut self) -> usize {
        let mut stream = TcpStream::connect(self.address).unwrap();
        let requests = "CLUSTER BUMPEPOCH\r\nCLUSTER SAVECONFIG\r\nSHUTDOWN NOSAVE NOW\r\n";
        stream.write_all(requests.as_bytes()).unwrap();
        _ = stream.read_to_end(&mut Vec::new());
        self.kill();
        own_epoch(&fs::read_to_string(self.folder.join("nodes.conf")).unwrap())
    }

    /// Restarts it with an edited `nodes.conf`.
    pub(super) fn restart_with_view(&mut self, edit: impl FnOnce(&str) -> String) {
        self.kill();
        let path = self.folder.join("nodes.conf");
        fs::write(&path, edit(&fs::read_to_string(&path).unwrap())).unwrap();
        self.restart();
    }

    /// Its config epoch.
    pub(super) fn epoch(&self) -> usize {
        own_epoch(self.call(&["CLUSTER", "NODES"]).text())
    }

    /// Starts it again without its files, so under a new id.
    pub(super) fn restart_wiped(&mut self) {
        fs::remove_file(self.folder.join("nodes.conf")).unwrap();
        self.restart();
    }

    /// The reply to a request in a database.
    pub(super) fn call_in(&self, database: usize, words: &[&str]) -> Value {
        let mut client = Client::reach(self.address, SOON).unwrap();
        assert!(client.call(&["SELECT", &database.to_string()]).is_ok());
        client.call(words)
    }

    /// A number in its INFO.
    pub(super) fn figure(&self, name: &str) -> usize {
        let info = self.call(&["INFO"]);
        let value = info.text().lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap().parse().unwrap()
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn name(&self) -> String {
        self.address.to_string()
    }

    /// The reply; null without one.
    pub(super) fn try_call(&self, words: &[&str]) -> Value {
        let reply = Client::reach(self.address, SOON).and_then(|mut client| {
            if !self.password.is_empty() {
                client.try_call(&["AUTH", &self.password])?;
            }
            client.try_call(words)
        });
        reply.unwrap_or(Value::Null)
    }

    /// A request that must succeed.
    #[track_caller]
    pub(super) fn call(&self, words: &[&str]) -> Value {
        let reply = self.try_call(words);
        assert!(!reply.is_error() && reply != Value::Null, "{words:?} at {}: {reply}", self.address);
        reply
    }

    pub(super) fn id(&self) -> String {
        self.call(&["CLUSTER", "MYID"]).text().to_owned()
    }

    /// Whether a reply has this text.
    pub(super) fn says(&self, words: &[&str], text: &str) -> bool {
        self.try_call(words).text().contains(text)
    }

    pub(super) fn is_primary(&self) -> bool {
        self.says(&["INFO", "replication"], "role:master")
    }

    /// Whether it is a replica of that server, with its link up.
    pub(super) fn copies(&self, primary: &Self) -> bool {
        let (ip, port) = (primary.address.ip(), primary.address.port());
        let lines = format!("master_host:{ip}\r\nmaster_port:{port}\r\nmaster_link_status:up");
        self.says(&["INFO", "replication"], &lines)
    }

    pub(super) fn knows(&self, id: &str) -> bool {
        self.says(&["CLUSTER", "NODES"], id)
    }

    pub(super) fn meet(&self, other: &Self) {
        let (ip, port) = (other.address.ip().to_string(), other.address.port().to_string());
        self.call(&["CLUSTER", "MEET", &ip, &port, &other.bus_port.to_string()]);
    }

    pub(super) fn number(&self, words: &[&str]) -> usize {
        match self.call(words) {
            Value::Integer(number) => usize::try_from(number).unwrap(),
            other => panic!("{words:?}: {other}"),
        }
    }

    pub(super) fn slot_of(&self, key: &str) -> usize {
        self.number(&["CLUSTER", "KEYSLOT", key])
    }

    /// Writes those of the keys `PREFIX1` to `PREFIXnumber` that are its own.
    pub(super) fn fill(&self, prefix: &str, number: usize, bytes: usize) {
        let script = "local value = string.rep('v', ARGV[4]) \
                      for n = ARGV[2], ARGV[3] do redis.pcall('SET', ARGV[1] .. n, value) end return 1";
        // In parts: its neighbours take a node for dead that runs a long script.
        for first in (1..=number).step_by(2_000) {
            let [first, last, bytes] = [first, number.min(first + 1_999), bytes].map(|number| number.to_string());
            self.call(&["EVAL", script, "0", prefix, &first, &last, &bytes]);
        }
    }

    /// Its own line of `CLUSTER NODES`, from the slots on.
    pub(super) fn own_slots(&self) -> String {
        let nodes = self.try_call(&["CLUSTER", "NODES"]);
        let own = nodes.text().lines().find(|line| line.contains("myself"));
        Vec::from_iter(own.unwrap_or_default().split(' ').skip(8)).join(" ")
    }

    /// How often it was told `CLUSTER` with this word.
    pub(super) fn times_told(&self, word: &str) -> u64 {
        let (stats, prefix) = (self.call(&["INFO", "commandstats"]), format!("cmdstat_cluster|{word}:calls="));
        let rest = stats.text().lines().find_map(|line| line.strip_prefix(&prefix));
        rest.map_or(0, |rest| rest.split(',').next().unwrap().parse().unwrap())
    }
}

/// The servers of one Redis Cluster, shard by shard, each first primary before its replicas.
pub(super) struct Shards {
    pub(super) servers: Vec<Server>,
    /// The slots of each shard: the first one and the last one.
    pub(super) slots: Vec<(usize, usize)>,
}

impl Shards {
    /// Three shards with one replica each. The first shard has its hosts for itself.
    pub(super) const THREE: &[&[u8]] = &[&[1, 2], &[3, 7], &[7, 8]];

    /// `hosts` has, for each shard, the host of its primary and those of its replicas.
    pub(super) fn start(lab: &Lab, program: &Path, hosts: &[&[u8]], options: &[&str]) -> Self {
        let (mut servers, mut slots, mut copies) = (Vec::<Server>::new(), Vec::new(), Vec::new());
        for (shard, own) in hosts.iter().enumerate() {
            let primary = servers.len();
            servers.extend(own.iter().map(|on| Server::start(lab, program, *on, options)));
            copies.extend((primary + 1..servers.len()).map(|replica| (replica, primary)));
            let (first, last) = (SLOTS * shard / hosts.len(), SLOTS * (shard + 1) / hosts.len() - 1);
            servers[primary].call(&["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()]);
            slots.push((first, last));
        }
        for (number, server) in servers.iter().enumerate() {
            server.call(&["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()]);
        }
        for (number, server) in servers.iter().enumerate() {
            servers[..number].iter().for_each(|other| server.meet(other));
        }
        for (replica, primary) in &copies {
            let id = servers[*primary].id();
            wait_until("a replica knows its primary", FAILOVER, || {
                servers[*replica].try_call(&["CLUSTER", "REPLICATE", &id]).is_ok()
            });
        }
        let ids: Vec<String> = servers.iter().map(Server::id).collect();
        let highest_epoch = format!("cluster_current_epoch:{}\r", servers.len());
        wait_until("the Redis Cluster is formed", FAILOVER, || {
            let is_settled = |server: &Server| {
                let nodes = server.call(&["CLUSTER", "NODES"]);
                ids.iter().all(|id| nodes.text().contains(id))
                    && nodes.text().matches("slave").count() == copies.len()
                    && server.says(&["CLUSTER", "INFO"], "cluster_state:ok")
                    && server.says(&["CLUSTER", "INFO"], &highest_epoch)
            };
            let is_copy = |(replica, primary): &(usize, usize)| servers[*replica].copies(&servers[*primary]);
            servers.iter().all(is_settled) && copies.iter().all(is_copy)
        });
        Self { servers, slots }
    }

    /// Its section of a fleet file.
    pub(super) fn section(&self, name: &str, more: &str) -> String {
        format!("[redis-clusters.{name}]\nseeds = [\"{}\"]\n{more}", self.servers[0].address)
    }

    pub(super) fn primaries_on(&self, number: u8) -> usize {
        let there = self.servers.iter().filter(|server| server.address.ip() == host(number));
        there.filter(|server| server.is_primary()).count()
    }

    /// The servers that have slots.
    pub(super) fn owners(&self) -> impl Iterator<Item = &Server> {
        self.running().filter(|server| server.is_primary() && !server.own_slots().is_empty())
    }

    pub(super) fn fill(&self, prefix: &str, number: usize, bytes: usize) {
        self.owners().for_each(|server| server.fill(prefix, number, bytes));
    }

    /// The number of keys that each owner has.
    pub(super) fn keys(&self) -> Vec<usize> {
        self.owners().map(|server| server.number(&["DBSIZE"])).collect()
    }

    /// Waits until every slot has one owner and is closed, and the owners have so many keys together.
    #[track_caller]
    pub(super) fn wait_closed(&self, keys: usize) {
        let found = || {
            let slots = Vec::from_iter(self.owners().map(Server::own_slots)).join(" ");
            let size = |range: &str| {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                Some(last.parse::<usize>().ok()? + 1 - first.parse::<usize>().ok()?)
            };
            (slots.split(' ').map(size).sum::<Option<usize>>(), self.keys().iter().sum::<usize>())
        };
        let deadline = now() + SOON;
        while found() != (Some(SLOTS), keys) && now() < deadline {
            std::thread::sleep(Duration::from_millis(50));
        }
        assert_eq!(found(), (Some(SLOTS), keys), "slots that are closed, and keys");
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| server.is_running())
    }

    pub(super) fn times_told(&self, word: &str) -> u64 {
        self.running().map(|server| server.times_told(word)).sum()
    }
}
