//! Follows the groups on one node at a time, and records where their primaries are.
//!
//! ```text
//! all nodes --INFO raft--> best node: subscribe, then look up every group
//!           <--connection lost, silent, not ready, malformed reply, or only another node has a leader--
//! ```
//!
//! An event has no version, so it only triggers a lookup of its group. The subscription is confirmed before the first
//! lookup: a change between the two would be missed otherwise. All groups are looked up again at the refresh interval,
//! in case an event was lost.

mod connection;
mod pools;
mod recorder;
mod replies;
mod report;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_model::{HostPort, Instant};
use connection::Connection;
pub use connection::{Connector, read_password};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
pub use pools::ask_for_pools;
use recorder::Recorder;
pub use recorder::{FollowStatus, NodeFault};
use replies::NodeInfo;
pub use report::{Permission, ProxyReport, ProxyState, report, sign_off};
use session::Session;
use tokio::sync::watch;

use crate::run::Board;
use crate::state::{SavedState, StateDir};
use crate::{Config, NeededGroups};

/// Time limit for connecting to a node, and again for its first reply.
const HANDSHAKE_LIMIT: Duration = Duration::from_millis(1_000);
/// For this long after a failure, a node is only chosen when there is no other.
const AVOID_MS: u64 = 5_000;
/// A node counts as cut off when its last contact with a leader is older than this. Longer than an election takes.
const CONTACT_MS_MAX: u64 = 3_000;
/// First pause after a round without a usable node, or after a node that failed at once; it doubles.
const RETRY_MS: u64 = 50;
const RETRY_MS_MAX: u64 = 1_000;

/// Groups whose failover or planned switch has begun and not ended.
pub type Switching = BTreeMap<String, OpenSwitch>;

/// A change of a primary that has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenSwitch {
    pub kind: SwitchKind,
    pub began_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SwitchKind {
    Failover,
    /// By plan, from a primary that serves its clients until then.
    Coordinated,
}

/// Follows the groups.
pub struct Follower {
    nodes: Vec<HostPort>,
    connector: Arc<Connector>,
    /// Index in `nodes` -> until when other nodes are preferred.
    avoided: BTreeMap<usize, Instant>,
    /// Healthy replicas are needed too.
    needs_replicas: bool,
    /// Interval at which all groups are looked up again.
    refresh_ms: u64,
    needed: watch::Receiver<NeededGroups>,
    board: Arc<Board>,
    recorder: Recorder,
    clock: Clock,
}

/// A connected node that can be followed.
struct Candidate {
    /// Index in `nodes`.
    index: usize,
    connection: Connection,
    info: NodeInfo,
}

impl Follower {
    pub fn new(config: &Config, dir: Arc<StateDir>, saved: SavedState, board: Arc<Board>, clock: Clock) -> Self {
        Self {
            nodes: config.nodes.clone(),
            connector: Arc::new(Connector::new(config)),
            avoided: BTreeMap::new(),
            needs_replicas: config.is_for_bdrp() || config.hook.is_some() || !config.pools.reads.is_empty(),
            refresh_ms: config.pace.refresh_ms,
            needed: board.needed.subscribe(),
            recorder: Recorder::new(dir, saved, board.clone(), clock),
            board,
            clock,
        }
    }

    /// Follows the groups until the future is dropped.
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

    /// Waits, and returns the next pause.
    async fn pause(&self, retry_ms: u64) -> u64 {
        tokio::time::sleep(Duration::from_millis(retry_ms)).await;
        (retry_ms * 2).min(RETRY_MS_MAX)
    }

    /// Connects to all nodes but `except` at the same time. Returns the first one that has a leader and has not failed
    /// lately. If there is none, returns the best of the others once all have replied or failed.
    async fn choose(&mut self, except: Option<usize>) -> Option<Candidate> {
        let indices = (0..self.nodes.len()).filter(|index| Some(*index) != except);
        let mut connecting: FuturesUnordered<_> = indices
            .map(|index| {
                let (node, connector) = (self.nodes[index].to_string(), self.connector.clone());
                async move { (index, connect(index, &node, &connector).await) }
            })
            .collect();
        let mut second_best: Option<((bool, bool), Candidate)> = None;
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
    fn check(&self, candidate: Candidate) -> Result<Candidate, String> {
        if !candidate.info.ready {
            return Err("the node is not ready".to_owned());
        }
        match self.recorder.saved.table.check_cluster(&candidate.info.cluster) {
            Ok(()) => Ok(candidate),
            Err(foreign) => Err(format!(
                "{foreign}: correct nodes, or set cluster = \"{}\" to follow the other cluster",
                foreign.met
            )),
        }
    }
}

fn in_contact(info: &NodeInfo) -> bool {
    info.contact_ms.is_some_and(|age| age <= CONTACT_MS_MAX)
}

async fn connect(index: usize, node: &str, connector: &Connector) -> Result<Candidate, String> {
    let mut connection = connector.open(node, HANDSHAKE_LIMIT).await?;
    let info = connection.node_info(HANDSHAKE_LIMIT).await?;
    Ok(Candidate {
        index,
        connection,
        info,
    })
}
