//! A group becomes two under writers, by real Redis and real nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cfgserver_io::testing::fail_points::FailPoint;
use cfgserver_test_support::{
    Client, Cluster, FAILOVER, Lab, Node, Redis, cfgserver, has_program, is_long_run, now, number_from_environment,
    shown, wait_until,
};

use crate::proxies::agent::{Agent, runs_nutcracker};

/// Longer than any split takes that goes on.
const LIMIT: Duration = Duration::from_secs(600);
const KEYS: usize = 40;

/// A server of the pool: its name, its primary and a replica.
type Server = (String, [Redis; 2]);

fn file(servers: &[Server]) -> String {
    let line = |(name, instances): &Server| {
        let instances = instances.iter().map(|one| format!("\"127.0.0.1:{}\"", one.port));
        let instances = instances.collect::<Vec<_>>().join(", ");
        format!("{{ name = \"{name}\", instances = [{instances}] }},\n")
    };
    let servers: String = servers.iter().map(line).collect();
    format!("[pools.sigma]\ndistribution = \"modula\"\nservers = [\n{servers}]\n")
}

/// What a writer has got replies to.
#[derive(Default)]
struct Written {
    acknowledged: BTreeMap<String, i64>,
    /// When each write had its reply, and how long it took.
    replies: Vec<(Instant, Duration)>,
}

impl Written {
    /// The longest pause, and when it ended.
    fn longest_pause(&self) -> (Duration, Option<Instant>) {
        let pauses = self.replies.windows(2).map(|two| (two[1].0 - two[0].0, Some(two[1].0)));
        pauses.max().unwrap_or_default()
    }

    /// What 99 of 100 writes in this time took at most.
    fn p99(&self, from: Instant, until: Instant) -> Duration {
        let meant = self.replies.iter().filter(|(at, _)| (from..until).contains(at));
        let mut took: Vec<Duration> = meant.map(|(_, took)| *took).collect();
        took.sort_unstable();
        took.get(took.len() * 99 / 100).copied().unwrap_or_default()
    }
}

/// Clients that write each key to its group, or to a proxy. What was acknowledged is noted.
struct Writer {
    stop: Arc<AtomicBool>,
    written: Arc<Mutex<Written>>,
    thread: JoinHandle<()>,
}

