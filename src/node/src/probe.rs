//! Watches every instance of every group, and reports this node's votes to the leader.
//!
//! ```text
//! board.state -> roster -> one task per instance -> connections -> board.put_sighting, own events
//!                                    \-> verdicts -> voter -> VoteReport -> the leader
//! ```
//!
//! These tasks carry out what `cfgserver_failover::probing` decides. The fast simulator drives the same code in its own world.
//! Bounds: one task, at most two connections and at most a handful of requests on their way per instance.

mod connection;
mod instance;
mod roster;
mod stalls;
mod voter;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_failover::detection::{VoteAck, VoteReport};
pub use cfgserver_failover::probing::ProbeSettings;
use cfgserver_failover::probing::{Action, NodeHealth, Turn};
use cfgserver_io::clock::Clock;
use cfgserver_io::runtime::Runtime;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::tls::Tls;
use cfgserver_io::{lock, watch};
use cfgserver_leader::messages::{RaftRole, WriteError};
use cfgserver_model::{Address, Event, Histogram, Instant, MyId, NodeId, Term};
use cfgserver_redis::ConnectionLender;
use cfgserver_state::State;
use connection::HANDSHAKES_MAX;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use voter::Changes;

use crate::board::Board;

/// The connection to the leader.
pub trait Votes: Send + Sync + 'static {
    /// Sends a report to the leader, also when that is this node.
    fn report(&self, report: VoteReport) -> BoxFuture<'_, Result<VoteAck, WriteError>>;
    fn leadership(&self) -> watch::Receiver<Option<(NodeId, Term)>>;
}

/// The way to this node's subscribers.
pub trait Announce: Send + Sync + 'static {
    /// Publishes an event of this node's own sighting.
    fn announce(&self, event: Event);
}

pub struct ProbeParts {
    /// Source of groups, destination of sightings.
    pub board: Arc<Board>,
    pub clock: Clock,
    pub tasks: Tasks,
    pub node: NodeId,
    /// Names its links.
    pub my_id: MyId,
    pub votes: Arc<dyn Votes>,
    pub announce: Arc<dyn Announce>,
    /// Lends the probe's connections to orders.
    pub lender: Arc<ConnectionLender>,
    pub tls: Tls,
    pub settings: ProbeSettings,
}

#[derive(Clone)]
pub struct Probe {
    shared: Arc<ProbeState>,
}

/// Thousands of answers come one by one, a few microseconds apart: this long they are let come.
const DOZE: Duration = Duration::from_millis(1);

struct ProbeState {
    /// One thread for all probes: requests that are due together are sent before the first answer is read, and no client of
    /// this node delays them. It lives as long as the tasks on it.
    runtime: Runtime,
    board: Arc<Board>,
    clock: Clock,
    announce: Arc<dyn Announce>,
    lender: Arc<ConnectionLender>,
    tls: Tls,
    handshakes: Arc<Semaphore>,
    settings: ProbeSettings,
    my_id: MyId,
    /// The name of the connections, and its number.
    link_name: Mutex<(u64, Arc<str>)>,
    health: Mutex<NodeHealth>,
    changes: Changes,
    /// Empty between two turns: its memory is kept.
    actions: Mutex<Vec<Action>>,
}

impl ProbeState {
    /// Names the connections after the node and its cluster, as that is now.
    fn name_links(&self, state: &State) {
        let name = state.own_cluster().side.probe_name(&self.my_id);
        let mut known = lock(&self.link_name);
        if *known.1 != *name {
            *known = (known.0 + 1, name.into());
        }
    }

    /// Gives a probe what it needs for a turn.
    fn turn<T>(&self, address: Address, actions: &mut Vec<Action>, take: impl FnOnce(&mut Turn<'_>) -> T) -> T {
        let is_borrowing = self.lender.is_wanted(address);
        take(&mut Turn {
            now: self.clock.now(),
            settings: &self.settings,
            runtime_settings: &self.board.runtime_settings(),
            health: &mut lock(&self.health),
            leads: self.board.status().role == RaftRole::Leader && self.board.state().gives_orders(),
            name: lock(&self.link_name).0,
            is_borrowing,
            actions,
        })
    }
}

impl Probe {
    /// Starts to watch the instances of the applied state. Ends with the tasks.
    ///
    /// # Errors
    /// The system has no more threads or descriptors.
    pub fn start(parts: ProbeParts) -> io::Result<Self> {
        let shared = Arc::new(ProbeState {
            runtime: Runtime::start_batching("cfgserver-probe", DOZE)?,
            link_name: Mutex::new((
                0,
                parts.board.state().own_cluster().side.probe_name(&parts.my_id).into(),
            )),
            my_id: parts.my_id,
            health: Mutex::new(NodeHealth::new(parts.settings.stall_ms, parts.clock.now())),
            changes: Changes::default(),
            actions: Mutex::default(),
            board: parts.board,
            clock: parts.clock,
            announce: parts.announce,
            lender: parts.lender,
            tls: parts.tls,
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            settings: parts.settings,
        });
        let tasks = &parts.tasks;
        let on = shared.runtime.handle();
        tasks.spawn_on("probe-stalls", on, tasks.until_stopped(stalls::run(shared.clone())));
        tasks.spawn_on(
            "probe-roster",
            on,
            roster::run(shared.clone(), parts.node, parts.votes.leadership(), tasks.clone()),
        );
        let voting = voter::run(shared.clone(), parts.votes);
        tasks.spawn_on("probe-votes", on, tasks.until_stopped(voting));
        Ok(Self { shared })
    }

    /// Since when this node is known to have stalled lately (`sentinel_tilt`).
    pub fn stalled_since(&self) -> Option<Instant> {
        lock(&self.shared.health).stalled_since(self.shared.clock.now())
    }

    /// How long instances took to answer PING.
    pub fn latency(&self) -> Histogram {
        lock(&self.shared.health).latency()
    }
}
