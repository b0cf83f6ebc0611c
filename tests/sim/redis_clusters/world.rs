//! Everything of one run: the clock and its events, the Redis Cluster, and the log of cfgserver.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::task::Waker;

use cfgserver_model::{Address, Node, NodeId, PlannedWorkMode, RedisCluster, Term, Timestamp};
use cfgserver_protocol::WriteReply;
use cfgserver_state::{Command, Entry, LEVEL, PlannedWorkChange, RedisClusterChange, State};
use cfgserver_test_support::chance::Chance;

use super::bus::Message;
use super::invariants::Ledger;
use super::node::{Context, NODES};
use super::server::{Index, Peer, Server, Write};
use super::slots::SlotLedger;
use super::tasks::Task;
use crate::digest::Digest;
use crate::record::{Coverage, Story};

/// The name of the Redis Cluster.
pub(super) const NAME: &str = "carts";
/// Time begins here, so that nothing is near zero.
const START: u64 = 3_600_000;
/// How often each node of the Redis Cluster does its periodic work, and gets a write.
const TICK_MS: u64 = 50;

/// What a seed decides once.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) shards: usize,
    /// Replicas of each shard.
    pub(super) replicas: usize,
    pub(super) hosts: usize,
    pub(super) is_valkey: bool,
    pub(super) is_redis_8: bool,
    /// Half of the episodes move slots, and a client writes to their keys.
    pub(super) moves_slots: bool,
    /// The leader is always there to step in: none falls, and planned work is never paused.
    pub(super) is_gentle: bool,
    pub(super) node_timeout_ms: u64,
    pub(super) replace_after_ms: u64,
    /// How long a write takes to a replica, and how long a full copy takes.
    pub(super) lag_ms: u64,
    pub(super) copy_ms: u64,
    /// The share of messages on the bus that are late.
    pub(super) late_permille: u64,
    /// The share of its steps at which a leader of cfgserver falls.
    pub(super) fall_permille: u64,
    /// Nodes of the Redis Cluster die, or are cut off from cfgserver, in the middle of the work.
    pub(super) is_stormy: bool,
}

impl Setup {
    pub(super) fn draw(chance: &mut Chance) -> Self {
        let (shards, replicas) = *chance.pick(&[(3, 1), (3, 1), (3, 2), (3, 2), (4, 1), (5, 1)]);
        let moves_slots = chance.permille(400);
        let is_gentle = moves_slots && chance.permille(400);
        Self {
            moves_slots,
            is_gentle,
            is_redis_8: chance.permille(250),
            shards,
            replicas,
            hosts: chance.within(3, 4) as usize,
            is_valkey: chance.permille(150),
            node_timeout_ms: *chance.pick(&[1_000, 2_000, 3_000]),
            replace_after_ms: *chance.pick(&[1_000, 5_000, 20_000]),
            lag_ms: *chance.pick(&[0, 60, 300]),
            copy_ms: *chance.pick(&[100, 1_500, 4_000]),
            late_permille: *chance.pick(&[0, 30, 200]),
            fall_permille: *chance.pick(&[0, 40, 150]) * u64::from(!is_gentle),
            is_stormy: chance.permille(500) && !is_gentle,
        }
    }
}

pub(super) enum Event {
    Tick,
    Message(Message),
    Wake(Waker),
}

pub(super) struct World {
    pub(super) now: u64,
    events: BTreeMap<(u64, u64), Event>,
    serial: u64,
    pub(super) chance: Chance,
    pub(super) setup: Setup,

    pub(super) servers: Vec<Server>,
    /// When the last message from one node arrives at another one.
    pub(super) arrivals: BTreeMap<(Index, Index), u64>,

    /// The replicated state, which all nodes of cfgserver have at once.
    pub(super) state: Arc<State>,
    pub(super) leader: Option<NodeId>,
    pub(super) term: Term,
    /// The nodes of cfgserver that run.
    pub(super) nodes: BTreeMap<NodeId, Arc<Context>>,
    /// The nodes of cfgserver that do not reach a server, and when the last cut of each server ended.
    pub(super) cuts: BTreeSet<(NodeId, Index)>,
    pub(super) cut_until: BTreeMap<Index, u64>,
    /// Tasks that have not run yet, and those that wait for another state or leader.
    pub(super) spawned: Vec<Task>,
    pub(super) watchers: Vec<Waker>,

    pub(super) ledger: Ledger,
    pub(super) slots: SlotLedger,
    /// The faults are over.
    pub(super) is_quiet: bool,
    /// How the run has ended.
    pub(super) end: Option<Result<(), String>>,
    pub(super) coverage: Coverage,
    pub(super) story: Story,
    pub(super) decisions: Digest,
}

impl World {
    pub(super) fn new(setup: Setup, chance: Chance, story: Story) -> Self {
        let mut world = Self {
            now: START,
            events: BTreeMap::from([((START, 0), Event::Tick)]),
            serial: 0,
            chance,
            setup,
            servers: Vec::new(),
            arrivals: BTreeMap::new(),
            state: Arc::default(),
            leader: Some(1),
            term: 1,
            nodes: BTreeMap::new(),
            cuts: BTreeSet::new(),
            cut_until: BTreeMap::new(),
            spawned: Vec::new(),
            watchers: Vec::new(),
            ledger: Ledger::new(setup.shards),
            slots: SlotLedger::default(),
            is_quiet: false,
            end: None,
            coverage: Coverage::default(),
            story,
            decisions: Digest::default(),
        };
        world.tell("world", || format!("{setup:?}"));
        world.add_servers();
        world.add_keys();
        world.found_cluster();
        world
    }

