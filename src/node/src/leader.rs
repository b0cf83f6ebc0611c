//! The leader service: drives the engine of [`cfgserver_leader::leadership`] while this node is the
//! leader. On every node, it also checks which commands instances deny.
//!
//! ```text
//! leadership  sighting changes, votes, commits, timers, operator requests -> engine
//! act         engine -> proposals, order connections, DNS lookups, replies -> engine
//! ```
//!
//! All groups are handled concurrently, so losing a host with a thousand primaries is a single
//! burst. When leadership ends, all volatile state is dropped: planner state, connections and
//! in-flight orders. The engine decides when each group is planned and what a plan leads to.
//!
//! Bounds: one order connection per instance that may need orders, closed when idle; one proposal
//! per group; operator requests wait in a bounded queue.

mod act;
mod context;
mod diverged_writes;
mod explain;
mod keepers;
mod leadership;
mod operator_requests;
mod permissions;
mod plan_log;
mod ports;
mod proxies;
mod queue;
mod reads;
mod redis_clusters;
mod services;
mod wiring;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};

use cfgserver_io::clock::Clock;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::testing::fail_points::{self, FailPoint};
use cfgserver_io::watchdog::Pulse;
use cfgserver_io::{Guard, lock};
use cfgserver_leader::conversations::{FormerClients, OrderLinks, RunReports};
use cfgserver_leader::leadership::TermVotes;
use cfgserver_maintenance::credentials::CredentialsProgress;
use cfgserver_maintenance::planned_work::MergeTracker;
use cfgserver_maintenance::planned_work::PlannedStatus;
use cfgserver_model::{Instant, NodeId};
use cfgserver_protocol::WriteError;
use cfgserver_raft::consensus::LeaderApi;
use futures_util::future::BoxFuture;
use leadership::Leader;
use operator_requests::{LeaderRequestHandler, OPERATOR_REQUESTS_MAX, OperatorRequest};
pub use ports::{DnsResolver, RaftProposer};
use queue::LeaderRequestQueue;
use tokio::sync::mpsc;
pub use wiring::{RedisLinks, SystemResolver};

use crate::board::Board;

/// Dependencies of the leader service.
pub struct LeaderParts {
    /// This node's applied state and sightings.
    pub board: Arc<Board>,
    /// Access to the Raft log and leadership.
    pub proposals: Arc<dyn RaftProposer>,
    /// Opens connections to Redis instances.
    pub links: Arc<dyn OrderLinks>,
    /// Resolves host names.
    pub resolver: Arc<dyn DnsResolver>,
    pub clock: Clock,
    /// Spawns the service's tasks.
    pub tasks: Tasks,
    /// Id of this node.
    pub node: NodeId,
}

/// The service that runs failovers and planned work. It makes no changes while this node is not the
/// leader.
pub struct LeaderService;

/// State shared by the leader service's tasks and its request handler.
struct LeaderState {
    board: Arc<Board>,
    proposals: Arc<dyn RaftProposer>,
    links: Arc<dyn OrderLinks>,
    names: Arc<dyn DnsResolver>,
    clock: Clock,
    node: NodeId,
    votes: Mutex<TermVotes>,
    /// The engine's latest status of outstanding planned work.
    planned: Mutex<PlannedStatus>,
    former_clients: Mutex<FormerClients>,
    credentials_progress: Mutex<CredentialsProgress>,
    run_reports: Mutex<RunReports>,
    merges: Mutex<MergeTracker>,
    /// The addresses of the nodes that are registered by host name, while a host is drained.
    named_nodes: Mutex<BTreeMap<NodeId, Vec<IpAddr>>>,
    /// Number of in-flight orders.
    orders: AtomicUsize,
}

impl LeaderState {
    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn votes(&self) -> Guard<'_, TermVotes> {
        lock(&self.votes)
    }

    /// Exits the process if a test or an operator has armed this fail point.
    fn stop_at(&self, point: FailPoint) {
        fail_points::here(point);
        fail_points::exit_if_simulated(point, self.board.runtime_settings().simulated);
    }
}

impl LeaderService {
    /// Starts the service. Returns the handler for requests that only the leader can execute.
    pub fn start(parts: LeaderParts) -> Arc<dyn LeaderApi> {
        let shared = Arc::new(LeaderState {
            board: parts.board,
            proposals: parts.proposals,
            links: parts.links,
            names: parts.resolver,
            clock: parts.clock,
            node: parts.node,
            votes: Mutex::default(),
            planned: Mutex::default(),
            former_clients: Mutex::default(),
            credentials_progress: Mutex::default(),
            run_reports: Mutex::default(),
            merges: Mutex::default(),
            named_nodes: Mutex::default(),
            orders: AtomicUsize::new(0),
        });
        let (asks, asked) = mpsc::channel(OPERATOR_REQUESTS_MAX);
        let (fleets, fleets_asked) = LeaderRequestQueue::new("other fleet files are being compared: try again");
        let (drains, drains_asked) =
            LeaderRequestQueue::new("other maintenance operations are being checked: try again");
        let (queries, queries_asked) = LeaderRequestQueue::new("too many concurrent requests for settings: try again");
        let (passwords, passwords_asked) = LeaderRequestQueue::new("other passwords are being changed: try again");
        let services: [(&'static str, BoxFuture<'static, ()>); 16] = [
            ("merges", Box::pin(services::run_merges(shared.clone()))),
            ("credentials", Box::pin(services::keep_credentials(shared.clone()))),
            ("instance-notes", Box::pin(services::keep_instance_notes(shared.clone()))),
            ("passwords", Box::pin(services::change_passwords(shared.clone(), passwords_asked))),
            ("permissions", Box::pin(permissions::run(shared.clone()))),
            ("reads", Box::pin(reads::run(shared.clone()))),
            ("redis-clusters", Box::pin(redis_clusters::run(shared.clone()))),
            ("keepers", Box::pin(services::watch_keepers(shared.clone()))),
            ("standing", Box::pin(services::watch_other_clusters(shared.clone()))),
            ("node-names", Box::pin(services::resolve_nodes(shared.clone()))),
            ("control", Box::pin(serve(shared.clone(), asked))),
            ("fleet-file", Box::pin(services::apply_fleets(shared.clone(), fleets_asked))),
            ("drains", Box::pin(services::plan_work(shared.clone(), drains_asked))),
            ("former-clients", Box::pin(services::watch_former_clients(shared.clone()))),
            ("redis-settings", Box::pin(services::roll_out(shared.clone()))),
            ("redis-settings-queries", Box::pin(services::answer_queries(shared.clone(), queries_asked))),
        ];
        for (name, service) in services {
            parts.tasks.spawn_until_stopped(name, service);
        }
        Arc::new(LeaderRequestHandler { shared, group_requests: asks, fleets, drains, queries, passwords })
    }
}

/// Runs the leader loop during each term that this node leads, and rejects requests with `NoLeader`
/// in between.
async fn serve(shared: Arc<LeaderState>, mut asked: mpsc::Receiver<OperatorRequest>) {
    let mut leadership = shared.proposals.leadership();
    let pulse = Pulse::new("leader loop", shared.clock);
    loop {
        pulse.beat();
        let leading = *leadership.borrow_and_update();
        if leading.is_leader {
            let leader = Leader::new(shared.clone(), leading.term);
            leader.lead(&mut leadership, &mut asked, &pulse).await;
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
            () = pulse.due() => {}
        }
    }
}
