//! A mock Redis Cluster for tests, whose replies each case can modify. Node `n` listens on port
//! `7000 + n`.
//!
//! ```text
//! host       1  2  3  4
//! shard 1    1* 4
//! shard 2       2* 5
//! shard 3    6     3*
//! spares           7  8
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cfgserver_model::replies::parse_info;
use cfgserver_model::{
    Address, ClockReading, ClusterInfo, ClusterNodeId, ClusterNodeReport, ClusterSettings, ClusterView, ClusterWork,
    DurationMs, FailureFlag, GroupId, InstanceInfo, Instant, KnownNode, NodeLine, NodeReplacement, PlannedWorkMode,
    RedisCluster, RedisClusterConfig, RedisClusterName, RedisClusterSnapshot, ReplaceAfter, Role, Sighting, Sightings,
    SlotGoal, SlotMark, SlotOptions, Slots, Timestamp,
};
use cfgserver_state::{
    AppliedFile, AppliedRedisCluster, Command, CommandOutcome, Entry, FleetChange, LEVEL, NewDrain, PlannedWorkChange,
    RedisClusterChange, State, apply,
};

use crate::{ClusterInput, ClusterSightings, NodePollError, build_snapshot, known_nodes};

const HOSTS: [u8; 8] = [1, 2, 3, 2, 3, 1, 3, 4];
const SLOTS: [(u16, u16); 3] = [(0, 4_999), (5_000, 9_999), (10_000, 16_383)];
const NODE_TIMEOUT_MS: DurationMs = 2_000;
pub const REPLACE_AFTER_MS: DurationMs = 60_000;

/// A test case: its name, a change to the healthy Redis Cluster, and the expected result as text.
pub type ClusterTestCase = (&'static str, fn(&mut MockCluster), &'static str);

