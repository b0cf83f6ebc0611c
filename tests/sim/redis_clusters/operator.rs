//! The story of a run: some episodes of work and outages, one after the other, with trouble beside them; then the end.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use cfgserver_leader::conversations::{apply_fleet, handle_planned_request};
use cfgserver_model::{
    Address, DrainStage, GroupMode, PlannedWorkMode, PromotionKind, RedisClusterConfig, ReplaceAfter, Setting,
};
use cfgserver_protocol::{
    BalanceRequest, ClusterAction, ClusterRequest, DrainRequest, FleetRequest, PlannedRequest, WriteError, WriteReply,
};
use cfgserver_state::{Command, PlannedWorkChange, RedisClusterChange};

use super::node::{NODES, name};
use super::server::{Index, Power, Server};
use super::tasks::Sim;
use super::world::World;

/// How long work may take while no node of the Redis Cluster dies, and how long it is waited for otherwise.
const WORK_MS: u64 = 60_000;
const STORMY_WORK_MS: u64 = 20_000;

#[derive(Clone)]
enum Wanted {
    Fleet(Box<FleetRequest>),
    Work(Box<PlannedRequest>),
}

pub(super) struct Operator {
    pub(super) sim: Sim,
    /// The section of the fleet file.
    config: RedisClusterConfig,
}

/// Starts the nodes of cfgserver, and then all that happens to them.
pub(super) fn begin<F: Future<Output = ()> + Send + 'static>(sim: &Sim, story: fn(Arc<Operator>) -> F) {
    NODES.into_iter().for_each(|node| sim.start_node(node));
    let config = sim.with(|world| {
        let spares = world.servers.iter().filter(|server| server.peers.is_empty());
        RedisClusterConfig {
            seeds: vec![world.servers[0].address.to_string()],
            spares: spares.map(|server| server.address).collect(),
            replace_after: ReplaceAfter::Ms(world.setup.replace_after_ms),
            ..RedisClusterConfig::default()
        }
    });
    let operator = Arc::new(Operator { sim: sim.clone(), config });
    sim.spawn(None, async move {
        while !operator.apply(GroupMode::Manage).await {
            operator.sim.sleep(200).await;
        }
        story(operator.clone()).await;
        operator.end().await;
    });
}

impl World {
    pub(super) fn pick_server(&mut self, is_meant: impl Fn(&Self, &Server) -> bool) -> Option<Index> {
        let among = self.servers_where(|server| is_meant(self, server));
        (!among.is_empty()).then(|| *self.chance.pick(&among))
    }

    /// A node dies without a plan.
    pub(super) fn kill(&mut self, at: Index) {
        let power = *self.chance.pick(&[Power::Killed, Power::Killed, Power::Off]);
        self.stop(at, power);
        self.ledger.fault_at = self.now;
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.record().work.is_pending() && self.record().work.moving.is_none()
    }

    /// Whether `CLUSTER FAILOVER` at a former primary is safe now.
    fn can_return(&self, at: Index) -> bool {
        let former = &self.servers[at];
        let knows = |server: &Server| {
            let peer = server.peers.get(&former.id);
            peer.is_none_or(|peer| peer.primary == former.primary && !peer.is_failing())
        };
        let is_calm = !self.setup.is_stormy && self.is_idle() && self.servers.iter().all(knows);
        is_calm && former.is_in_sync() && former.election.requests_sent == 0
    }

    fn serving_shards(&self) -> usize {
        let owners = (0..self.setup.shards).filter_map(|shard| self.owner(shard));
        owners.filter(|at| self.servers[*at].runs()).count()
    }

    fn plan(&mut self, change: PlannedWorkChange) {
        self.commit(Command::Planned { change });
    }
}

fn in_words(what: &str, reply: &Result<WriteReply, WriteError>) -> String {
    match reply {
        Ok(_) => what.to_owned(),
        Err(error) => format!("not {what}: {error:?}"),
    }
}

