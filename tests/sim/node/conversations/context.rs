//! The leader as its conversations see it: what the node was when they went on, and what they want.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_leader::conversations::{FormerClients, LeaderContext, OrderLinks, Request, RunReports};
use cfgserver_maintenance::credentials::CredentialsProgress;
use cfgserver_maintenance::planned_work::MergeTracker;
use cfgserver_maintenance::rollout::SettingsCache;
use cfgserver_model::locks::{Guard, lock};
use cfgserver_model::replies::LinkError;
use cfgserver_model::{
    Address, ClockReading, Fork, GroupId, HostName, Instant, LossCount, NodeId, RequestedBy, Sighting, Sightings, Term,
};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_redis_cluster::ObservedClusters;
use cfgserver_state::keepers::KeeperRegistry;
use cfgserver_state::proxies::ProxyRegistry;
use cfgserver_state::{Command, State};
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::sockets::{Given, ReplyAnswer, Socket};
use super::wires::{Open, Wires};

/// What a node was when its tasks went on last.
#[derive(Default)]
pub(super) struct Moment {
    pub(super) term: Option<Term>,
    pub(super) holds_lease: bool,
    pub(super) state: Arc<State>,
    pub(super) seen: BTreeMap<GroupId, BTreeMap<Address, Sighting>>,
    pub(super) now: Instant,
    pub(super) times: ClockReading,
    pub(super) dns: BTreeMap<String, IpAddr>,
}

/// Something that a task wants of its node.
pub(super) enum Wish {
    Sleep(u64, Answer),
    Propose(Command, Waiting<Result<WriteReply, WriteError>>),
    Connect {
        address: Address,
        answer: Waiting<Result<Open, LinkError>>,
    },
    Write {
        socket: Socket,
        requests: Vec<Request>,
        order: Option<Given>,
        answer: ReplyAnswer,
    },
    /// Counts the writes in an instance's replication stream from a fork on.
    ReadStream {
        address: Address,
        fork: Fork,
        answer: Waiting<Result<LossCount, String>>,
    },
    Close(Socket),
    RefreshInfo(GroupId),
    Plan(GroupId),
    Mark(&'static str),
}

/// The place of an answer. The first one counts.
pub(crate) struct Waiting<T>(Arc<Mutex<Option<oneshot::Sender<T>>>>);

impl<T> Clone for Waiting<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> fmt::Debug for Waiting<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Waiting")
    }
}

impl<T: Send + 'static> Waiting<T> {
    fn new() -> (Self, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (Self(Arc::new(Mutex::new(Some(sender)))), receiver)
    }

    pub(super) fn with(self, value: T) -> Answer {
        Answer(Box::new(move || {
            if let Some(sender) = self.0.lock().unwrap().take() {
                // The task may have given up.
                drop(sender.send(value));
            }
        }))
    }
}

/// An answer on its way to a task.
pub(crate) struct Answer(Box<dyn FnOnce() + Send>);

impl Answer {
    pub(super) fn give(self) {
        (self.0)();
    }
}

impl fmt::Debug for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Answer")
    }
}

/// What tasks have wanted since they were last asked.
#[derive(Default)]
pub(super) struct Wishes(Mutex<Vec<Wish>>);

impl Wishes {
    pub(super) fn push(&self, wish: Wish) {
        self.0.lock().unwrap().push(wish);
    }

    /// Wants something, and waits for the answer; `None` if there will be none.
    pub(super) fn ask<T: Send + 'static>(
        &self,
        wish: impl FnOnce(Waiting<T>) -> Wish,
    ) -> BoxFuture<'static, Option<T>> {
        let (answer, answered) = Waiting::new();
        self.push(wish(answer));
        Box::pin(async move { answered.await.ok() })
    }

    pub(super) fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        let ms = time.as_millis() as u64;
        let slept = self.ask(|answer: Waiting<()>| Wish::Sleep(ms, answer.with(())));
        Box::pin(async move { slept.await.unwrap_or_default() })
    }
}

