//! A keeper between two regions of real instances. Each address of the loopback network stands for a host.

mod joined;
mod passwords;
mod primary;

use std::path::{Path, PathBuf};

use cfgserver_test_support::certificates::Authority;
use cfgserver_test_support::{Cluster, FAILOVER, Lab, Node, Process, Redis, SOON, cfgserver, shown, wait_until};

use crate::tools::status::{EAST, WEST, start};

/// The smallest backlog of Redis: what was written earlier is forgotten.
const BACKLOG: &str = "repl-backlog-size 16kb";
const GROUP: &str = "orders";
const PASSWORD: &str = "a secret of the group";

/// A keeper on one of the hosts.
struct Keeper {
    host: &'static str,
    port: u16,
    folder: PathBuf,
    node: u16,
    words: Vec<String>,
    process: Option<Process>,
}

impl Keeper {
    fn start(lab: &Lab, node: &Node, host: &'static str) -> Self {
        Self::start_with(lab, node, host, Vec::new())
    }

    fn start_with(lab: &Lab, node: &Node, host: &'static str, words: Vec<String>) -> Self {
        let port = lab.port();
        let folder = lab.folder().join(format!("keeper-{port}"));
        let node = node.port;
        let mut keeper = Self { host, port, folder, node, words, process: None };
        keeper.restart();
        keeper
    }

    fn restart(&mut self) {
        let mut command = cfgserver();
        command.args(["keeper", "--listen", &format!("{}:{}", self.host, self.port), "--dir"]);
        command.arg(self.folder.join("data"));
        command.args(["--node", &format!("127.0.0.1:{}", self.node)]).args(&self.words);
        std::fs::create_dir_all(&self.folder).unwrap();
        self.process = Some(Process::start(&mut command, &self.folder.join("log")));
    }

    /// Roughly the last byte of a group on its disk: each block there has a small head.
    fn saved(&self, group: &str) -> u64 {
        let files = std::fs::read_dir(self.folder.join("data").join(group));
        let ends = files.into_iter().flatten().filter_map(|file| {
            let file = file.ok()?;
            let first: u64 = file.file_name().to_str()?.parse().ok()?;
            Some(first + file.metadata().ok()?.len())
        });
        ends.max().unwrap_or_default()
    }

    fn kill(&mut self) {
        self.process.take().unwrap().kill();
    }
}

/// A primary and a replica in the east, and two replicas in the west.
struct Fleet {
    east: [Redis; 2],
    west: [Redis; 2],
    node: Node,
}

impl Fleet {
    fn start(lab: &Lab, server: &Path) -> Self {
        let snapshots = ["appendonly no", BACKLOG];
        let start = |host, more: &[&str]| {
            let (bind, announce) = (format!("bind 127.0.0.1 {host}"), format!("replica-announce-ip {host}"));
            let own = [bind.as_str(), &announce];
            Redis::start_program(lab, server, &[&own, &snapshots[..], more].concat())
        };
        let primary = start(EAST, &[]);
        let follow = format!("replicaof {EAST} {}", primary.port);
        let replica = |host| start(host, &[&follow]);
        let (east, west) = (replica(EAST), [replica(WEST), replica(WEST)]);
        primary.call(&["SET", "k", "v"]);
        let node = Node::alone(lab);
        let fleet = Self { east: [primary, east], west, node };
        let instance = |host: &str, redis: &Redis| format!("\"{host}:{}\"", redis.port);
        let instances: Vec<String> = [EAST, WEST]
            .into_iter()
            .zip([&fleet.east, &fleet.west])
            .flat_map(|(host, own)| own.iter().map(move |redis| instance(host, redis)))
            .collect();
        fleet.node.apply_fleet(&format!(
            "[zones]\ne = \"{EAST}/32\"\nw = \"{WEST}/32\"\n[regions]\nbj = [\"e\"]\nnj = [\"w\"]\n\
             [defaults]\ndown-after-milliseconds = 1000\n[groups.{GROUP}]\ninstances = [{}]\n",
            instances.join(", ")
        ));
        fleet
    }

    /// The replica in the west that gets its data from the east.
    fn bridge(&self) -> usize {
        let of = |redis: &Redis| redis.info("master_host") == EAST;
        self.west.iter().position(of).unwrap_or(0)
    }

    fn follows(&self, port: u16) -> bool {
        let bridge = &self.west[self.bridge()];
        bridge.info("master_port") == port.to_string() && bridge.info("master_link_status") == "up"
    }