impl Operator {
    /// Sends a request to the leader. Returns whether it is known to be accepted.
    async fn ask(&self, what: &'static str, wanted: Wanted) -> bool {
        let sim = &self.sim;
        sim.until(WORK_MS, |world| world.leading().is_some()).await;
        let (leader, reply) = (sim.with(|world| world.leading().unwrap()), Arc::new(OnceLock::new()));
        let (context, place) = (leader.clone(), reply.clone());
        sim.spawn(Some(leader.clone()), async move {
            _ = place.set(match &wanted {
                Wanted::Fleet(request) => apply_fleet(&*context, request, None).await,
                Wanted::Work(request) => handle_planned_request(&*context, request, None).await,
            });
        });
        sim.until(WORK_MS, |_| reply.get().is_some() || !leader.is_alive()).await;
        let reply = reply.get().cloned().unwrap_or(Err(WriteError::Unknown));
        sim.with(|world| {
            world.tell("operator", || in_words(what, &reply));
            world.coverage.add(what, u64::from(reply.is_ok()));
        });
        reply.is_ok()
    }

    async fn apply(&self, mode: GroupMode) -> bool {
        let (mut request, mut config) = (FleetRequest::default(), self.config.clone());
        config.settings.push(Setting::Mode(mode));
        request.fleet.redis_clusters.insert(name(), config);
        request.apply = true;
        request.revision = Some(self.sim.with(|world| world.state.revision()));
        self.ask("accepted: apply", Wanted::Fleet(Box::new(request))).await
    }

    async fn plan(&self, what: &'static str, request: PlannedRequest) -> bool {
        self.ask(what, Wanted::Work(Box::new(request))).await
    }

    pub(super) async fn request(&self, action: ClusterAction) -> bool {
        let what = match action {
            ClusterAction::Promote(_) => "accepted: promote",
            ClusterAction::Replace { .. } => "accepted: replace",
            ClusterAction::Takeover { .. } => "accepted: takeover",
            ClusterAction::Close { .. } => "accepted: close",
            ClusterAction::Reshard(_) | ClusterAction::ReshardWith(..) => "accepted: reshard",
            other => panic!("the simulated operator never asks for {other:?}"),
        };
        let request = ClusterRequest { name: name(), action, reason: String::new(), check: false };
        self.plan(what, PlannedRequest::RedisCluster(request)).await
    }

    /// Asks for a takeover until it is accepted or needless. Returns whether it was accepted.
    async fn take_over(&self, at: BTreeSet<Address>, is_needless: impl Fn(&World) -> bool) -> bool {
        for _ in 0..12 {
            self.sim.linger(500, 3_000).await;
            if self.sim.with(|world| is_needless(world)) {
                break;
            }
            if self.request(ClusterAction::Takeover { at: at.clone() }).await {
                return true;
            }
        }
        false
    }

    /// Waits for the end of some work, which must come unless nodes die meanwhile.
    pub(super) async fn expect(&self, what: &str, holds: impl Fn(&World) -> bool) -> bool {
        let is_stormy = self.sim.with(|world| world.setup.is_stormy);
        let limit_ms = if is_stormy { STORMY_WORK_MS } else { WORK_MS };
        let is_done = self.sim.until(limit_ms, holds).await;
        if !is_done && !is_stormy {
            self.sim.with(|world| _ = world.end.get_or_insert(Err(format!("work does not end: {what}"))));
        }
        is_done
    }

    fn pick(&self, is_meant: impl Fn(&World, &Server) -> bool) -> Option<(Index, Address)> {
        self.sim.with(|world| {
            let at = world.pick_server(|world, server| world.is_member(server) && is_meant(world, server))?;
            Some((at, world.servers[at].address))
        })
    }