impl Writer {
    /// `groups`: the one that each key will have. `connect`: to its primary, or to a proxy.
    fn start(groups: BTreeMap<String, String>, connect: impl Fn(&str) -> Option<Client> + Send + 'static) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let written = Arc::new(Mutex::new(Written::default()));
        let (stopped, noted) = (stop.clone(), written.clone());
        let thread = std::thread::spawn(move || {
            let mut connections: BTreeMap<&String, Client> = BTreeMap::new();
            while !stopped.load(Ordering::Relaxed) {
                for (key, group) in &groups {
                    let known = connections.remove(group).or_else(|| connect(group));
                    let Some(mut client) = known else { continue };
                    let sent = now();
                    // After any error the primary is looked up again.
                    if let Ok(reply) = client.try_call(&["INCR", key])
                        && let Ok(value) = reply.to_string().parse::<i64>()
                    {
                        let mut noted = noted.lock().unwrap();
                        noted.replies.push((now(), sent.elapsed()));
                        let before = noted.acknowledged.insert(key.clone(), value);
                        assert!(value > before.unwrap_or(0), "{key}: {value} after {before:?}");
                        connections.insert(group, client);
                    }
                }
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        Self { stop, written, thread }
    }

    fn end(self) -> Written {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        std::mem::take(&mut self.written.lock().unwrap())
    }
}

pub(super) fn connect(nodes: &[u16], group: &str) -> Option<Client> {
    let primary = nodes.iter().find_map(|node| {
        let mut client = Client::connect(*node).ok()?;
        let reply = client.try_call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", group]).ok()?;
        reply.items().get(1)?.text().parse().ok()
    });
    Client::connect(primary?).ok()
}

/// Splits the server of a pool, or several (`CFGSERVER_SPLIT_SERVERS`); `prepare` may arm the leader before. `CFGSERVER_SPLIT_MIB=1024`
/// for servers as large as in real fleets; the figures are printed.
fn split(lab: Option<Lab>, prepare: impl FnOnce(&mut Cluster)) {
    let Some(world) = lab else { return };
    let mut cluster = Cluster::start(&world, 3);
    let count = number_from_environment("CFGSERVER_SPLIT_SERVERS", 1);
    let mib = number_from_environment("CFGSERVER_SPLIT_MIB", 0);
    // Figures are for Redis as most people run it.
    let options: &[&str] = if mib > 0 { &["appendfsync everysec"] } else { &[] };
    let start = |prefix: &str, number: usize| -> Server {
        (format!("{prefix}s{number}"), [(); 2].map(|()| Redis::start(&world, options)))
    };
    let mut servers: Vec<Server> = (1..=count).map(|number| start("", number)).collect();
    servers.iter().for_each(|(_, instances)| instances[0].fill(mib));
    let before = file(&servers);
    servers.extend((1..=count).map(|number| start("b-", number)));
    let new = &servers[count..];
    cluster.nodes[0].apply_fleet(&before);
    assert!(cluster.nodes[0].call(&["CFG", "CHANGES", "RESUME"]).is_ok());

    let node = format!("127.0.0.1:{}", cluster.nodes[0].port);
    // First one for each new group, then the next one for each.
    let instances = (0..2).flat_map(|place| new.iter().map(move |(_, own)| format!("127.0.0.1:{}", own[place].port)));
    let instances = instances.collect::<Vec<_>>().join(",");
    let words = ["split", "sigma", "--node", &node, "--instances", &instances];
    let (code, lines) = shown(&cfgserver().args(words).output().unwrap());
    let after = file(&servers);
    assert!(code == 0 && lines.contains("name = \"b-s1\""), "{lines}");
    assert!(after.contains(lines.lines().last().unwrap().trim()), "{lines}\n{after}");

    // Where the keys will be: the names of both servers are known from the beginning.
    // The data that fills several servers does not go by the ring.
    let more: &[&str] = if count > 1 { &["--keep-foreign-keys"] } else { &[] };
    apply(&cluster.nodes[0], &world, &after, more);
    let located = |key: &str| {
        let reply = cluster.nodes[0].call(&["CFG", "LOCATE", "sigma", key]);
        let server = reply.items()[0].field("server").unwrap().to_owned();
        (key.to_owned(), format!("sigma-{server}"))
    };
    let groups: BTreeMap<String, String> = (0..KEYS).map(|key| located(&format!("key:{key}"))).collect();
    let nodes: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let writer = Writer::start(groups.clone(), move |group| connect(&nodes, group));
    prepare(&mut cluster);
    let (began, mut cleans_since) = (now(), None);
    let mut is_done = |node: &Node| {
        let left = node.try_call(&["CFG", "CHANGES"]).map(|lines| lines.to_string());
        if left.as_ref().is_some_and(|left| left.contains("are deleting each other's keys")) {
            cleans_since.get_or_insert_with(now);
        }
        let primary = node.primary_of("sigma-b-s1");
        left.is_some_and(|left| left.contains("nothing is left to do"))
            && new[0].1.iter().any(|one| one.port == primary)
    };
    wait_until("the group has become two", LIMIT, || cluster.nodes.iter().any(&mut is_done));
    let (took, ended) = (began.elapsed(), now());
    if mib > 0 {
        // The same writes with nothing else to do.
        std::thread::sleep(Duration::from_secs(5));
    }
    let written = writer.end();
    let (pause, ended_at) = written.longest_pause();
    let paused_at = ended_at.map(|at| at - began);
    println!(
        "{count} of {mib} MiB: {took:.1?}, {} writes, longest pause {pause:?} at {paused_at:.1?}; p99 {:?} while keys are deleted, {:?} afterwards",
        written.replies.len(),
        written.p99(cleans_since.unwrap_or(ended), ended),
        written.p99(ended, now()),
    );
    check_keys(&cluster, &servers, &groups, written);
    for (name, instances) in &servers {
        let group = format!("sigma-{name}");
        let running = cluster.nodes.iter().find(|node| node.primary_of(&group) > 0).unwrap();
        let primary = running.primary_of(&group);
        assert!(instances.iter().all(|one| one.port == primary || one.follows(primary)), "{group}");
    }
}

/// Each key is in its own group with the last value that was acknowledged, and in no other one.
#[track_caller]
fn check_keys(cluster: &Cluster, servers: &[Server], groups: &BTreeMap<String, String>, written: Written) {
    assert_eq!(written.acknowledged.len(), KEYS);
    let nodes: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    for name in servers.iter().map(|(name, _)| format!("sigma-{name}")) {
        let mut primary = connect(&nodes, &name).unwrap();
        for (key, value) in &written.acknowledged {
            let found = primary.call(&["GET", key]).text().parse::<i64>().ok();
            let expected = (groups[key] == name).then_some(*value);
            assert_eq!(found, expected, "{key} in {name}");
        }
    }
}

fn apply(node: &Node, world: &Lab, text: &str, more: &[&str]) {
    let path = world.folder().join("fleet.toml");
    std::fs::write(&path, text).unwrap();
    let address = format!("127.0.0.1:{}", node.port);
    let applied = cfgserver().args(["apply", "--yes", "--no-wait", "--node", &address]).args(more).arg(&path).output();
    let (code, applied) = shown(&applied.unwrap());
    assert!(code == 0 && applied.contains("sigma-b-s1   from sigma-s1"), "{applied}");
    assert!(applied.contains("50 % of sigma move to new groups, with their data"), "{applied}");
}

#[test]
fn a_server_gets_a_group_of_its_own_and_takes_its_keys_along() {
    split(Lab::open(), |_| {});
}

/// No new name of a `ketama` pool takes keys of one server only. So the proxy gets a second pool, by its agent.
#[test]
fn a_server_of_a_ketama_pool_is_split_behind_its_proxy() {
    let Some(lab) = Lab::open().filter(|_| has_program("nutcracker")) else {
        return;
    };
    let cluster = Cluster::start(&lab, 1);
    let node = &cluster.nodes[0];
    let mut servers: Vec<Server> =
        ["a", "hot", "b-hot"].map(|name| (name.to_owned(), [(); 2].map(|()| Redis::start(&lab, &[])))).into();
    let file = |servers: &[Server]| {
        let text = file(servers).replace("distribution = \"modula\"\n", "");
        text.replace("name = \"b-hot\"", "name = \"b-hot\", part-of = \"hot\"")
    };
    node.apply_fleet(&file(&servers[..2]));
    assert!(node.call(&["CFG", "CHANGES", "RESUME"]).is_ok());

    let (port, stats) = (lab.port(), lab.port());
    let rest = runs_nutcracker(stats);
    let mut agent = Agent::new(&lab, &[node.port], &rest);
    let template = format!("sigma:\n  listen: 127.0.0.1:{port}\n  redis: true\n  server_retry_timeout: 100\n");
    std::fs::write(agent.file("n.yml"), template).unwrap();
    agent.start();
    wait_until("the proxy serves", LIMIT, || {
        Client::connect(port).is_ok_and(|mut client| client.try_call(&["GET", "key:1"]).is_ok())
    });

    let address = format!("127.0.0.1:{}", node.port);
    let new: Vec<String> = servers[2].1.iter().map(|one| format!("127.0.0.1:{}", one.port)).collect();
    let words = ["split", "sigma", "--server", "hot", "--node", &address, "--instances", &new.join(",")];
    let (code, lines) = shown(&cfgserver().args(words).output().unwrap());
    assert!(code == 0 && file(&servers).contains(lines.lines().last().unwrap().trim()), "{lines}");
    let path = lab.folder().join("fleet.toml");
    std::fs::write(&path, file(&servers)).unwrap();
    let apply = ["apply", "--yes", "--no-wait", "--node", &address, path.to_str().unwrap()];
    let (code, applied) = shown(&cfgserver().args(apply).output().unwrap());
    assert!(code == 0 && applied.contains("sigma-b-hot   from sigma-hot"), "{applied}");

    let located = |key: &str| {
        let reply = node.call(&["CFG", "LOCATE", "sigma", key]);
        let server = reply.items()[0].field("server").unwrap().to_owned();
        (key.to_owned(), format!("sigma-{server}"))
    };
    // Keys that differ at their ends only are neighbours on the ring.
    let key = |number: usize| format!("{:08x}", (number as u32).wrapping_mul(0x9e37_79b9));
    let groups: BTreeMap<String, String> = (0..KEYS).map(|number| located(&key(number))).collect();
    for (name, _) in &servers {
        assert!(groups.values().any(|group| *group == format!("sigma-{name}")), "{groups:?}");
    }
    let writer = Writer::start(groups.clone(), move |_| Client::connect(port).ok());
    wait_until("the group has become two", LIMIT, || {
        let is_done = node.call(&["CFG", "CHANGES"]).to_string().contains("nothing is left to do");
        is_done && new.iter().any(|one| one.ends_with(&format!(":{}", node.primary_of("sigma-b-hot"))))
    });
    check_keys(&cluster, &servers, &groups, writer.end());
    let live = std::fs::read_to_string(agent.file("live.yml")).unwrap();
    assert!(live.contains("sigma.hot:") && live.contains(".sock:1 hot"), "{live}");

    // A switch of one half changes the second pool.
    let before = node.primary_of("sigma-b-hot");
    assert!(node.call(&["SENTINEL", "FAILOVER", "sigma-b-hot"]).is_ok());
    let key = groups.iter().find(|(_, group)| *group == "sigma-b-hot").unwrap().0;
    wait_until("the proxy follows the half", LIMIT, || {
        let is_moved = node.primary_of("sigma-b-hot") != before;
        let set = |mut client: Client| client.try_call(&["SET", key, "moved"]);
        is_moved && Client::connect(port).and_then(set).is_ok_and(|reply| reply.is_ok())
    });
    servers.clear();
}

/// Splits a pair whose pool or group has `confirming-replicas`, as `add_setting` writes it. The node ends after both promotions, when a
/// next leader that reaches neither candidate would keep the old primary. Both halves must end with these `min-replicas-to-write`.
fn split_with_confirming_replicas(add_setting: fn(String) -> String, minimums: [&str; 2]) {
    let Some(lab) = Lab::with_stop_points() else { return };
    let mut node = Cluster::start(&lab, 1).nodes.remove(0);
    let servers = ["s1", "b-s1"].map(|name| (name.to_owned(), [(); 2].map(|()| Redis::start(&lab, &[]))));
    let instances = || servers.iter().flat_map(|(_, instances)| instances);
    let has_minimum = |redis: &Redis, value| {
        let name = "min-replicas-to-write";
        redis.call(&["CONFIG", "GET", name]).field(name) == Some(value)
    };
    node.apply_fleet(&add_setting(file(&servers[..1])));
    assert!(node.call(&["CFG", "CHANGES", "RESUME"]).is_ok());
    wait_until("the primary has its minimum", FAILOVER, || has_minimum(&servers[0].1[0], "1"));

    node.stop_at(FailPoint::BeforeComplete.name());
    apply(&node, &lab, &add_setting(file(&servers)), &[]);
    wait_until("the node ends after both promotions", LIMIT, || !node.is_running());
    let promoted = Vec::from_iter(instances().filter(|redis| redis.info("role") == "master"));
    assert_eq!(promoted.len(), 2);
    for redis in &promoted {
        let refusal = redis.call(&["SET", "early", "1"]);
        assert!(refusal.to_string().contains("NOREPLICAS"), "{}: {refusal}", redis.port);
    }

    node.disarm();
    node.start();
    wait_until("the split is done", LIMIT, || {
        let left = node.try_call(&["CFG", "CHANGES"]);
        left.is_some_and(|left| left.to_string().contains("nothing is left to do"))
    });
    for (redis, minimum) in promoted.into_iter().zip(minimums) {
        wait_until("the half accepts writes", FAILOVER, || {
            has_minimum(redis, minimum) && redis.call(&["SET", "late", "1"]).is_ok()
        });
    }
    wait_until("no replica has a minimum", FAILOVER, || {
        instances().all(|redis| redis.info("role") == "master" || has_minimum(redis, "0"))
    });
}

#[test]
fn with_confirming_replicas_both_candidates_refuse_writes_until_the_split_is_committed() {
    split_with_confirming_replicas(|file| file + "confirming-replicas = 1\n", ["1", "1"]);
}

#[test]
fn the_plan_names_the_settings_that_a_new_half_takes_and_the_file_lacks() {
    let Some(lab) = Lab::open() else { return };
    let node = Cluster::start(&lab, 1).nodes.remove(0);
    let servers = ["s1", "b-s1"].map(|name| (name.to_owned(), [(); 2].map(|()| Redis::start(&lab, &[]))));
    let own = |group: &str| format!("[groups.{group}]\nconfirming-replicas = 1\n");
    node.apply_fleet(&file(&servers[..1]));
    let plan = |more: &str| {
        let path = lab.folder().join("fleet.toml");
        std::fs::write(&path, file(&servers) + &own("sigma-s1") + more).unwrap();
        let address = node.address().to_string();
        shown(&cfgserver().args(["plan", "--node", &address]).arg(path).output().unwrap())
    };
    wait_until("the group can be split", FAILOVER, || plan("").0 == 2);
    let warning = "sigma-b-s1 takes confirming-replicas from sigma-s1";
    let (_, without) = plan("");
    assert!(without.contains(warning), "{without}");
    let (code, with) = plan(&own("sigma-b-s1"));
    assert!(code == 2 && !with.contains(warning), "{with}");
}

#[test]
fn a_split_is_pending_work_of_its_own_groups_only() {
    let Some(lab) = Lab::open() else { return };
    let node = Cluster::start(&lab, 1).nodes.remove(0);
    // The new half cannot finish its copy.
    let pair = || [(); 2].map(|()| Redis::start(&lab, &[]));
    let servers = ["s1", "b-s1"].map(|name| (name.to_owned(), pair()));
    for redis in &servers[1].1 {
        assert!(redis.call(&["CONFIG", "SET", "masterauth", "wrong"]).is_ok());
    }
    node.apply_fleet(&file(&servers[..1]));
    assert!(node.call(&["CFG", "CHANGES", "RESUME"]).is_ok());
    let pending = |group| node.call(&["CFG", "CHANGES", group]).to_string();
    wait_until("the first group is complete", LIMIT, || pending("sigma-s1").contains("nothing is left to do"));
    apply(&node, &lab, &file(&servers), &[]);
    let other = Redis::start(&lab, &[]);
    let reply = node.call(&["SENTINEL", "MONITOR", "other", "127.0.0.1", &other.port.to_string(), "1"]);
    assert!(reply.is_ok(), "{reply}");

    let unrelated = pending("other");
    let own = node.call(&["CFG", "CHANGES", "JSON", "sigma-s1"]).to_string();
    assert!(unrelated.contains("nothing is left to do"), "{unrelated}");
    assert!(own.contains("sigma-b-s1"), "{own}");
}

#[test]
fn a_new_half_without_confirming_replicas_keeps_no_minimum() {
    let add_setting = |file: String| {
        let half = file.contains("b-s1").then_some("[groups.sigma-b-s1]\nconfirming-replicas = 0\n");
        file + "[groups.sigma-s1]\nconfirming-replicas = 1\n" + half.unwrap_or_default()
    };
    split_with_confirming_replicas(add_setting, ["1", "0"]);
}

fn split_while_the_leader_dies_at(point: FailPoint) {
    split(Lab::with_stop_points(), |cluster| {
        // Another node may lead by then.
        cluster.nodes.iter().for_each(|node| node.stop_at(point.name()));
        wait_until(&format!("the leader stops at {}", point.name()), LIMIT, || {
            cluster.nodes.iter_mut().any(|node| !node.is_running())
        });
        cluster.nodes.iter().for_each(|node| node.disarm());
    });
}

/// Both halves have a master, and only the dead leader knows.
#[test]
fn a_leader_that_dies_between_both_promotions_and_the_commit_loses_no_write() {
    split_while_the_leader_dies_at(FailPoint::BeforeComplete);
}

#[test]
fn a_leader_that_dies_after_the_old_primary_has_stepped_down_loses_no_write() {
    split_while_the_leader_dies_at(FailPoint::AfterStepDown);
}

/// The other steps; one of them in a short run.
#[test]
fn a_leader_that_dies_at_any_step_of_a_split_loses_no_write() {
    const POINTS: [FailPoint; 11] = [
        FailPoint::AfterPause,
        FailPoint::AfterOpen,
        FailPoint::BeforePause,
        FailPoint::BeforeStepDown,
        FailPoint::BeforePromote,
        FailPoint::AfterPromote,
        FailPoint::AfterComplete,
        FailPoint::BeforeFollow,
        FailPoint::AfterFollow,
        FailPoint::BeforeEnd,
        FailPoint::AfterEnd,
    ];
    let count = if is_long_run() { POINTS.len() } else { 1 };
    POINTS[..count].iter().copied().for_each(split_while_the_leader_dies_at);
}
