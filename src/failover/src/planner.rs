//! The planner: decides the next actions for one group.
//!
//! ```text
//! PlannerInput (replicated group, this node's sightings, votes) \
//! PlannerState (this leader's history since it took over)        > plan -> FailoverPlan
//! now                                                           /
//!
//! always, first      host_names   resolve host names; move members whose names resolve elsewhere
//!                    loss_reports report writes that a resync is about to overwrite
//! in every stage     durability   with confirming-replicas: start fences, the primary's minimum, and its restarts
//! no failover open   no_failover  outage? -> select -> commit 1; record members; repair; adopt
//! stage Promote      promote      fence, offsets, order, proof -> commit 2; or abort
//! stage Undo         undo         a coordinated failover failed: restore the old primary -> abort
//! stage Reconfigure  reconfigure  the old primary first, then the other replicas, a few at a time -> end
//! always, last       stranded_clients  disconnect the clients of former primaries once all nodes know the switch
//! ```
//!
//! Pure: the same input yields the same actions. The executor (`node::leader`) runs the actions and
//! records requests and replies in [`PlannerState`]. Changes to the replicated state are applied in
//! `state`.

mod adopt;
mod after_restore;
mod blockers;
mod bridges;
pub mod candidates;
mod data;
mod diverged_writes;
mod durability;
mod explain;
mod first_primary;
mod fleet_lookup;
mod host_names;
mod input;
mod keepers;
mod later_history;
mod leader_handover;
mod loss_reports;
mod maintenance;
mod manual_failover;
mod order;
mod plan_builder;
mod proven;
mod record_members;
mod reinstate;
mod repair;
pub mod safety;
mod same_process;
mod sources;
pub mod stages;
mod start;
mod state;
mod stranded_clients;

pub use blockers::{FailoverBlocker, failover_blocker};
pub use candidates::eligibility::Ineligible;
pub use candidates::joining::{DataSafety, IncomingData, InstanceCapacity, capacity_blockers, weaker_settings};
pub use candidates::leading::blocker_after_catch_up;
pub use candidates::local_candidates::{eligible_replicas, needs_candidate};
pub use candidates::promotion_risk::{PromotionRisk, ends_protection, promotion_risk};
pub use candidates::release::{needs_upgrade, rdb_incompatibility, stranded_replica};
pub use candidates::selection::{Selection, SelectionPurpose, has_candidate, promotion_blocker, select};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{FailoverStage, Instant};
pub use data::missing_keys::{missing_keys, missing_keys_by_history};
pub use diverged_writes::{DivergedWrites, diverged_writes, effective_fork, is_passed_on, surplus_report};
pub use durability::fencing::LEASE_MS;
pub use durability::recovery::recovery_advice;
pub use durability::witnesses::{Unconfirmed, awaited_confirmers};
pub use explain::{VerdictsByNode, explain};
pub use fleet_lookup::FleetLookup;
pub use host_names::{AddressHolder, ResolvedHost};
pub use input::PlannerInput;
pub use manual_failover::{FailoverRefusal, plan_manual_failover, replicas_to_forget};
pub use order::{Action, ConfigFile, FailoverPlan, Order, ResumedRole};
use plan_builder::PlanBuilder;
pub use proven::shows_replaced_primary;
pub use record_members::in_sync;
pub use safety::brake::braked_until;
pub use safety::order_guard::{OrderCheckInput, is_order_still_valid};
pub use safety::remote_promotion::is_promoted_in_remote_region;
pub use safety::sync_source::has_the_only_keys;
pub use start::{StartStep, plan_start};
pub use state::{OrderFailure, OrderLinkError, PlannerState};

/// Plans the next actions for one group.
pub fn plan(input: &PlannerInput<'_>, memory: &PlannerState, now: Instant) -> FailoverPlan {
    let mut builder = PlanBuilder::new(input, memory, now);
    host_names::plan(&mut builder);
    loss_reports::plan(&mut builder);
    if builder.has_proposal() {
        return builder.finish();
    }
    let forgotten = defects::is_on(Mutation::StageForgotten) && memory.attempt.is_some_and(|attempt| !attempt.mine);
    match input.group.failover.as_ref().filter(|_| !forgotten) {
        None => stages::no_failover::plan(&mut builder),
        Some(failover) => match &failover.stage {
            FailoverStage::Promote => stages::promote::plan(&mut builder, failover),
            FailoverStage::Undo { fault } => stages::undo::plan(&mut builder, failover, fault),
            FailoverStage::Reconfigure { steps } => stages::reconfigure::plan(&mut builder, failover, steps),
        },
    }
    stranded_clients::plan(&mut builder);
    builder.finish()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod testing {
    //! Literals for the unit tests of the planner.

    use std::collections::BTreeMap;
    use std::sync::LazyLock;

    use cfgserver_model::testing::{ADDRESSES, group};
    use cfgserver_model::{Address, ClockReading, Group, GroupId, GroupName, RunId, Sighting};
    use cfgserver_state::State;

    use super::{FleetLookup, PlannerInput};
    use crate::detection::Tally;

    /// That group without sightings, votes or other groups, seen by node 1. Tests add what they need.
    pub(super) fn scene() -> PlannerInput<'static> {
        static SIGHTINGS: BTreeMap<Address, Sighting> = BTreeMap::new();
        static GROUP: LazyLock<Group> = LazyLock::new(group);
        static TALLY: LazyLock<Tally> = LazyLock::new(Tally::default);
        static ELSEWHERE: LazyLock<State> = LazyLock::new(State::default);
        PlannerInput {
            group: &GROUP,
            sightings: &SIGHTINGS,
            tally: &TALLY,
            fleet: &*ELSEWHERE,
            node: 1,
            times: ClockReading::default(),
        }
    }

    /// Another group with one address, one run id and one replication id.
    pub(super) struct OtherGroup;

    impl FleetLookup for OtherGroup {
        fn address(&self, _: GroupId, address: Address) -> Option<GroupName> {
            (address == ADDRESSES[2]).then(|| GroupName::new("other").unwrap())
        }

        fn run_id(&self, _: GroupId, run_id: &RunId) -> Option<GroupName> {
            (run_id.as_str() == "theirs").then(|| GroupName::new("other").unwrap())
        }

        fn replid(&self, _: GroupId, replid: &str) -> Option<GroupName> {
            (replid == "their-data").then(|| GroupName::new("other").unwrap())
        }
    }
}
