//! The leader's service: drives the engine of [`cfgserver_leader::leadership`] while this node leads. On every
//! node, finds out which orders instances refuse.
//!
//! ```text
//! leadership  news of sightings, votes, commits, timers, operators -> engine
//! act         engine -> proposals, order connections, host names, replies -> engine
//! ```
//!
//! All groups at the same time: a host that dies with a thousand primaries is one burst. When leadership ends everything
//! volatile goes with it: memory, connections, orders on their way.
//! What does not live here: which group is planned when, and what follows from a plan. That is the engine's.
//!
//! Bounds: one order connection per instance that may need orders, closed when idle; one proposal per group; requests
//! of operators wait in a bounded queue.

mod act;
mod context;
mod explain;
mod keepers;
mod leadership;
mod operator_requests;
mod own_writes;
mod permissions;
mod plan_log;
mod ports;
mod proxies;
mod queue;
mod reads;
mod redis_clusters;
mod services;
mod wiring;

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, MutexGuard};

use cfgserver_io::clock::Clock;
use cfgserver_io::lock;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::testing::fail_points::{self, FailPoint};
use cfgserver_leader::conversations::{FormerClients, OrderLinks};
use cfgserver_leader::leadership::TermVotes;
use cfgserver_leader::messages::WriteError;
use cfgserver_leader::planned_work::PlannedStatus;
use cfgserver_model::{Instant, NodeId};
use cfgserver_raft::consensus::LeaderApi;
use futures_util::future::BoxFuture;
use leadership::Leader;
use operator_requests::{ASKS_MAX, OperatorRequest, OperatorRequests};
pub use ports::{Names, Proposals};
use queue::Queue;
use tokio::sync::mpsc;
pub use wiring::{RedisLinks, Resolver};

use crate::board::Board;

/// What the control is made of.
pub struct LeaderParts {
    /// State and sightings of this node.
    pub board: Arc<Board>,
    /// The log and the leadership.
    pub proposals: Arc<dyn Proposals>,
    /// The way to the instances.
    pub links: Arc<dyn OrderLinks>,
    /// Where host names are.
    pub names: Arc<dyn Names>,
    /// Time.
    pub clock: Clock,
    /// Where the service runs.
    pub tasks: Tasks,
    /// This node.
    pub node: NodeId,
}

/// The leader's service. Sleeps while this node does not lead.
pub struct LeaderService;

/// What the service and its desk share.
struct LeaderState {
    board: Arc<Board>,
    proposals: Arc<dyn Proposals>,
    links: Arc<dyn OrderLinks>,
    names: Arc<dyn Names>,
    clock: Clock,
    node: NodeId,
    votes: Mutex<TermVotes>,
    /// Planned work that is left to do, as the engine saw it last.
    planned: Mutex<PlannedStatus>,
    former_clients: Mutex<FormerClients>,
    /// Orders that were sent and not answered yet.
    orders: AtomicUsize,
}

impl LeaderState {
    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn votes(&self) -> MutexGuard<'_, TermVotes> {
        lock(&self.votes)
    }

    /// Ends the process when a test or an operator wants it to end here.
    fn stop_at(&self, point: FailPoint) {
        fail_points::here(point);
        fail_points::simulated(point, self.board.runtime_settings().simulated);
    }
}

impl LeaderService {
    /// Starts the service. What it gives back answers the requests that only a leader can carry out.
    pub fn start(parts: LeaderParts) -> Arc<dyn LeaderApi> {
        let shared = Arc::new(LeaderState {
            board: parts.board,
            proposals: parts.proposals,
            links: parts.links,
            names: parts.names,
            clock: parts.clock,
            node: parts.node,
            votes: Mutex::default(),
            planned: Mutex::default(),
            former_clients: Mutex::default(),
            orders: AtomicUsize::new(0),
        });
        let (asks, asked) = mpsc::channel(ASKS_MAX);
        let (fleets, fleets_asked) = Queue::new("other fleet files are being compared: try again");
        let (drains, drains_asked) = Queue::new("other planned work is being checked: try again");
        let (queries, queries_asked) = Queue::new("too many ask for settings: try again");
        let services: [(&'static str, BoxFuture<'static, ()>); 11] = [
            ("permissions", Box::pin(permissions::run(shared.clone()))),
            ("reads", Box::pin(reads::run(shared.clone()))),
            ("redis-clusters", Box::pin(redis_clusters::run(shared.clone()))),
            ("keepers", Box::pin(services::watch_keepers(shared.clone()))),
            ("standing", Box::pin(services::watch_others(shared.clone()))),
            ("control", Box::pin(serve(shared.clone(), asked))),
            (
                "fleet-file",
                Box::pin(services::apply_fleets(shared.clone(), fleets_asked)),
            ),
            ("drains", Box::pin(services::plan_work(shared.clone(), drains_asked))),
            (
                "former-clients",
                Box::pin(services::watch_former_clients(shared.clone())),
            ),
            ("redis-settings", Box::pin(services::roll_out(shared.clone()))),
            (
                "redis-settings-queries",
                Box::pin(services::answer_queries(shared.clone(), queries_asked)),
            ),
        ];
        for (name, service) in services {
            parts.tasks.spawn_until_stopped(name, service);
        }
        Arc::new(OperatorRequests {
            shared,
            asks,
            fleets,
            drains,
            queries,
        })
    }
}

/// Leads whenever this node does.
async fn serve(shared: Arc<LeaderState>, mut asked: mpsc::Receiver<OperatorRequest>) {
    let mut leadership = shared.proposals.leadership();
    loop {
        let leading = *leadership.borrow_and_update();
        if leading.me {
            let leader = Leader::new(shared.clone(), leading.term);
            leader.lead(&mut leadership, &mut asked).await;
            continue;
        }
        tokio::select! {
            biased;
            changed = leadership.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            request = asked.recv() => match request {
                Some(request) => request.reply.send(Err(WriteError::NoLeader)),
                None => return,
            },
        }
    }
}