    fn add_server(&mut self, host: usize) -> &mut Server {
        let (at, id) = (self.servers.len(), self.serial());
        let address = Address::new(IpAddr::from([10, 1, 0, host as u8 + 1]), 7_001 + at as u16).unwrap();
        self.servers.push(Server::new(address, id, self.setup.shards));
        &mut self.servers[at]
    }

    /// The shards, each on hosts that follow each other, and two spares.
    fn add_servers(&mut self) {
        let setup = self.setup;
        let (mut owners, mut peers) = (Vec::new(), BTreeMap::new());
        for shard in 0..setup.shards {
            let (first, primary) = (self.chance.index(setup.hosts), self.serial + 1);
            owners.push(Some(primary));
            for place in 0..=setup.replicas {
                let server = self.add_server((first + place) % setup.hosts);
                (server.primary, server.copy_of) = ((place > 0).then_some(primary), Some(shard));
                (server.epoch, server.current_epoch) = (shard as u64 + 1, setup.shards as u64);
                server.data.push(Write { serial: 0, at: 0 });
                let peer = Peer { primary: server.primary, epoch: server.epoch, ..Peer::new(server.address, START) };
                peers.insert(server.id, peer);
            }
        }
        for server in &mut self.servers {
            (server.owners, server.peers) = (owners.clone(), peers.clone());
            server.peers.remove(&server.id);
            if let Some(primary) = server.primary {
                server.follow(primary);
            }
        }
        self.add_server(setup.hosts);
        let host = self.chance.index(setup.hosts);
        self.add_server(host);
    }

    fn found_cluster(&mut self) {
        let node = |id: NodeId| Node { address: format!("10.0.0.{id}:26379"), ..Node::default() };
        let nodes = NODES.into_iter().map(|id| (id, node(id))).collect();
        let change = PlannedWorkChange::Switch(PlannedWorkMode::On);
        for command in [Command::Nodes { nodes }, Command::Raise { level: LEVEL }, Command::Planned { change }] {
            assert!(self.commit(command).is_done());
        }
    }

    pub(super) fn serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn push(&mut self, at: u64, event: Event) {
        let serial = self.serial();
        self.events.insert((at, serial), event);
    }

    /// Goes to the next event, and lets it happen.
    pub(super) fn step(&mut self) {
        let ((at, _), event) = self.events.pop_first().unwrap();
        self.now = at;
        match event {
            Event::Wake(waker) => waker.wake(),
            Event::Message(message) => self.receive(&message),
            Event::Tick => {
                for at in self.servers_where(Server::runs) {
                    self.write(at);
                    self.replicate(at);
                    self.gossip(at);
                    self.stand(at);
                }
                if self.setup.moves_slots {
                    self.end_migrations();
                    self.count_in_keys();
                }
                self.push(at + TICK_MS, Event::Tick);
            }
        }
    }

    pub(super) fn commit(&mut self, command: Command) -> WriteReply {
        self.decisions.add((self.now, &command));
        self.tell("log", || in_words(&command));
        let state = Arc::make_mut(&mut self.state);
        let outcome = cfgserver_state::apply(state, &Entry::new(command, Timestamp(self.now))).outcome;
        let revision = state.revision();
        self.wake_watchers();
        WriteReply::Outcome { outcome, revision }
    }

    pub(super) fn wake_watchers(&mut self) {
        self.watchers.drain(..).for_each(Waker::wake);
    }

    pub(super) fn record(&self) -> &RedisCluster {
        self.state.redis_cluster(NAME).unwrap()
    }

    /// Whether a node of cfgserver does not reach a server, or did not a moment ago.
    pub(super) fn is_cut_off(&self, at: Index) -> bool {
        self.cut_until.get(&at).is_some_and(|until| self.now < until + 3_000)
    }

    /// Ends the run for a rule that is broken at a server.
    pub(super) fn fail(&mut self, rule: &str, at: Index) {
        let why = format!("{rule}: at {}", self.servers[at].address);
        self.end.get_or_insert(Err(why));
    }

    pub(super) fn tell(&mut self, who: &str, what: impl FnOnce() -> String) {
        if self.story.is_kept() {
            self.story.tell(self.now - START, who, what());
        }
    }

    pub(super) fn tell_of(&mut self, at: Index, what: impl FnOnce() -> String) {
        if self.story.is_kept() {
            let server = &self.servers[at];
            self.tell(&format!("{} ({:x})", server.address, server.id), what);
        }
    }
}

fn in_words(command: &Command) -> String {
    let text = match command {
        Command::RedisCluster { change, .. } => match change {
            RedisClusterChange::Nodes { nodes, .. } => {
                let nodes = nodes.values().map(|node| {
                    let mark = if node.is_primary { "*" } else { "" };
                    format!("{}={}{mark}", node.address.port, node.shard.unwrap_or(0))
                });
                format!("nodes {}", nodes.collect::<Vec<_>>().join(" "))
            }
            RedisClusterChange::Work { work, .. } => format!("work {}", serde_json::to_string(work).unwrap()),
            change => format!("{change:?}"),
        },
        Command::Planned { change } => serde_json::to_string(change).unwrap(),
        Command::ApplyFleet { .. } => "apply".to_owned(),
        _ => "setup".to_owned(),
    };
    text.replace(&"0".repeat(36), "").replace('"', "")
}
