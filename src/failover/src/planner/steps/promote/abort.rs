//! Ends a failover without a switch.

use cfgserver_model::{Failover, FailoverAbortReason, FailoverKind};
use cfgserver_state::Command;

use crate::planner::steps::plan_builder::PlanBuilder;

pub(crate) fn is_coordinated(failover: &Failover) -> bool {
    failover.kind == FailoverKind::Coordinated
}

/// Proposes to abort the failover. A coordinated one goes through stage Undo first.
pub(crate) fn abort(builder: &mut PlanBuilder<'_>, failover: &Failover, fault: FailoverAbortReason) {
    let (group, on) = builder.target();
    let epoch = failover.epoch;
    builder.propose(if is_coordinated(failover) {
        Command::UndoFailover { group, on, epoch, fault }
    } else {
        Command::AbortFailover { group, on, epoch, fault }
    });
}