    pub(super) async fn episodes_and_faults(self: Arc<Self>) {
        let (pausing, storming) = (self.clone(), self.clone());
        self.sim.spawn(None, async move { pausing.pauses().await });
        self.sim.spawn(None, async move { storming.storm().await });
        for _ in 0..self.sim.within(2, 4) {
            self.sim.linger(0, 3_000).await;
            let moves_slots = self.sim.with(|world| world.setup.moves_slots);
            match self.sim.within(0, if moves_slots { 27 } else { 11 }) {
                12..=23 => self.reshard().await,
                24.. => self.leave_open().await,
                0 => self.promotions().await,
                1 => self.two_shards().await,
                2 => self.back_by_hand().await,
                3 | 4 => self.drain().await,
                5 | 6 => self.balance().await,
                7 => self.replacement().await,
                8 | 9 => self.death().await,
                _ => self.lost_majority().await,
            }
        }
        if self.sim.permille(120) {
            self.new_addresses().await;
        }
    }

    /// The primary of one shard moves several times, as soon as that is allowed.
    async fn promotions(&self) {
        let shard = self.sim.with(|world| world.chance.index(world.setup.shards));
        for _ in 0..self.sim.within(1, 4) {
            self.promote_in(shard).await;
            self.sim.linger(50, 400).await;
        }
    }

    fn replica_in(&self, shard: usize) -> Option<(Index, Address)> {
        self.pick(|_, server| server.copy_of == Some(shard) && server.primary.is_some())
    }

    async fn promote_in(&self, shard: usize) {
        let Some((at, address)) = self.replica_in(shard) else {
            return;
        };
        if self.request(ClusterAction::Promote(address)).await {
            self.expect("promote", |world| world.is_owner(at) && world.is_idle()).await;
        }
    }

    /// A promotion is asked for while that of another shard is under way.
    async fn two_shards(&self) {
        for (_, address) in [0, 1].map(|shard| self.replica_in(shard)).into_iter().flatten() {
            self.request(ClusterAction::Promote(address)).await;
            self.sim.linger(10, 60).await;
        }
        self.expect("promote", World::is_idle).await;
    }

    /// A primary moves, an operator brings it back with `redis-cli` at once, and it is to move again.
    async fn back_by_hand(&self) {
        let sim = &self.sim;
        let shard = sim.with(|world| world.chance.index(world.setup.shards));
        let Some(former) = sim.with(|world| world.owner(shard)) else {
            return;
        };
        self.promote_in(shard).await;
        if sim.until(1_500, |world| world.can_return(former)).await {
            sim.with(|world| {
                world.coverage.mark("promoted: by hand");
                world.fail_over(former, PromotionKind::Planned).unwrap();
            });
            sim.until(6_000, |world| world.is_owner(former)).await;
            sim.sleep(800).await;
        }
        self.promote_in(shard).await;
    }

    async fn balance(&self) {
        let request = PlannedRequest::Balance(BalanceRequest::default());
        if self.plan("accepted: balance", request).await {
            self.expect("balance", World::is_idle).await;
        }
    }

    async fn drain(&self) {
        let (sim, since) = (&self.sim, self.sim.now());
        let Some((_, Address { ip: host, .. })) = self.pick(|_, _| true) else {
            return;
        };
        let until_undrain = sim.permille(300);
        let request =
            DrainRequest { hosts: BTreeSet::from([host]), for_ms: 3_600_000, until_undrain, ..DrainRequest::default() };
        self.plan("accepted: drain", PlannedRequest::Drain(request)).await;
        if sim.with(|world| world.state.drain(host).is_none()) {
            return;
        }
        let is_ready = |world: &World| {
            let drain = world.state.drain(host);
            drain.is_some_and(|drain| matches!(drain.stage, DrainStage::Ready { .. }))
        };
        let reboots = self.expect("drain", is_ready).await && sim.permille(800);
        if reboots {
            self.reboot(host, since).await;
        }
        if reboots && until_undrain {
            // The first restart was that of a package upgrade.
            sim.linger(500, 8_000).await;
            self.reboot(host, since).await;
        }
        if !reboots || until_undrain {
            sim.with(|world| world.plan(PlannedWorkChange::EndDrain { host, on: None }));
        }
        self.expect("return", |world| world.state.drain(host).is_none()).await;
    }