pub(crate) struct Context {
    moment: Mutex<Arc<Moment>>,
    registry: Mutex<ProxyRegistry>,
    settings: Mutex<SettingsCache>,
    credentials_progress: Mutex<CredentialsProgress>,
    run_reports: Mutex<RunReports>,
    merges: Mutex<MergeTracker>,
    keepers: Mutex<KeeperRegistry>,
    former_clients: Mutex<FormerClients>,
    redis_clusters: Mutex<ObservedClusters>,
    orders: AtomicUsize,
    wishes: Arc<Wishes>,
    wires: Wires,
}

impl Context {
    pub(crate) fn new(node: NodeId) -> Arc<Self> {
        let wishes = Arc::<Wishes>::default();
        Arc::new(Self {
            moment: Mutex::default(),
            registry: Mutex::default(),
            settings: Mutex::default(),
            credentials_progress: Mutex::default(),
            run_reports: Mutex::default(),
            merges: Mutex::default(),
            keepers: Mutex::default(),
            former_clients: Mutex::default(),
            redis_clusters: Mutex::default(),
            orders: AtomicUsize::new(0),
            wires: Wires { node, wishes: wishes.clone() },
            wishes,
        })
    }

    pub(super) fn show(&self, moment: Moment) {
        *self.moment.lock().unwrap() = Arc::new(moment);
    }

    pub(super) fn wishes(&self) -> Arc<Wishes> {
        self.wishes.clone()
    }

    pub(super) fn take_wishes(&self) -> Vec<Wish> {
        std::mem::take(&mut *self.wishes.0.lock().unwrap())
    }

    fn moment(&self) -> Arc<Moment> {
        self.moment.lock().unwrap().clone()
    }
}

impl Sightings for Context {
    fn sighting(&self, group: GroupId, address: Address) -> Option<Sighting> {
        self.moment().seen.get(&group)?.get(&address).cloned()
    }
}

impl LeaderContext for Context {
    fn term(&self) -> Option<Term> {
        self.moment().term
    }

    fn holds_lease(&self) -> bool {
        self.moment().holds_lease
    }

    fn state(&self) -> Arc<State> {
        self.moment().state.clone()
    }

    fn sightings(&self) -> &dyn Sightings {
        self
    }

    fn seen(&self, group: GroupId) -> BTreeMap<Address, Sighting> {
        self.moment().seen.get(&group).cloned().unwrap_or_default()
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

    fn node(&self) -> NodeId {
        self.wires.node
    }

    fn redis_clusters(&self) -> Guard<'_, ObservedClusters> {
        lock(&self.redis_clusters)
    }

    fn former_clients(&self) -> Guard<'_, FormerClients> {
        lock(&self.former_clients)
    }

    fn orders(&self) -> &AtomicUsize {
        &self.orders
    }

    fn now(&self) -> Instant {
        self.moment().now
    }

    fn times(&self) -> ClockReading {
        self.moment().times
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        self.wishes.sleep(time)
    }

    fn links(&self) -> &dyn OrderLinks {
        &self.wires
    }

    fn resolve(&self, host: &HostName, _limit: Duration) -> BoxFuture<'static, Result<Vec<IpAddr>, String>> {
        let ip = self.moment().dns.get(host.as_str()).copied();
        let delay = self.sleep(Duration::from_millis(5));
        Box::pin(async move {
            delay.await;
            ip.map(|ip| vec![ip]).ok_or_else(|| "no such host".to_owned())
        })
    }

    fn propose(&self, command: Command, _by: RequestedBy) -> BoxFuture<'static, Result<WriteReply, WriteError>> {
        let proposed = self.wishes.ask(|answer| Wish::Propose(command, answer));
        Box::pin(async move { proposed.await.unwrap_or(Err(WriteError::Unknown)) })
    }

    fn request_info(&self, group: GroupId) {
        self.wishes.push(Wish::RefreshInfo(group));
    }

    fn mark_dirty(&self, group: GroupId) {
        self.wishes.push(Wish::Plan(group));
    }
}
