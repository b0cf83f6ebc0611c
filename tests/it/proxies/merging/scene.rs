//! A pool of two groups, and a writer that knows what each of its keys may hold.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use cfgserver_test_support::{Client, Cluster, FAILOVER, Lab, Redis, Value, wait_until};

use crate::proxies::splitting::connect;

/// Longer than any merge takes that goes on.
pub(super) const LIMIT: Duration = Duration::from_secs(120);
pub(super) const SOURCE: &str = "sigma-b-s1";
pub(super) const TARGET: &str = "sigma-s1";

pub(super) struct Scene {
    pub(super) cluster: Cluster,
    pub(super) source: [Redis; 2],
    pub(super) target: [Redis; 2],
    pub(super) lab: Lab,
}

fn instances(group: &[Redis; 2]) -> String {
    format!("instances = [\"{}\", \"{}\"]", group[0].address(), group[1].address())
}

impl Scene {
    pub(super) fn start(lab: Option<Lab>, nodes: usize) -> Option<Self> {
        Self::with_programs(lab, nodes, [Path::new("redis-server"); 2])
    }

    /// `programs` are those of the source and of the target.
    pub(super) fn with_programs(lab: Option<Lab>, nodes: usize, programs: [&Path; 2]) -> Option<Self> {
        let lab = lab?;
        let [source, target] = programs.map(|program| [(); 2].map(|()| Redis::start_program(&lab, program, &[])));
        let scene = Self { cluster: Cluster::start(&lab, nodes), source, target, lab };
        scene.expect(&["apply", "--yes", &scene.split_file()], 0, "");
        scene.expect(&["maintenance", "resume"], 0, "");
        Some(scene)
    }

    fn file(&self, name: &str, second: &str) -> String {
        let text = format!(
            "[defaults]\ndown-after-milliseconds = 2000\n[pools.sigma]\ndistribution = \"modula\"\n\
             servers = [{{ name = \"s1\", {} }}, {{ name = \"b-s1\", {second} }}]\n",
            instances(&self.target)
        );
        let path = self.lab.folder().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    pub(super) fn split_file(&self) -> String {
        self.file("split.toml", &instances(&self.source))
    }

    pub(super) fn merged_file(&self) -> String {
        self.file("merged.toml", &format!("group = \"{TARGET}\""))
    }

    #[track_caller]
    pub(super) fn expect(&self, arguments: &[&str], code: i32, words: &str) {
        let (found, text) = self.cluster.nodes[0].run(arguments);
        assert!(found == code && text.contains(words), "{arguments:?}: {found}: {text}");
    }

    fn group_of(&self, key: &str) -> String {
        let reply = self.cluster.nodes[0].call(&["CFG", "LOCATE", "sigma", key]);
        format!("sigma-{}", reply.items()[0].field("server").unwrap())
    }

    pub(super) fn key_of(&self, group: &str, prefix: &str) -> String {
        (0..).map(|number| format!("{prefix}:{number}")).find(|key| self.group_of(key) == group).unwrap()
    }

    pub(super) fn source_keys<const N: usize>(&self, prefix: &str) -> [String; N] {
        std::array::from_fn(|place| self.key_of(SOURCE, &format!("{prefix}{place}")))
    }

    fn ports(&self) -> Vec<u16> {
        self.cluster.nodes.iter().map(|node| node.port).collect()
    }

    pub(super) fn primary(&self, group: &str) -> Client {
        connect(&self.ports(), group).unwrap()
    }

    pub(super) fn begin_merge(&self) {
        self.expect(&["apply", "--yes", "--no-wait", &self.merged_file()], 0, "");
    }

    /// Begins the merge, and keeps it from its last step by a replica of the source that is down.
    pub(super) fn hold_before_closing(&mut self) {
        self.source[1].kill();
        wait_until("the nodes miss the replica", FAILOVER, || {
            let is_down = |replica: &Value| replica.field("flags").is_some_and(|flags| flags.contains("s_down"));
            self.cluster
                .nodes
                .iter()
                .all(|node| node.call(&["SENTINEL", "REPLICAS", SOURCE]).items().iter().any(is_down))
        });
        self.begin_merge();
        self.await_line(&format!("waiting: {}", self.source[1].address()));
    }

    pub(super) fn release_hold(&mut self) {
        self.source[1].restart();
    }

    /// Brings the replica back in sync, while paused maintenance keeps the merge where it is.
    pub(super) fn release_hold_paused(&mut self) {
        self.expect(&["maintenance", "pause"], 0, "");
        self.release_hold();
        self.cluster.nodes[0].wait_in_sync(SOURCE, 1);
    }

    pub(super) fn work(&self) -> String {
        self.cluster.nodes[0].try_call(&["CFG", "CHANGES"]).map(|lines| lines.to_string()).unwrap_or_default()
    }

    #[track_caller]
    pub(super) fn await_line(&self, words: &str) {
        wait_until(words, LIMIT, || self.work().contains(words));
    }

    #[track_caller]
    pub(super) fn await_no_work(&self) {
        self.await_line("nothing is left to do");
    }

    #[track_caller]
    pub(super) fn await_merge(&self) {
        let node = &self.cluster.nodes[0];
        wait_until("both names lead to one primary", LIMIT, || {
            let primary = node.primary_of(SOURCE);
            self.target.iter().any(|redis| redis.port == primary)
        });
        self.await_no_work();
    }
}

/// The values that each counter may have: a write without a reply may or may not count.
type Counters = BTreeMap<String, RangeInclusive<i64>>;

/// Increments counters of both groups.
pub(super) struct Writer {
    /// The name by which each key's primary is looked up.
    groups: BTreeMap<String, String>,
    stop: Arc<AtomicBool>,
    /// How often all keys were written in a row without an error.
    rounds: Arc<AtomicU64>,
    thread: JoinHandle<Counters>,
}

impl Writer {
    pub(super) fn direct(scene: &Scene) -> Self {
        let nodes = scene.ports();
        Self::start(scene, move |group| connect(&nodes, group))
    }

