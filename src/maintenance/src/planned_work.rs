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
//! `cfgserver_failover::planner` moves the primaries, and `cfgserver_leader::leadership` schedules the polls.

mod balance;
mod cause;
mod check;
mod document;
mod goals;
mod instance_changes;
mod instances;
mod key_pace;
mod majority;
mod merge;
mod placement;
mod plan;
mod regions;
mod settings;
mod shards;
mod split;
mod waits;
mod watch;

pub use balance::{BalancePlan, BalanceRow, check_balance, spread_shards};
pub use cause::MoveCause;
pub use check::check_drain;
use document::drain_rows;
pub use document::{DrainPhase, DrainRow, FailbackRow, PlannedRow, PlannedStatus, STUCK_AFTER_MS, pause_notice};
pub use instance_changes::{
    AccessConfig, AccessSetup, JoinRequirements, JoinTarget, JoiningInstanceInfo, JoiningInstances, MembersPhase,
    MembersRow, MembershipBlockers, StaleReads, UnusedRow, Visit, VisitOrder, check_members, is_former_primary,
    may_order, unread_users_warning,
};
use instance_changes::{group_lines, members_rows, unused_rows};
pub use key_pace::KeyPace;
pub use merge::{
    Convergence, MergeInstance, MergePhase, MergeRow, MergeSurvey, MergeTracker, MergedGroups, Round, RoundVerdict,
    in_sync_replicas,
};
pub use plan::{DrainBlocker, DrainBlockerKind, DrainPlan, on_hold_line};
pub use regions::{
    MemberAccess, StayingGroups, SwitchPlan, TakeoverPlan, check_switch, check_takeover, takeover_blocker,
};
pub use settings::InstanceSettings;
pub use shards::ClusterRow;
pub use split::{CleanupBatch, CleanupResult, KeyFate, ScanPosition, SplitPhase, SplitRow, key_fate, may_delete};
pub use waits::{WaitReason, group_wait_reason, wait_reason};
pub use watch::{FleetObservations, MOVES_AT_ONCE, PlannedStep, PlannedWorkReconciler};
