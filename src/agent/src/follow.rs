//! Tracks the groups through one node at a time, and records the addresses of their primaries.
//!
//! ```text
//! all nodes --INFO raft--> best node: subscribe, then look up every group
//!           <--connection lost, silent, not ready, malformed reply, or only another node has a leader--
//! ```
//!
//! Events carry no version, so an event only triggers a lookup of its group. The subscription is
//! confirmed before the first lookup; otherwise a change between the two would be missed. All
//! groups are looked up again at the refresh interval, in case an event was lost.

mod connection;
mod pools;
mod recorder;
mod replies;
mod report;
mod saver;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::watch;
use cfgserver_model::{HostPort, Instant};
use connection::Connection;
pub use connection::{Connector, read_password};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
pub use pools::query_pools;
use recorder::Recorder;
pub use recorder::{NodeFault, TrackerStatus};
use replies::NodeInfo;
pub use report::{ProxyReport, ProxyState, RestartPermit, deregister, forget_proxy, report, report_denial};
pub use saver::save_states;
use session::Session;

use crate::run::Board;
use crate::state::SavedState;
use crate::{Config, NeededGroups, ProxyKind};

/// Timeout for connecting to a node, and separately for its first reply.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1_000);
/// How long after a failure a node is chosen only as a last resort.
const AVOID_MS: u64 = 5_000;
/// A node counts as partitioned once its last contact with a leader is older than this. Longer than
/// an election takes.
const CONTACT_MS_MAX: u64 = 3_000;
/// Initial backoff after a round without a usable node, or after a node that failed immediately.
/// Doubles on each retry.
const RETRY_MS: u64 = 50;
const RETRY_MS_MAX: u64 = 1_000;

/// Failovers and switchovers in progress, by group name.
pub type OpenSwitches = BTreeMap<String, OpenSwitch>;

/// A failover or switchover that is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenSwitch {
    pub kind: SwitchKind,
    pub began_at: Instant,
}

/// Whether a change of primary is an unplanned failover or a coordinated switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SwitchKind {
    Failover,
    /// A planned switchover: the old primary keeps serving clients until the switch.
    Coordinated,
}

/// The task that tracks the needed groups and pools through one node, and moves to another node
/// when that one fails.
pub struct GroupTracker {
    nodes: Vec<HostPort>,
    connector: Arc<Connector>,
    /// Maps an index in `nodes` to the time until which other nodes are preferred.
    avoided: BTreeMap<usize, Instant>,
    /// Whether healthy replicas must be tracked as well as primaries.
    needs_replicas: bool,
    has_read_pools: bool,
    /// Whether the proxy's file lists the nodes.
    needs_nodes: bool,
    /// Interval at which all groups are looked up again.
    refresh_ms: u64,
    needed: watch::Receiver<NeededGroups>,
    board: Arc<Board>,
    recorder: Recorder,
    clock: Clock,
}

/// A connected node that the agent may choose to track.
struct CandidateNode {
    /// Index in `nodes`.
    index: usize,
    connection: Connection,
    info: NodeInfo,
}

impl GroupTracker {
    pub fn new(config: &Config, saved: SavedState, board: Arc<Board>, clock: Clock) -> Self {
        Self {
            nodes: config.nodes.clone(),
            connector: Arc::new(Connector::new(config)),
            avoided: BTreeMap::new(),
            has_read_pools: !config.pools.reads.is_empty(),
            needs_replicas: config.is_for_bdrp() || config.hook.is_some() || !config.pools.reads.is_empty(),
            needs_nodes: config.proxy.as_ref().is_some_and(|proxy| proxy.kind == ProxyKind::Netease),
            refresh_ms: config.pace.refresh_ms,
            needed: board.needed.subscribe(),
            recorder: Recorder::new(saved, board.clone(), clock),
            board,
            clock,
        }
    }

    /// Tracks the groups until the future is dropped.
    pub async fn run(mut self) {
        let mut retry_ms = RETRY_MS;
        let mut better = None;
        loop {
            let candidate = match better.take() {
                Some(candidate) => Some(candidate),
                None => self.choose(None).await,
            };
            let Some(candidate) = candidate else {
                self.recorder.no_node();
                retry_ms = self.pause(retry_ms).await;
                continue;
            };
            let (index, began) = (candidate.index, self.clock.now());
            let node = self.nodes[index].to_string();
            match Session::run(&mut self, candidate).await {
                Ok(candidate) => {
                    self.recorder.changing_node();
                    better = Some(candidate);
                }
                Err(fault) => {
                    let lasted_ms = self.clock.now().since(began);
                    self.recorder.disconnected(&node, fault);
                    self.avoided.insert(index, self.clock.now().plus(AVOID_MS));
                    if lasted_ms > RETRY_MS_MAX {
                        retry_ms = RETRY_MS;
                    } else {
                        retry_ms = self.pause(retry_ms).await;
                    }
                }
            }
        }
    }

    /// Sleeps for the backoff, and returns the next backoff.
    async fn pause(&self, retry_ms: u64) -> u64 {
        tokio::time::sleep(Duration::from_millis(retry_ms)).await;
        (retry_ms * 2).min(RETRY_MS_MAX)
    }

    /// Connects to all nodes but `except` concurrently. Returns the first one that is in contact
    /// with a leader and has not failed recently. If there is none, returns the best of the rest
    /// once all have replied or failed.
    async fn choose(&mut self, except: Option<usize>) -> Option<CandidateNode> {
        let indices = (0..self.nodes.len()).filter(|index| Some(*index) != except);
        let mut connecting: FuturesUnordered<_> = indices
            .map(|index| {
                let (node, connector) = (self.nodes[index].to_string(), self.connector.clone());
                async move { (index, connect(index, &node, &connector).await) }
            })
            .collect();
        let mut second_best: Option<((bool, bool), CandidateNode)> = None;
        while let Some((index, connected)) = connecting.next().await {
            let node = self.nodes[index].to_string();
            let now = self.clock.now();
            let candidate = match connected.and_then(|candidate| self.check(candidate)) {
                Ok(candidate) => candidate,
                Err(fault) => {
                    self.recorder.node_unusable(&node, fault);
                    continue;
                }
            };
            let avoided = self.avoided.get(&index).is_some_and(|until| *until > now);
            let rank = (avoided, !in_contact(&candidate.info));
            if rank == (false, false) {
                return Some(candidate);
            }
            if second_best.as_ref().is_none_or(|(best, _)| rank < *best) {
                second_best = Some((rank, candidate));
            }
        }
        second_best.map(|(_, candidate)| candidate)
    }

    /// Refuses a node that is not ready or belongs to another cluster.
    fn check(&self, candidate: CandidateNode) -> Result<CandidateNode, String> {
        if !candidate.info.ready {
            return Err("the node is not ready".to_owned());
        }
        match self.recorder.saved.table.check_cluster(&candidate.info.cluster) {
            Ok(()) => Ok(candidate),
            Err(foreign) => Err(format!(
                "{foreign}: fix the nodes setting, or set cluster = \"{}\" to track the other cluster",
                foreign.met
            )),
        }
    }
}

fn in_contact(info: &NodeInfo) -> bool {
    info.contact_ms.is_some_and(|age| age <= CONTACT_MS_MAX)
}

async fn connect(index: usize, node: &str, connector: &Connector) -> Result<CandidateNode, String> {
    let mut connection = connector.open(node, HANDSHAKE_TIMEOUT).await?;
    let info = connection.node_info(HANDSHAKE_TIMEOUT).await?;
    Ok(CandidateNode { index, connection, info })
}
