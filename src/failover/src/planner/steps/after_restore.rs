//! Corrects a record that is outdated, as the [restore rule](restore) decides.

use std::collections::BTreeMap;

use cfgserver_model::{Address, Member, StaleReason};
use cfgserver_state::Command;

use crate::planner::facts::group::Facts;
use crate::planner::rules::restore;
use crate::planner::rules::restore::Correction;
use crate::planner::steps::plan_builder::PlanBuilder;

/// Plans a group whose record is from a backup, so that lookups name its primary again.
pub(crate) fn plan(builder: &mut PlanBuilder<'_>) {
    if builder.has_proposal() {
        return;
    }
    if let Some(decision) = restore::decide(builder) {
        let correction = builder.follow(decision);
        correct(builder, correction);
    }
}

pub(crate) fn correct(builder: &mut PlanBuilder<'_>, correction: Correction) {
    let (group, on) = builder.target();
    let members = match correction {
        Correction::Confirm => return builder.propose(Command::Prove { group, on }),
        Correction::Adopt(master) => return builder.adopt(master),
        Correction::Wait(Some(until)) => return builder.wake_by(until),
        Correction::Wait(None) => return,
        Correction::LaterHistory(replica) => with_later_history(builder, replica),
        Correction::BestCopy { best, last_primary } => with_best_copy(builder, best, last_primary),
    };
    builder.propose(Command::Learn { group, on, members });
}

/// Returns records by which the primary had this replica's history before its restart, and the replica was in sync.
fn with_later_history(facts: &Facts<'_>, replica: Address) -> BTreeMap<Address, Member> {
    let mut members = with_best_copy(facts, replica, None);
    if let Some((primary, replica)) = facts.primary().zip(facts.member(replica)) {
        let former = Member { lineage: replica.info.lineage.clone(), non_empty: true, ..primary.record.clone() };
        members.insert(primary.address, former);
    }
    members
}

/// Returns records by which `best` has the group's data, and `last_primary` has stale data.
fn with_best_copy(facts: &Facts<'_>, best: Address, last_primary: Option<Address>) -> BTreeMap<Address, Member> {
    let mut members = BTreeMap::new();
    if let Some(best) = facts.member(best) {
        members.insert(best.address, best.accepted_record(None));
    }
    if let Some(last) = last_primary.and_then(|address| facts.member(address)) {
        let stale = last.accepted_record(Some(StaleReason::Restarted));
        if stale != *last.record {
            members.insert(last.address, stale);
        }
    }
    members
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
