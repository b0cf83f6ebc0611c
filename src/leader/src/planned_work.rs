//! Planned work: maintenance operations that operators run on a healthy fleet.
//!
//! ```text
//! request -> preflight check, listing all blockers at once -> desired state, in the Raft log
//! desired state + observed state -> watch: the next steps -> ordinary failovers and commands
//! ```
//!
//! There are no long-running tasks: a new leader compares the desired state with what it observes,
//! and continues. A failover always takes precedence.
//!
//! `cfgserver_failover::planner` moves the primaries, and `crate::leadership` schedules the polls.

mod balance;
mod check;
mod document;
mod goals;
mod instance_changes;
mod instances;
mod placement;
mod plan;
mod regions;
mod settings;
mod shards;
mod split;
mod waits;
mod watch;

pub use balance::{BalancePlan, BalanceRequest, BalanceRow, check_balance, spread_shards};
use cfgserver_redis_cluster::{ClusterRequest, MissingReport};
use cfgserver_relay::JoinedRequest;
pub use check::{DrainRequest, check_drain};
use document::drain_rows;
pub use document::{DrainPhase, DrainRow, PlannedRow, PlannedStatus, STUCK_AFTER_MS, pause_notice};
pub use instance_changes::{
    AccessConfig, AccessSetup, JoinRequirements, JoinTarget, JoiningInstanceInfo, JoiningInstances, MembersPhase,
    MembersRequest, MembersRow, MembershipAction, MembershipBlockers, StaleReads, UnusedRow, Visit, VisitOrder,
    check_members, is_former_primary, may_order,
};
use instance_changes::{group_lines, members_rows, unused_rows};
pub use plan::{DrainBlocker, DrainBlockerKind, DrainPlan};
pub use regions::{
    StayingGroups, SwitchPlan, SwitchRequest, TakeoverPlan, TakeoverRequest, check_switch, check_takeover,
};
use serde::{Deserialize, Serialize};
pub use settings::InstanceSettings;
pub use shards::ClusterRow;
pub use split::{CleanupBatch, CleanupResult, KeyFate, ScanPosition, SplitPhase, SplitRow, key_fate, may_delete};
pub use waits::{WaitReason, group_wait_reason, wait_reason};
pub use watch::{FleetObservations, MOVES_AT_ONCE, PlannedStep, PlannedWorkReconciler};

/// A planned-work request that a node forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlannedRequest {
    Drain(DrainRequest),
    Balance(BalanceRequest),
    /// `CFG REGION SWITCH`
    RegionSwitch(SwitchRequest),
    /// `CFG REGION TAKEOVER`
    RegionTakeover(TakeoverRequest),
    /// `CFG REPLICA ADD` and `REMOVE`
    Members(MembersRequest),
    /// `CFG REDIS-CLUSTER`
    RedisCluster(ClusterRequest),
    Joined(JoinedRequest),
    /// A node's report of Redis Cluster primaries that it cannot reach. Changes no replicated
    /// state.
    Missing(MissingReport),
    /// `CFG CHANGES`. Read-only, but only the leader knows what the next step is waiting for.
    Status,
}

impl PlannedRequest {
    /// Returns the text given after `REASON`, for the history.
    pub fn reason(&self) -> &str {
        match self {
            Self::Drain(request) => &request.reason,
            Self::Balance(request) => &request.reason,
            Self::RegionSwitch(request) => &request.reason,
            Self::RegionTakeover(request) => &request.reason,
            Self::RedisCluster(request) => &request.reason,
            Self::Members(_) | Self::Joined(_) | Self::Missing(_) | Self::Status => "",
        }
    }
}