    /// How many copies of all data the instances have sent since they were started.
    fn copies(&self) -> u64 {
        self.east.iter().map(|redis| redis.info("sync_full").parse().unwrap_or(0)).sum()
    }

    fn write(&self, primary: &Redis, value: &str) {
        let much = value.repeat(4_000);
        for key in ["a", "b", "c", "d", "e", "f"] {
            assert!(primary.call(&["SET", key, &much]).is_ok());
        }
        primary.call(&["SET", "k", value]);
    }

    fn west_has(&self, value: &str) -> bool {
        let has = |redis: &Redis| {
            redis
                .client()
                .is_ok_and(|mut client| client.try_call(&["GET", "k"]).is_ok_and(|found| found.text() == value))
        };
        self.west.iter().all(has)
    }
}

/// A group with an instance in each region, the first one in the east.
fn fleet_of_two(east: u16, west: u16) -> String {
    format!(
        "[zones]\ne = \"{EAST}/32\"\nw = \"{WEST}/32\"\n[regions]\nbj = [\"e\"]\nnj = [\"w\"]\n\
         [defaults]\ndown-after-milliseconds = 1000\n[groups.{GROUP}]\ninstances = [\"{EAST}:{east}\", \"{WEST}:{west}\"]\n"
    )
}

/// Runs both tests with the server of a release.
macro_rules! with_releases {
    ($($(#[$attribute:meta])* $name:ident: $server:expr,)*) => {$(
        mod $name {
            #[test]
            $(#[$attribute])*
            fn a_region_goes_on_where_it_was_although_the_primary_has_forgotten_that() {
                super::goes_on_where_it_was($server);
            }

            #[test]
            $(#[$attribute])*
            fn primaries_move_to_the_other_region_and_back_without_a_copy_of_all_data() {
                super::moves_there_and_back($server);
            }
        }
    )*};
}

with_releases! {
    redis_6: cfgserver_test_support::release("6.2"),
    redis_7: Some("redis-server".into()),
    redis_8: cfgserver_test_support::release("8"),
    #[ignore = "scripts/test --all"]
    valkey_8: cfgserver_test_support::release("valkey-8"),
    valkey_9: cfgserver_test_support::release("valkey-9"),
}

fn goes_on_where_it_was(server: Option<PathBuf>) {
    let Some((lab, server)) = Lab::open().zip(server) else {
        return;
    };
    let mut fleet = Fleet::start(&lab, &server);
    let mut keeper = Keeper::start(&lab, &fleet.node, EAST);
    wait_until("the west gets its data through the keeper", FAILOVER, || fleet.follows(keeper.port));
    fleet.write(&fleet.east[0], "one");
    wait_until("it has the first writes", SOON, || fleet.west_has("one"));
    let history = fleet.node.call(&["CFG", "HISTORY"]);
    let line = format!("keeper {EAST}:{}: groups 0 -> 1", keeper.port);
    assert!(history.items().iter().any(|shown| shown.text().contains(&line)), "{history}");
    let copies = fleet.copies();

    // The west is away for longer than the backlog of the primary lasts.
    let bridge = fleet.bridge();
    fleet.west[bridge].shut_down(&["SAVE"]);
    fleet.write(&fleet.east[0], "two");
    fleet.west[bridge].restart();
    wait_until("it has what it missed", FAILOVER, || fleet.west_has("two"));
    assert_eq!(fleet.copies(), copies, "without another copy of all data");

    // The keeper loses its disk.
    keeper.kill();
    std::fs::remove_dir_all(keeper.folder.join("data")).unwrap();
    fleet.write(&fleet.east[0], "three");
    wait_until("the west copies the primary itself", FAILOVER, || fleet.west_has("three"));
    keeper.restart();

    // The primary dies.
    let primary = fleet.east[0].port;
    fleet.east[0].kill();
    wait_until("the other instance in the east is the primary", FAILOVER, || {
        ![0, primary].contains(&fleet.node.primary_of(GROUP))
    });
    fleet.write(&fleet.east[1], "four");
    wait_until("the west follows it", FAILOVER, || fleet.west_has("four"));
}

fn moves_there_and_back(server: Option<PathBuf>) {
    let Some((lab, server)) = Lab::open().zip(server) else {
        return;
    };
    let fleet = Fleet::start(&lab, &server);
    for redis in fleet.east.iter().chain(&fleet.west) {
        redis.set_password(PASSWORD);
    }
    let answer = fleet.node.call(&["SENTINEL", "SET", GROUP, "auth-pass", PASSWORD]);
    assert!(answer.is_ok(), "{answer}");
    let keepers = [EAST, WEST].map(|host| Keeper::start(&lab, &fleet.node, host));
    wait_until("the west gets its data through a keeper", FAILOVER, || fleet.follows(keepers[0].port));
    assert!(fleet.node.call(&["CFG", "CHANGES", "RESUME"]).is_ok());
    let copies = fleet.copies();
    for (region, to, from, keeper) in
        [("nj", &fleet.west, &fleet.east, &keepers[1]), ("bj", &fleet.east, &fleet.west, &keepers[0])]
    {
        let switch = |how: &str| {
            let place = format!("127.0.0.1:{}", fleet.node.port);
            let words = ["region", "switch", region, how, "--node", &place];
            shown(&cfgserver().args(words).output().unwrap())
        };
        // A replica that has just changed over to the keeper counts as unconnected until its next INFO.
        wait_until("nothing speaks against the switch", SOON, || switch("--check").0 != 1);
        let (code, text) = switch("--yes");
        assert_eq!(code, 0, "{text}");
        let primary = fleet.node.primary_of(GROUP);
        let primary = to.iter().find(|redis| redis.port == primary).expect("it is in the other region");
        // Not more than the backlog has: before Redis 7.0, other replicas are cut off for a second.
        assert!(primary.call(&["SET", "k", region]).is_ok());
        wait_until("the region that was left follows the keeper there", FAILOVER, || {
            let follows = |redis: &Redis| redis.info("master_port") == keeper.port.to_string();
            from.iter().any(|redis| follows(redis) && redis.info("master_link_status") == "up")
        });
        let has = |redis: &Redis| redis.call(&["GET", "k"]).text() == region;
        wait_until("all have the last write", SOON, || from.iter().chain(to).all(has));
    }
    assert_eq!(fleet.copies(), copies);
}

#[test]
fn a_group_that_speaks_tls_has_a_keeper_with_a_certificate_and_a_role() {
    let Some(lab) = Lab::open() else { return };
    let authority = Authority::new();
    let files = |name: &str| {
        let (certificate, key) = authority.issue(name);
        let files = [("cert", certificate), ("key", key), ("ca-cert", authority.ca())];
        files.map(|(kind, file)| (format!("tls-{kind}-file"), file.display().to_string()))
    };
    let words = |name: &str| -> Vec<String> {
        let files = files(name).into_iter();
        files.flat_map(|(option, file)| [format!("--{option}"), file]).collect()
    };
    // Each has a port without TLS as well, on which the test asks.
    let instance = |host, port: u16, follow: &str| {
        let secured = files(&format!("redis-{port}")).map(|(option, file)| format!("{option} {file}"));
        let port = format!("tls-port {port}");
        let lines = [&port, "tls-replication yes", "appendonly no"].into_iter();
        let lines: Vec<&str> = lines.chain(secured.iter().map(String::as_str)).chain([follow]).collect();
        start(&lab, host, &lines)
    };
    let ports = [lab.port(), lab.port()];
    let primary = instance(EAST, ports[0], "");
    primary.call(&["SET", "k", "one"]);
    let replica = instance(WEST, ports[1], &format!("replicaof {EAST} {}", ports[0]));
    let mut cluster = Cluster::prepare(&lab, 1);
    let options = words("node");
    cluster.nodes[0].add_words(&options.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.apply_fleet(&format!(
        "[zones]\ne = \"{EAST}/32\"\nw = \"{WEST}/32\"\n[regions]\nbj = [\"e\"]\nnj = [\"w\"]\n\
         [groups.{GROUP}]\ntls = true\ninstances = [\"{EAST}:{}\", \"{WEST}:{}\"]\n",
        ports[0], ports[1]
    ));
    let password = lab.folder().join("keeper.password").display().to_string();
    assert_eq!(node.run(&["user", "add", "keeper", "--role", "keeper", "--password-file", &password]).0, 0);
    let mut options = words("keeper");
    options.extend(["--node-user", "keeper", "--node-password-file", &password].map(str::to_owned));
    let keeper = Keeper::start_with(&lab, node, EAST, options);
    let follows =
        |port: u16| replica.info("master_port") == port.to_string() && replica.info("master_link_status") == "up";
    wait_until("the replica gets its data through the keeper", FAILOVER, || follows(keeper.port));
    primary.call(&["SET", "k", "two"]);
    wait_until("it has the write", SOON, || replica.call(&["GET", "k"]).text() == "two");
    assert_eq!(primary.info("sync_full"), "1");
}

#[test]
fn a_keeper_has_what_died_with_the_primary() {
    let Some(lab) = Lab::open() else { return };
    let mut primary = start(&lab, EAST, &["appendonly no", BACKLOG]);
    let follow = format!("replicaof {EAST} {}", primary.port);
    let mut replica = start(&lab, WEST, &["appendonly no", BACKLOG, &follow]);
    primary.call(&["SET", "k", "shared"]);
    let node = Node::alone(&lab);
    node.apply_fleet(&fleet_of_two(primary.port, replica.port));
    let mut keeper = Keeper::start(&lab, &node, EAST);
    wait_until("the west gets its data through the keeper", FAILOVER, || {
        replica.info("master_port") == keeper.port.to_string() && replica.info("master_link_status") == "up"
    });
    // More than the sockets between them hold: the replica never gets the last ones.
    replica.freeze();
    let much = "x".repeat(1 << 20);
    for number in 0..40 {
        assert!(primary.call(&["SET", &format!("big {number}"), &much]).is_ok());
    }
    assert!(primary.call(&["SET", "last", "lost"]).is_ok());
    let written = primary.info("master_repl_offset").parse::<u64>().unwrap();
    assert!(primary.call(&["SET", "behind it", &"x".repeat(100_000)]).is_ok());
    wait_until("the keeper has it on disk", SOON, || keeper.saved(GROUP) >= written + 50_000);
    keeper.kill();
    primary.kill();
    replica.thaw();
    wait_until("the replica is the primary", FAILOVER, || node.primary_of(GROUP) == replica.port);
    assert_ne!(replica.call(&["GET", "last"]).text(), "lost", "it has everything");
    keeper.restart();
    let report = || node.call(&["CFG", "LOST", GROUP]).text().to_owned();
    wait_until("the keeper has told what was lost", FAILOVER, || report().contains("keeper-file"));
    let report: serde_json::Value = serde_json::from_str(&report()).unwrap();
    let lost = &report[0];
    assert!(lost["writes"].as_u64().is_some_and(|writes| (2..=42).contains(&writes)), "{lost}");
    assert_eq!(lost["writes"], lost["keys"]);
    let commands = std::fs::read(lost["keeper-file"].as_str().unwrap()).unwrap();
    let last = b"$4\r\nlast\r\n$4\r\nlost\r\n";
    assert!(commands.windows(last.len()).any(|bytes| bytes == last));
    let (code, text) =
        shown(&cfgserver().args(["lost", "--node", &format!("127.0.0.1:{}", node.port)]).output().unwrap());
    assert!(code == 0 && text.contains("at least") && text.contains("saved by keeper"), "{text}");
}

#[test]
fn a_group_that_is_monitored_again_finds_its_replicas_behind_a_keeper() {
    let Some(lab) = Lab::open() else { return };
    let primary = start(&lab, EAST, &["appendonly no"]);
    let replica = start(&lab, WEST, &["appendonly no", &format!("replicaof {EAST} {}", primary.port)]);
    primary.call(&["SET", "k", "one"]);
    let node = Node::alone(&lab);
    node.apply_fleet(&format!(
        "[zones]\ne = \"{EAST}/32\"\nw = \"{WEST}/32\"\n[regions]\nbj = [\"e\"]\nnj = [\"w\"]\n"
    ));
    let monitor = || {
        let answer = node.call(&["SENTINEL", "MONITOR", GROUP, EAST, &primary.port.to_string(), "1"]);
        assert!(answer.is_ok(), "{answer}");
    };
    monitor();
    let keeper = Keeper::start(&lab, &node, EAST);
    let follows =
        || replica.info("master_port") == keeper.port.to_string() && replica.info("master_link_status") == "up";
    wait_until("the west gets its data through the keeper", FAILOVER, follows);
    assert!(node.call(&["SENTINEL", "REMOVE", GROUP]).is_ok());
    monitor();
    let port = replica.port.to_string();
    wait_until("the replica is found", FAILOVER, || {
        let listed = node.call(&["SENTINEL", "REPLICAS", GROUP]);
        listed.items().iter().any(|one| one.field("port") == Some(&port))
    });
    primary.call(&["SET", "k", "two"]);
    wait_until("it has the next write", FAILOVER, || replica.call(&["GET", "k"]).text() == "two");
    wait_until("it follows the keeper again", FAILOVER, follows);
}
