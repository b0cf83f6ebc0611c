//! What Raft and the other services of a node exchange.

use std::future::Future;
use std::pin::Pin;

use cfgserver_failover::detection::{VoteAck, VoteReport};
use cfgserver_failover::planner::FailoverOptions;
use cfgserver_leader::fleet::FleetRequest;
use cfgserver_leader::messages::{Monitoring, WriteError, WriteReply};
use cfgserver_leader::planned_work::PlannedRequest;
use cfgserver_leader::rollout::SettingsQuery;
use cfgserver_model::{By, GroupId, GroupName, NodeId, Term};
use cfgserver_state::Command;
use cfgserver_state::keepers::KeeperRequest;
use cfgserver_state::proxies::ProxyRequest;

pub type Working = Pin<Box<dyn Future<Output = Result<WriteReply, WriteError>> + Send>>;

pub type Checking = Pin<Box<dyn Future<Output = Result<(), WriteError>> + Send>>;

/// What only the leader's service can do. Registered once, and called only while this node leads.
pub trait LeaderApi: Send + Sync {
    fn failover(&self, name: GroupName, wish: FailoverOptions, by: By) -> Working;
    fn explain(&self, name: GroupName) -> Working;
    fn reset(&self, pattern: Vec<u8>, by: By) -> Working;
    fn monitor(&self, wanted: Monitoring, by: By) -> Working;
    /// `CFG PLAN` and `CFG APPLY`
    fn fleet(&self, request: FleetRequest, by: By) -> Working;
    fn proxies(&self, request: ProxyRequest) -> Working;
    fn keepers(&self, request: KeeperRequest) -> Working;
    /// `CFG DRAIN` and `CFG CHANGES`
    fn planned(&self, request: PlannedRequest, by: By) -> Working;
    /// Refuses to manage a group that Sentinels of others watch.
    fn may_manage(&self, _group: GroupName) -> Checking {
        Box::pin(async { Ok(()) })
    }
    /// Refuses to make a group of a node of a Redis Cluster.
    fn may_monitor(&self, _command: Command) -> Checking {
        Box::pin(async { Ok(()) })
    }
    /// `CFG CHANGES RESUME` of a group is committed: its next move need not wait.
    fn resumed(&self, _group: GroupId) {}
    /// `CFG ROLLOUT` and `CFG CONFIG`
    fn redis_settings(&self, query: SettingsQuery) -> Working;
    fn votes(&self, from: NodeId, report: VoteReport) -> VoteAck;
    /// Number of orders that were sent and not answered yet. They end within seconds.
    fn orders_under_way(&self) -> usize;
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    pub term: Term,
    /// This node leads and has applied everything that was committed before its term.
    pub me: bool,
}

/// Why the process must end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The node may not be what it was started as: exit code 1.
    #[error("{0}")]
    Refused(String),
    /// The node was removed from its cluster: exit code 1.
    #[error(
        "this node was removed from the cluster. To replace it: an empty data directory, a new node id, and --join"
    )]
    Removed,
    /// Raft or the disk failed: exit code 70.
    #[error("{0}")]
    Fatal(String),
}