    /// `connect` leads to the primary of a group, or to a proxy.
    pub(super) fn start(scene: &Scene, connect: impl Fn(&str) -> Option<Client> + Send + 'static) -> Self {
        let keys = (0..20).map(|number| format!("counter:{number}"));
        let groups: BTreeMap<String, String> = keys.map(|key| (key.clone(), scene.group_of(&key))).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let rounds = Arc::new(AtomicU64::new(0));
        let (own_groups, own_stop, own_rounds) = (groups.clone(), stop.clone(), rounds.clone());
        let thread = std::thread::spawn(move || {
            let mut counters = Counters::new();
            let mut connections: BTreeMap<&String, Client> = BTreeMap::new();
            while !own_stop.load(Ordering::Relaxed) {
                let mut is_whole = true;
                for (key, group) in &own_groups {
                    let Some(mut client) = connections.remove(group).or_else(|| connect(group)) else {
                        is_whole = false;
                        continue;
                    };
                    let allowed = counters.entry(key.clone()).or_insert(0..=0);
                    if let Ok(Value::Integer(value)) = client.try_call(&["INCR", key]) {
                        assert!(allowed.contains(&(value - 1)), "{key}: {value} after {allowed:?}");
                        *allowed = value..=value;
                        connections.insert(group, client);
                    } else {
                        *allowed = *allowed.start()..=allowed.end() + 1;
                        is_whole = false;
                    }
                }
                own_rounds.fetch_add(u64::from(is_whole), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(5));
            }
            counters
        });
        let writer = Self { groups, stop, rounds, thread };
        writer.await_round();
        writer
    }

    #[track_caller]
    pub(super) fn await_round(&self) {
        let before = self.rounds.load(Ordering::Relaxed);
        wait_until("every key is written", FAILOVER, || self.rounds.load(Ordering::Relaxed) > before + 1);
    }

    /// Ends the writer, and checks that no write was lost or doubled.
    #[track_caller]
    pub(super) fn check(self, scene: &Scene) {
        self.await_round();
        self.stop.store(true, Ordering::Relaxed);
        for (key, allowed) in self.thread.join().unwrap() {
            let found: i64 = scene.primary(&self.groups[&key]).call(&["GET", &key]).text().parse().unwrap();
            assert!(allowed.contains(&found), "{key}: {found} instead of {allowed:?}");
        }
    }
}