    async fn reboot(&self, host: IpAddr, drained_at: u64) {
        let servers = self.sim.with(|world| {
            world.coverage.mark("reboot");
            let servers = world.servers_on(host);
            for at in &servers {
                world.judge_reboot(*at, drained_at);
                world.stop(*at, Power::Off);
            }
            servers
        });
        self.sim.linger(500, 8_000).await;
        self.sim.with(|world| servers.iter().for_each(|at| world.start(*at)));
    }

    async fn replacement(&self) {
        let Some((at, old)) = self.pick(|_, _| true) else {
            return;
        };
        let id = self.sim.with(|world| world.servers[at].id);
        if self.request(ClusterAction::Replace { old, by: None }).await {
            let is_gone = |world: &World| world.servers.iter().all(|server| !server.peers.contains_key(&id));
            self.expect("replace", is_gone).await;
        }
    }

    /// A node dies, and is back after a while or after its replacement.
    async fn death(&self) {
        let Some((at, _)) = self.pick(|_, server| server.runs()) else {
            return;
        };
        let (id, setup) = self.sim.with(|world| {
            world.kill(at);
            (world.servers[at].id, world.setup)
        });
        let longest_ms = setup.replace_after_ms + setup.copy_ms + 10 * setup.node_timeout_ms;
        let is_removed = |world: &World| world.ledger.removed.contains(&id);
        self.sim.until(self.sim.within(200, longest_ms), is_removed).await;
        self.sim.linger(0, 2_000).await;
        self.sim.with(|world| world.start(at));
        self.settle().await;
    }

    pub(super) async fn settle(&self) {
        self.expect("outage", |world| world.unfinished().is_none()).await;
    }

    async fn lost_majority(&self) {
        let sim = &self.sim;
        self.settle().await;
        let (dead, setup) = sim.with(|world| {
            let (shards, first) = (world.setup.shards, world.chance.index(world.setup.shards));
            let dead = (0..shards.div_ceil(2)).filter_map(|shard| world.owner((first + shard) % shards));
            let dead: Vec<Index> = dead.collect();
            dead.iter().for_each(|at| world.kill(*at));
            (dead, world.setup)
        });
        if sim.permille(300) {
            // The replicas become too old to stand by themselves.
            sim.sleep(11_000 + 11 * setup.node_timeout_ms).await;
        }
        let has_majority = |world: &World| world.serving_shards() > setup.shards / 2;
        if self.take_over(BTreeSet::new(), has_majority).await {
            self.expect("takeover", |world| world.serving_shards() == setup.shards).await;
        }
        sim.linger(0, 5_000).await;
        sim.with(|world| dead.iter().for_each(|at| world.start(*at)));
        self.settle().await;
    }

    /// All nodes start again at other addresses.
    async fn new_addresses(&self) {
        self.calm_down().await;
        let at = self.sim.with(|world| {
            let members = world.servers_where(|server| !server.peers.is_empty());
            members.iter().for_each(|at| world.kill(*at));
            let move_away = |at: &Index| {
                world.servers[*at].address.ip = IpAddr::from([10, 2, 0, *at as u8 + 1]);
                world.start(*at);
                world.servers[*at].address
            };
            members.iter().map(move_away).collect()
        });
        let timeout_ms = self.sim.with(|world| world.setup.node_timeout_ms);
        self.sim.sleep(2 * timeout_ms).await;
        self.take_over(at, |_| false).await;
    }

