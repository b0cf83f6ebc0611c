//! The nodes of cfgserver: the tasks that `src/node` runs for Redis Clusters, their context, and the fall of leaders.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_leader::conversations::{
    ClusterWatch, FormerClients, LeaderContext, LeaderObservations, OrderLinks, RunReports,
};
use cfgserver_maintenance::credentials::CredentialsProgress;
use cfgserver_maintenance::planned_work::MergeTracker;
use cfgserver_maintenance::planned_work::{PlannedStep, PlannedWorkReconciler};
use cfgserver_maintenance::rollout::SettingsCache;
use cfgserver_model::locks::{Guard, lock};
use cfgserver_model::{
    Address, ClockReading, GroupId, HostName, Instant, NodeId, RedisClusterName, RequestedBy, Sighting, Sightings,
    Term, Timestamp,
};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_redis_cluster::ObservedClusters;
use cfgserver_state::keepers::KeeperRegistry;
use cfgserver_state::proxies::ProxyRegistry;
use cfgserver_state::{Command, State};
use futures_util::future::BoxFuture;

use super::links::Links;
use super::tasks::Sim;
use super::world::{NAME, World};

pub(super) const NODES: [NodeId; 3] = [1, 2, 3];
const REPORT_EVERY_MS: u64 = 500;
/// A disk stalls, and the leader stays.
const SLOW_COMMIT_MS: (u64, u64) = (5_000, 12_000);

pub(super) fn name() -> RedisClusterName {
    RedisClusterName::new(NAME).unwrap()
}

/// One process of a node.
pub(super) struct Context {
    links: Links,
    is_alive: AtomicBool,
    registry: Mutex<ProxyRegistry>,
    settings: Mutex<SettingsCache>,
    credentials_progress: Mutex<CredentialsProgress>,
    run_reports: Mutex<RunReports>,
    merges: Mutex<MergeTracker>,
    keepers: Mutex<KeeperRegistry>,
    former_clients: Mutex<FormerClients>,
    redis_clusters: Mutex<ObservedClusters>,
    orders: AtomicUsize,
}

impl Context {
    pub(super) fn is_alive(&self) -> bool {
        self.is_alive.load(Ordering::Relaxed)
    }
}

impl World {
    pub(super) fn term_of(&self, node: NodeId) -> Option<Term> {
        (self.leader == Some(node)).then_some(self.term)
    }

    pub(super) fn leading(&self) -> Option<Arc<Context>> {
        self.nodes.get(&self.leader?).cloned()
    }
}

impl Sim {
    pub(super) fn start_node(&self, node: NodeId) {
        let sim = self.clone();
        let context = Arc::new(Context {
            links: Links { sim, node },
            is_alive: AtomicBool::new(true),
            registry: Mutex::default(),
            settings: Mutex::default(),
            credentials_progress: Mutex::default(),
            run_reports: Mutex::default(),
            merges: Mutex::default(),
            keepers: Mutex::default(),
            former_clients: Mutex::default(),
            redis_clusters: Mutex::default(),
            orders: AtomicUsize::new(0),
        });
        self.with(|world| world.nodes.insert(node, context.clone()));
        self.spawn(Some(context.clone()), watch(context.clone()));
        self.spawn(Some(context.clone()), report(context.clone()));
        self.spawn(Some(context.clone()), look_at_drains(context));
    }

    /// A step of the leader, at which it may die or lose its leadership.
    pub(super) fn may_fall(&self, node: NodeId) {
        let falls = self.with(|world| {
            let is_whole = world.leader == Some(node) && world.nodes.len() == NODES.len();
            is_whole && !world.is_quiet && world.chance.permille(world.setup.fall_permille)
        });
        if !falls {
            return;
        }
        let dies = self.permille(700);
        self.with(|world| {
            let what = if dies { "leader: dies" } else { "leader: steps down" };
            world.coverage.mark(what);
            world.tell(&format!("node {node}"), || what.to_owned());
            if dies {
                let context = world.nodes.remove(&node).unwrap();
                context.is_alive.store(false, Ordering::Relaxed);
            }
            world.leader = None;
            world.wake_watchers();
        });
        let sim = self.clone();
        self.spawn(None, async move {
            sim.linger(20, 1_200).await;
            if dies && sim.permille(300) {
                // A leader that has just started knows nothing of the last moves.
                sim.start_node(node);
            }
            sim.with(|world| {
                let running: Vec<NodeId> = world.nodes.keys().copied().collect();
                let leader = *world.chance.pick(&running);
                (world.leader, world.term) = (Some(leader), world.term + 1);
                world.tell(&format!("node {leader}"), || "leads".to_owned());
                world.wake_watchers();
            });
            if sim.with(|world| !world.nodes.contains_key(&node)) {
                sim.linger(100, 2_000).await;
                sim.start_node(node);
            }
        });
    }
}

