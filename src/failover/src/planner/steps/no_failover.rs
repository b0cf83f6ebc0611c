//! Plans a group while no failover is open: opens one if needed, and otherwise records member changes and repairs replication.

use cfgserver_model::UnmanagedReason;
use cfgserver_model::defects::{self, Mutation};

use crate::planner::case::Case;
use crate::planner::facts::group::Facts;
use crate::planner::order::Order;
use crate::planner::rules::selection::Selection;
use crate::planner::rules::{adoption, outage};
use crate::planner::steps::fail_over::DemotionStatus;
use crate::planner::steps::plan_builder::PlanBuilder;
use crate::planner::steps::{
    after_restore, bridges, fail_over, fencing, first_primary, keepers, maintenance, record_members, recover, repair,
    replace_ended, replace_restarted, same_process, start_fence, upkeep,
};

pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
    release_writes(builder);
    fencing::watch_links(builder);
    after_restore::plan(builder);
    same_process::plan(builder);
    first_primary::plan(builder);
    if builder.has_proposal() || recover::plan(builder) {
        return;
    }
    match builder.group.config.unmanaged_reason(builder.input.times.wall) {
        Some(UnmanagedReason::Observed) => return observe(builder),
        Some(UnmanagedReason::FailoverOff(_)) => return maintenance::plan(builder),
        None => {}
    }
    if defects::is_on(Mutation::CarelessRepair) {
        repair::plan(builder);
    }
    if replace_restarted::plan(builder) {
        return;
    }
    if builder.input.any_node_sees_down() {
        fail_over::prepare(builder);
    }
    if builder.input.outage_agreed() {
        return match outage::others_may_disagree(builder) {
            Some(settled) => builder.wake_by(settled),
            None => fail_over::plan(builder, cause_of_outage(builder)),
        };
    }
    match fail_over::demotion(builder) {
        DemotionStatus::No => {}
        DemotionStatus::Wait => return,
        DemotionStatus::Yes => {
            if !fail_over::adopts_source_of_primary(builder) {
                fail_over::plan(builder, Case::PrimaryDemoted);
            }
            return;
        }
    }
    if replace_ended::plan(builder) {
        return;
    }
    fail_over::end_outage(builder);
    if !builder.has_proposal() {
        record_members::plan(builder);
    }
    bridges::plan(builder);
    keepers::plan(builder);
    start_fence::save_next(builder);
    repair::plan(builder);
    upkeep::plan(builder);
}

/// Nodes also vote Down for a primary that answers as a replica.
fn cause_of_outage(facts: &Facts<'_>) -> Case {
    if facts.demoted_primary().is_some() { Case::PrimaryDemoted } else { Case::PrimaryDown }
}

/// Mode `observe`: sends no orders, publishes outages, and adopts external switches.
fn observe(builder: &mut PlanBuilder<'_>) {
    if let Some(master) = adoption::made_by_others(builder) {
        builder.note(Case::SwitchObserved);
        return builder.adopt(master);
    }
    if builder.input.outage_agreed() {
        fail_over::announce_outage(builder, &Selection::default());
    } else {
        fail_over::end_outage(builder);
    }
    if !builder.has_proposal() {
        record_members::plan(builder);
    }
}

/// Releases writes that were paused for a failover that ended without a switch.
fn release_writes(builder: &mut PlanBuilder<'_>) {
    let Some(paused) = &builder.state.paused else { return };
    let member = builder.group.members.contains_key(&paused.address);
    if member && !builder.order_in_flight(paused.address) {
        builder.order(paused.address, &paused.run_id, Order::Unpause);
    }
}