    /// Planned work is paused, or the Redis Cluster only observed, for a while and again.
    async fn pauses(&self) {
        let sim = &self.sim;
        loop {
            // Most pauses begin between two steps of some work.
            let (revision, entries) = (sim.with(|world| world.state.revision()), sim.within(2, 40));
            sim.sleep_unless(60_000, |world| world.state.revision() >= revision + entries).await;
            if sim.with(|world| world.is_quiet || world.setup.is_gentle) {
                return;
            }
            if sim.permille(600) {
                sim.with(|world| world.plan(PlannedWorkChange::Switch(PlannedWorkMode::Paused)));
                sim.linger(100, 4_000).await;
                sim.with(|world| world.plan(PlannedWorkChange::Switch(PlannedWorkMode::On)));
            } else {
                self.apply(GroupMode::Observe).await;
                sim.linger(100, 4_000).await;
                while !self.apply(GroupMode::Manage).await {}
            }
        }
    }

    /// Nodes die or are cut off from the leader, most of them right after a step.
    async fn storm(&self) {
        let sim = &self.sim;
        while sim.with(|world| world.setup.is_stormy) {
            let (revision, entries) = (sim.with(|world| world.state.revision()), sim.within(1, 8));
            sim.sleep_unless(30_000, |world| world.state.revision() >= revision + entries).await;
            sim.linger(0, 150).await;
            if sim.with(|world| world.is_quiet) {
                return;
            }
            if sim.permille(250) {
                self.cut().await;
            } else if let Some(at) = sim.with(|world| world.pick_server(|_, server| server.runs())) {
                sim.with(|world| world.kill(at));
                sim.linger(100, 10_000).await;
                sim.with(|world| world.start(at));
            }
        }
    }

    /// The leader loses half of the servers, and an operator takes them for dead.
    async fn cut(&self) {
        let ms = self.sim.within(1_000, 8_000);
        self.sim.with(|world| {
            let node = world.leader.unwrap_or(NODES[0]);
            for at in 0..world.servers.len() {
                if world.chance.permille(500) {
                    world.tell_of(at, || format!("is cut off from node {node} for {ms} ms"));
                    world.cuts.insert((node, at));
                    world.cut_until.insert(at, world.now + ms + 5_000);
                }
            }
        });
        self.sim.sleep(ms).await;
        self.request(ClusterAction::Takeover { at: BTreeSet::new() }).await;
        self.sim.with(|world| world.cuts.clear());
    }

    /// The faults end, and all nodes run: then all work must end.
    async fn calm_down(&self) {
        let sim = &self.sim;
        sim.with(|world| {
            world.tell("world", || "the faults are over".to_owned());
            world.is_quiet = true;
            (0..world.servers.len()).for_each(|at| world.start(at));
            let hosts: Vec<IpAddr> = world.state.drains().map(|(host, _)| *host).collect();
            for host in hosts {
                world.plan(PlannedWorkChange::EndDrain { host, on: None });
            }
        });
        sim.until(WORK_MS, |world| world.record().work.moving.is_none()).await;
        if sim.with(|world| world.record().work.given_up.is_some()) {
            sim.sleep(sim.with(|world| 4 * world.setup.node_timeout_ms)).await;
            let (name, change) = (name(), RedisClusterChange::Resume);
            sim.with(|world| world.commit(Command::RedisCluster { name, change }));
        }
        if !sim.until(WORK_MS, |world| world.unfinished().is_none()).await {
            sim.with(|world| {
                let why = format!("work does not end after the faults: {}", world.unfinished().unwrap());
                world.end.get_or_insert(Err(why));
            });
        }
    }

    async fn end(&self) {
        self.calm_down().await;
        self.close_all().await;
        self.sim.with(|world| {
            if let Some(slot) = world.unsettled_slot() {
                world.end.get_or_insert(Err(format!("slot {slot} is not closed with its keys")));
            }
            for shard in 0..world.setup.shards {
                if let Some(owner) = world.owner(shard) {
                    world.judge_data(owner, shard);
                }
            }
            world.end.get_or_insert(Ok(()));
        });
    }
}