async fn watch(context: Arc<Context>) {
    let sim = &context.links.sim;
    sim.until(u64::from(u32::MAX), |world| world.state.redis_cluster(NAME).is_some()).await;
    let (mut watch, mut told) = (ClusterWatch::new(name()), Vec::new());
    while let Some(pause) = watch.turn(&*context).await {
        let picture = context.redis_clusters().snapshot(&name());
        if let Some(picture) = picture.filter(|picture| picture.waits != told) {
            told.clone_from(&picture.waits);
            sim.with(|world| world.tell(&format!("node {}", context.links.node), || format!("waits: {told:?}")));
        }
        let leader = sim.with(|world| world.leader);
        let has_news = |world: &World| world.leader != leader || watch.has_relevant_change(&world.state);
        sim.sleep_unless(pause.as_millis() as u64, has_news).await;
    }
}

/// Sends the leader the primaries that this node misses.
async fn report(context: Arc<Context>) {
    let Links { sim, node } = &context.links;
    loop {
        sim.sleep(REPORT_EVERY_MS).await;
        let (now, is_seen) = (context.now(), context.redis_clusters().snapshot(&name()).is_some());
        if let Some(leader) = sim.with(|world| world.leading()).filter(|_| is_seen) {
            let missing = context.redis_clusters().missing_primaries(now);
            leader.redis_clusters().reports.put(*node, missing, now);
        }
    }
}

async fn look_at_drains(context: Arc<Context>) {
    let Links { sim, node } = &context.links;
    loop {
        sim.sleep_unless(60_000, |world| world.leader == Some(*node)).await;
        let Some(term) = context.term() else { continue };
        let mut planned = PlannedWorkReconciler::new(context.now());
        while context.term() == Some(term) {
            let (state, now) = (context.state(), context.now());
            if planned.is_due(&state, now) {
                let seen = LeaderObservations::new(&*context, term, &state);
                for step in planned.poll(&state, &seen, &|_| false, state.times(context.times()), now) {
                    let PlannedStep::Commit(command) = step else { continue };
                    _ = context.propose(command, None).await;
                }
            }
            sim.sleep(50).await;
        }
    }
}

/// There are no groups here.
impl Sightings for Context {
    fn sighting(&self, _: GroupId, _: Address) -> Option<Sighting> {
        None
    }
}

impl LeaderContext for Context {
    fn node(&self) -> NodeId {
        self.links.node
    }

    fn term(&self) -> Option<Term> {
        self.links.sim.with(|world| world.term_of(self.links.node))
    }

    fn holds_lease(&self) -> bool {
        self.term().is_some()
    }

    fn state(&self) -> Arc<State> {
        self.links.sim.with(|world| world.state.clone())
    }

    fn sightings(&self) -> &dyn Sightings {
        self
    }

    fn seen(&self, _: GroupId) -> BTreeMap<Address, Sighting> {
        BTreeMap::new()
    }

    fn registry(&self) -> Guard<'_, ProxyRegistry> {
        lock(&self.registry)
    }

    fn redis_settings(&self) -> Guard<'_, SettingsCache> {
        lock(&self.settings)
    }

    fn credentials_progress(&self) -> Guard<'_, CredentialsProgress> {
        lock(&self.credentials_progress)
    }

    fn merges(&self) -> Guard<'_, MergeTracker> {
        lock(&self.merges)
    }

    fn run_reports(&self) -> Guard<'_, RunReports> {
        lock(&self.run_reports)
    }

    fn keepers(&self) -> Guard<'_, KeeperRegistry> {
        lock(&self.keepers)
    }

    fn former_clients(&self) -> Guard<'_, FormerClients> {
        lock(&self.former_clients)
    }

    fn redis_clusters(&self) -> Guard<'_, ObservedClusters> {
        lock(&self.redis_clusters)
    }

    fn orders(&self) -> &AtomicUsize {
        &self.orders
    }

    fn now(&self) -> Instant {
        Instant(self.links.sim.now())
    }

    fn times(&self) -> ClockReading {
        ClockReading::both(Timestamp(self.links.sim.now()))
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        Box::pin(self.links.sim.sleep(time.as_millis() as u64))
    }

    fn links(&self) -> &dyn OrderLinks {
        &self.links
    }

    fn resolve(&self, _: &HostName, _: Duration) -> BoxFuture<'static, Result<Vec<IpAddr>, String>> {
        Box::pin(std::future::ready(Err("no host names here".to_owned())))
    }

    fn propose(&self, command: Command, _: RequestedBy) -> BoxFuture<'static, Result<WriteReply, WriteError>> {
        let (Links { sim, node }, term) = (self.links.clone(), self.term());
        Box::pin(async move {
            sim.may_fall(node);
            let is_slow = sim.with(|world| world.setup.is_stormy && !world.is_quiet) && sim.permille(15);
            let (low_ms, high_ms) = if is_slow { SLOW_COMMIT_MS } else { (2, 15) };
            sim.linger(low_ms, high_ms).await;
            if term.is_none() || sim.with(|world| world.term_of(node)) != term {
                return Err(WriteError::NoLeader);
            }
            let reply = sim.with(|world| world.commit(command));
            sim.may_fall(node);
            sim.sleep(1).await;
            Ok(reply)
        })
    }

    fn request_info(&self, _: GroupId) {}

    fn mark_dirty(&self, _: GroupId) {}
}
