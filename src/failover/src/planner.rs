//! The planner: decides the next actions for one group.
//!
//! ```text
//! PlannerInput (replicated group, this node's sightings, votes) \
//! PlannerState (this leader's history since it took over)        > facts -> rules -> steps -> FailoverPlan
//! now                                                           /
//! ```
//!
//! | layer | job | start reading at |
//! |---|---|---|
//! | `facts` | says what INFO means | `facts/member.rs` |
//! | `rules` | decide, and name the [`Case`] | `rules.rs`, which maps the manual's policy to modules |
//! | `steps` | act: proposals, orders, wake-ups | `steps/no_failover.rs` |
//!
//! An ordinary failover: `steps/no_failover.rs` finds the outage agreed, and `steps/fail_over.rs` has `rules/selection.rs` choose a replica.
//! That grades each one (`rules/grade.rs`, by `facts/age.rs`), ranks them (`rules/rank.rs`), and asks `rules/waiting.rs`, which answers
//! `ConnectedToTheEnd`. `rules/outage.rs` finds no earlier case, and the step proposes the failover.
//!
//! Each layer uses only those above it in the table, and no modules form a cycle. `tests/it/structure.rs` checks that.
//!
//! Pure: the same input yields the same actions. The executor (`node::leader`) runs the actions and
//! records requests and replies in [`PlannerState`]. Changes to the replicated state are applied in
//! `state`.

mod case;
mod durations;
mod explain;
mod facts;
mod fleet_lookup;
mod input;
mod observe;
mod order;
mod rules;
mod state;
mod steps;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod testing;

pub use case::Case;
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{FailoverStage, Instant};
pub use explain::advice::recovery_advice;
pub use explain::{VerdictsByNode, explain};
pub use facts::diverged_writes::{
    DivergedWrites, diverged_writes, effective_fork, has_appended_past, is_passed_on, surplus_report,
};
use facts::group::Facts;
pub use facts::history::in_sync;
pub use facts::identity::was_primary;
pub use facts::losses::{is_proven_lossless, was_seen_past_fork};
pub(crate) use facts::member::PRIORITY_DEFAULT;
pub use facts::missing_keys::{missing_keys, missing_keys_by_history};
pub(crate) use facts::promotion_risk::is_full;
pub use facts::promotion_risk::{PromotionRisk, ends_protection, promotion_risk};
pub use facts::release::{needs_upgrade, rdb_incompatibility, stranded_replica};
pub use facts::remote_promotion::is_promoted_in_remote_region;
pub use facts::succession::{proven_primary, shows_replaced_primary};
pub use facts::sync_source::has_the_only_keys;
pub use fleet_lookup::{AddressHolder, FleetLookup};
pub use input::PlannerInput;
pub use order::{Action, ConfigFile, FailoverPlan, Order, ResumedRole};
pub use rules::blockers::{FailoverBlocker, failover_blocker};
pub use rules::brake::{BRAKE_HOLD_MS, braked_until};
pub use rules::confirmed_writes::{Unconfirmed, awaited_confirmers};
pub use rules::eligibility::Ineligible;
pub use rules::home::may_promote_automatically;
pub use rules::joining::{DataSafety, IncomingData, InstanceCapacity, capacity_blockers, weaker_settings};
pub use rules::leading::blocker_after_catch_up;
pub use rules::order_guard::{OrderCheckInput, is_order_still_valid};
pub use rules::purpose::SelectionPurpose;
pub use rules::selection::{Selection, has_candidate, promotion_blocker, select};
pub use rules::start::{StartStep, plan_start};
pub use state::watches::ResolvedHost;
pub use state::{OrderFailure, OrderLinkError, PlannerState};
pub use steps::fencing::LEASE_MS;
pub use steps::local_candidates::{eligible_replicas, needs_candidate};
pub use steps::manual_failover::{FailoverRefusal, plan_manual_failover, replicas_to_forget};
use steps::plan_builder::PlanBuilder;

/// Plans the next actions for one group.
pub fn plan(input: &PlannerInput<'_>, memory: &PlannerState, now: Instant) -> FailoverPlan {
    // The merge demotes the primary on purpose, and reopens the group if it cannot finish.
    if input.group.is_closing {
        return FailoverPlan::default();
    }
    let facts = Facts::new(input, memory, now);
    let mut builder = PlanBuilder::new(&facts);
    steps::host_names::plan(&mut builder);
    steps::loss_reports::plan(&mut builder);
    if builder.has_proposal() {
        return builder.finish();
    }
    let forgotten = defects::is_on(Mutation::StageForgotten) && memory.attempt.is_some_and(|attempt| !attempt.mine);
    match input.group.failover.as_ref().filter(|_| !forgotten) {
        None => steps::no_failover::plan(&mut builder),
        Some(failover) => match &failover.stage {
            FailoverStage::Promote => steps::promote::plan(&mut builder, failover),
            FailoverStage::Undo { fault } => steps::undo::plan(&mut builder, failover, fault),
            FailoverStage::Reconfigure { steps } => steps::reconfigure::plan(&mut builder, failover, steps),
        },
    }
    steps::disconnect::plan(&mut builder);
    steps::block_writes::plan(&mut builder);
    steps::stranded_clients::plan(&mut builder);
    builder.finish()
}