/// Runs all cases, and reports all that fail. `..` in the expected text matches anything.
pub fn check(cases: &[ClusterTestCase], result: impl Fn(&mut MockCluster) -> String) {
    let mut failed = Vec::new();
    for (name, change, expected) in cases {
        let mut bench = MockCluster::new();
        change(&mut bench);
        bench.poll();
        let found = result(&mut bench).replace("10.1.0.", "h").replace(&"0".repeat(39), "#");
        if !fits(&found, expected) {
            failed.push(format!("{name}:\n  expected {expected}\n  found    {found}"));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

fn fits(text: &str, pattern: &str) -> bool {
    let Some((first, rest)) = pattern.split_once("..") else {
        return text == pattern;
    };
    text.strip_prefix(first)
        .is_some_and(|text| (0..=text.len()).any(|from| text.get(from..).is_some_and(|end| fits(end, rest))))
}

pub fn id(node: u8) -> ClusterNodeId {
    ClusterNodeId::new(&format!("{node:040}")).unwrap()
}

pub fn host(number: u8) -> IpAddr {
    IpAddr::from([10, 1, 0, number])
}

pub fn at(node: u8) -> Address {
    Address::new(host(HOSTS[usize::from(node) - 1]), 7_000 + u16::from(node)).unwrap()
}

fn name() -> RedisClusterName {
    RedisClusterName::new("carts").unwrap()
}

/// A mock Redis Cluster of three shards and two spares, with its replicated state.
pub struct MockCluster {
    pub state: State,
    pub picture: RedisClusterSnapshot,
    /// Each node's address and replies.
    answers: BTreeMap<u8, (Address, ClusterNodeReport)>,
    faults: BTreeMap<u8, NodePollError>,
    sightings: ClusterSightings,
    now: u64,
}

fn line(node: u8) -> NodeLine {
    NodeLine {
        address: Some(at(node)),
        primary: (4..=6).contains(&node).then(|| id(node - 3)),
        epoch: u64::from((node - 1) % 3 + 1),
        slots: SLOTS.get(usize::from(node) - 1).copied().into_iter().collect(),
        ..NodeLine::default()
    }
}

fn answers(node: u8) -> ClusterNodeReport {
    let (own, is_member) = (line(node), node <= 6);
    let role = match own.primary.is_some().then(|| at(node - 3)) {
        Some(Address { ip, port }) => format!("slave\nmaster_host:{ip}\nmaster_port:{port}\nmaster_link_status:up"),
        None => "master".to_owned(),
    };
    let info = format!(
        "run_id:run{node}\nredis_version:7.0.15\ncluster_enabled:1\nmaster_replid:id{}\nmaster_repl_offset:100\n\
         slave_repl_offset:100\nused_memory:1000000\ndb0:keys={}\nrole:{role}\n",
        own.epoch,
        u8::from(is_member),
    );
    let others = (1..=6).filter(|other| is_member && *other != node);
    ClusterNodeReport {
        at: Instant(0),
        instance_info: Arc::new(parse_info(info.replace('\n', "\r\n").as_bytes()).unwrap()),
        info: ClusterInfo { is_ok: true, current_epoch: 3, own_epoch: own.epoch, ..ClusterInfo::default() },
        view: ClusterView {
            id: id(node),
            own,
            others: others.map(|other| (id(other), line(other))).collect(),
            marks: BTreeMap::new(),
            has_handshake: false,
        },
        settings: ClusterSettings { node_timeout_ms: Some(NODE_TIMEOUT_MS), ..ClusterSettings::default() },
        replica_ages: None,
        is_migrating: false,
        migrations: Vec::new(),
        last_database: is_member.then_some(0),
        write_refusals: Vec::new(),
    }
}

impl MockCluster {
    #[allow(clippy::new_without_default)]
    pub fn new() -> Self {
        let mut bench = Self {
            state: State::default(),
            picture: RedisClusterSnapshot::default(),
            answers: (1..=8).map(|node| (node, (at(node), answers(node)))).collect(),
            faults: BTreeMap::new(),
            sightings: ClusterSightings::default(),
            now: 3_600_000,
        };
        bench.commit(Command::Raise { level: LEVEL });
        bench.switch(PlannedWorkMode::On);
        let seed = KnownNode { address: at(1), shard: None, is_primary: false, run_id: None };
        let applied = AppliedRedisCluster {
            on: 0,
            config: Some(RedisClusterConfig {
                seeds: vec![at(1).to_string()],
                spares: vec![at(7), at(8)],
                replace_after: ReplaceAfter::Ms(REPLACE_AFTER_MS),
                ..RedisClusterConfig::default()
            }),
            nodes: Some(BTreeMap::from([(id(1), seed)])),
            begins: None,
            options: SlotOptions::default(),
        };
        bench.apply(applied);
        bench.poll();
        bench
    }

    pub fn commit(&mut self, command: Command) {
        let applied = apply(&mut self.state, &Entry::new(command, Timestamp(self.now)));
        assert!(matches!(applied.outcome, CommandOutcome::Done { .. }), "{:?}", applied.outcome);
    }

    fn apply(&mut self, applied: AppliedRedisCluster) {
        let change =
            Box::new(FleetChange { redis_clusters: BTreeMap::from([(name(), applied)]), ..FleetChange::default() });
        self.commit(Command::ApplyFleet { change });
    }

    /// Adds the Redis Cluster `users`, with these spares in its fleet file and among its former nodes.
    pub fn add_other_cluster(&mut self, listed: &[u8], freed: &[u8]) {
        let applied = AppliedRedisCluster {
            on: 0,
            config: Some(RedisClusterConfig {
                spares: listed.iter().copied().map(at).collect(),
                ..RedisClusterConfig::default()
            }),
            nodes: Some(BTreeMap::new()),
            begins: Some((SlotGoal::Shape, freed.iter().copied().map(at).collect())),
            options: SlotOptions::default(),
        };
        let change = Box::new(FleetChange {
            redis_clusters: BTreeMap::from([(RedisClusterName::new("users").unwrap(), applied)]),
            ..FleetChange::default()
        });
        self.commit(Command::ApplyFleet { change });
    }

    /// Tries to commit that a Redis Cluster replaces a node by a spare. Returns whether that is accepted.
    pub fn claim(&mut self, cluster: &str, spare: u8) -> bool {
        let known = self.state.redis_cluster(cluster).unwrap();
        let mut work = Box::new(known.work.clone());
        work.replacing = Some(NodeReplacement {
            shard: 1,
            old: id(4),
            old_address: at(4),
            spare: id(spare),
            spare_address: at(spare),
            is_asked: true,
        });
        let (name, change) = (known.name.clone(), RedisClusterChange::Work { on: known.version, work });
        let entry = Entry::new(Command::RedisCluster { name, change }, Timestamp(self.now));
        matches!(apply(&mut self.state, &entry).outcome, CommandOutcome::Done { .. })
    }

    /// Replaces a node by the spare 8 at its address, as if it had lost its files.
    pub fn wipe(&mut self, node: u8) {
        self.configure(|config| config.spares.clear());
        self.answers.remove(&node);
        self.answers.get_mut(&8).unwrap().0 = at(node);
        for (_, answers) in self.answers.values_mut() {
            if let Some(line) = answers.view.others.get_mut(&id(node)) {
                (line.address, line.failing) = (None, FailureFlag::Suspected);
            }
        }
    }

    /// Sets the recorded nodes, as an import or a restore does.
    pub fn set_record(&mut self, nodes: impl IntoIterator<Item = u8>) {
        let known =
            |node: u8| KnownNode { address: at((node - 1) % 8 + 1), shard: None, is_primary: false, run_id: None };
        let nodes = nodes.into_iter().map(|node| (id(node), known(node))).collect();
        let (name, on) = (name(), self.cluster().version);
        self.commit(Command::RedisCluster { name, change: RedisClusterChange::Nodes { on, nodes } });
    }

    pub fn configure(&mut self, change: impl FnOnce(&mut RedisClusterConfig)) {
        let (on, mut config) = (self.cluster().changed, self.cluster().config.clone());
        change(&mut config);
        let (config, nodes) = (Some(config), None);
        self.apply(AppliedRedisCluster { on, config, nodes, begins: None, options: SlotOptions::default() });
    }

    /// Puts these hosts into one zone, and the others into another one.
    pub fn zone(&mut self, hosts: &[u8]) {
        let prefixes = |is_in: bool| {
            let members = (1..=4).filter(|number| hosts.contains(number) == is_in);
            members.map(|number| format!("{}/32", host(number))).collect()
        };
        let file = AppliedFile {
            zones: BTreeMap::from([("a".to_owned(), prefixes(true)), ("b".to_owned(), prefixes(false))]),
            ..AppliedFile::default()
        };
        let change = Box::new(FleetChange { file: Some(file), ..FleetChange::default() });
        self.commit(Command::ApplyFleet { change });
    }

    pub fn switch(&mut self, to: PlannedWorkMode) {
        let change = PlannedWorkChange::Switch(to);
        self.commit(Command::Planned { change });
    }

    pub fn drain(&mut self, number: u8) {
        let change = PlannedWorkChange::Drain(Box::new(NewDrain {
            hosts: BTreeSet::from([host(number)]),
            until: Timestamp(self.now + 3_600_000),
            reason: "".into(),
            partly: true,
            write_loss: false,
            until_undrain: false,
            ignored_proxies: BTreeSet::new(),
            copies: BTreeMap::new(),
        }));
        self.commit(Command::Planned { change });
    }

    pub fn put_work(&mut self, work: ClusterWork) {
        let (on, work) = (self.cluster().version, Box::new(work));
        let (name, change) = (name(), RedisClusterChange::Work { on, work });
        self.commit(Command::RedisCluster { name, change });
    }

    pub fn cluster(&self) -> &RedisCluster {
        self.state.redis_cluster("carts").unwrap()
    }

    pub fn scene(&self) -> ClusterInput<'_> {
        ClusterInput {
            state: &self.state,
            cluster: self.cluster(),
            snapshot: &self.picture,
            times: ClockReading::both(Timestamp(self.now)),
        }
    }

    /// Polls all nodes, builds the snapshot, and records its nodes.
    pub fn poll(&mut self) {
        let (at, cluster) = (Instant(self.now), self.cluster().clone());
        for (node, (address, answers)) in &self.answers {
            let answers = ClusterNodeReport { at, ..answers.clone() };
            let result = self.faults.get(node).cloned().map_or(Ok(answers), Err);
            self.sightings.put(*address, result);
        }
        let addresses = self.answers.values().map(|(address, _)| *address);
        self.sightings.keep_addresses(&addresses.collect());
        self.picture = build_snapshot(&cluster, &mut self.sightings, at);
        let (on, nodes) = (cluster.version, known_nodes(&cluster, &self.picture));
        let (name, change) = (name(), RedisClusterChange::Nodes { on, nodes });
        self.commit(Command::RedisCluster { name, change });
    }

    pub fn note_order(&mut self, node: u8, fault: Option<&str>) {
        let cluster = self.cluster().clone();
        self.sightings.note_order(&cluster, at(node), fault, Instant(self.now));
    }

    /// Advances the time by `ms`, polling before and after.
    pub fn advance(&mut self, ms: DurationMs) {
        self.poll();
        self.now += ms;
        self.poll();
    }

    pub fn answers(&mut self, node: u8) -> &mut ClusterNodeReport {
        &mut self.answers.get_mut(&node).unwrap().1
    }

    pub fn info(&mut self, node: u8) -> &mut InstanceInfo {
        Arc::make_mut(&mut self.answers(node).instance_info)
    }

    /// Marks a slot as importing on a node.
    pub fn open(&mut self, node: u8, slot: u16) {
        self.answers(node).view.marks.insert(slot, SlotMark::Importing);
    }

    /// Returns the line about node `about` in the `CLUSTER NODES` view of node `of`.
    pub fn peer_line(&mut self, of: u8, about: u8) -> &mut NodeLine {
        self.answers(of).view.others.get_mut(&id(about)).unwrap()
    }

    /// Changes the line of a node in all views, its own included.
    pub fn update_all_views(&mut self, node: u8, change: impl Fn(&mut NodeLine)) {
        change(&mut self.answers(node).view.own);
        let views = self.answers.values_mut().map(|(_, answers)| &mut answers.view);
        views.filter_map(|view| view.others.get_mut(&id(node))).for_each(change);
    }

    /// Makes a node unreachable for cfgserver, while its peers still reach it.
    pub fn cut(&mut self, node: u8) {
        self.faults.insert(node, NodePollError::Missing("does not answer".into()));
    }

    pub fn end_process(&mut self, node: u8) {
        self.faults.insert(node, NodePollError::Refused("does not answer".into()));
    }

    pub fn refuse(&mut self, node: u8) {
        self.faults.insert(node, NodePollError::Unreadable("asks for a login".into()));
    }

    pub fn kill(&mut self, node: u8) {
        self.cut(node);
        self.update_all_views(node, |line| line.failing = FailureFlag::Failed);
    }

    pub fn revive(&mut self, node: u8) {
        self.faults.remove(&node);
        self.update_all_views(node, |line| line.failing = FailureFlag::No);
    }

    /// Restarts a node on host 9, while its peers keep its old address.
    pub fn readdress(&mut self, node: u8) {
        self.update_all_views(node, |line| line.failing = FailureFlag::Failed);
        self.answers.get_mut(&node).unwrap().0.ip = host(9);
    }

    /// Makes a spare and all nodes know each other.
    pub fn meet(&mut self, spare: u8) {
        let lines = self.answers(1).view.lines();
        let lines: BTreeMap<_, _> = lines.map(|(id, line)| (id.clone(), line.clone())).collect();
        self.answers(spare).view.others = lines;
        for node in 1..=6 {
            self.answers(node).view.others.insert(id(spare), line(spare));
        }
    }

    pub fn forget(&mut self, node: u8) {
        for (_, answers) in self.answers.values_mut() {
            answers.view.others.remove(&id(node));
        }
    }

    /// Makes a node an in-sync replica of `primary`.
    pub fn make_replica(&mut self, node: u8, primary: u8) {
        let (of_primary, epoch) = (self.info(primary).clone(), self.answers(primary).view.own.epoch);
        self.update_all_views(node, |line| {
            (line.primary, line.slots, line.epoch) = (Some(id(primary)), Slots::default(), epoch);
        });
        self.answers(node).info.own_epoch = epoch;
        let info = self.info(node);
        (info.role, info.primary, info.primary_link_up) = (Role::Replica, Some(at(primary)), true);
        info.primary_port = at(primary).port;
        (info.lineage, info.keys) = (of_primary.lineage, of_primary.keys);
    }

    /// Swaps the roles of a replica and its primary.
    pub fn promote(&mut self, node: u8, former: u8) {
        let (slots, epoch) = (self.answers(former).view.own.slots.clone(), self.answers(node).info.current_epoch + 1);
        self.update_all_views(node, |line| {
            (line.primary, line.slots, line.epoch) = (None, slots.clone(), epoch);
        });
        for (_, answers) in self.answers.values_mut() {
            answers.info.current_epoch = epoch;
        }
        let info = &mut self.answers(node).info;
        (info.own_epoch, info.has_requested_votes) = (epoch, true);
        let facts = self.info(node);
        (facts.role, facts.primary) = (Role::Primary, None);
        let lineage = facts.lineage.as_mut().unwrap();
        lineage.replid2 = Some(std::mem::replace(&mut lineage.replid, format!("id{epoch}").into()));
        self.make_replica(former, node);
    }
}

impl Sightings for MockCluster {
    fn sighting(&self, _: GroupId, _: Address) -> Option<Sighting> {
        None
    }

    fn redis_cluster(&self, _: &RedisClusterName) -> Option<Arc<RedisClusterSnapshot>> {
        Some(Arc::new(self.picture.clone()))
    }
}
