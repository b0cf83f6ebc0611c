//! Reinstates a committed primary that was made a replica, by a delayed order or by hand, when no replica can be
//! promoted: the primary itself is the candidate. The rest is as in any failover: a committed candidate and process,
//! one order, one proof. Only the address stays.
//!
//! The primary is not ordered back without a commit (*commit before order*), and not preferred to its replicas: they
//! have the same data, and an operator may have demoted it on purpose. The exception is a primary whose own FAILOVER
//! lost its target. It has every write, its clients wait, and that FAILOVER never ends.

use cfgserver_model::{Address, DurationMs, Group, InstanceInfo, Member, Role, RunId};

use crate::planner::durability::recovery;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::synced_foreign_data;
use crate::planner::stages::no_failover::DEMOTED_MS;

/// Maximum age of the INFO used to reinstate a primary.
const FRESH_MS: DurationMs = 2_000;

/// Returns the recorded primary and its run id, if it is stuck in Redis's own `FAILOVER`.
pub(super) fn primary_stuck_in_failover(builder: &mut PlanBuilder<'_>) -> Option<(Address, RunId)> {
    let (info, _) = builder.info(builder.group.primary)?;
    let stuck = info.failing_over == Some(true);
    stuck.then(|| reinstatable(builder, DEMOTED_MS)).flatten()
}

/// Returns the recorded primary and its run id, if it has reported `role:slave` for down-after and
/// still has the data.
pub(super) fn demoted_primary(builder: &mut PlanBuilder<'_>) -> Option<(Address, RunId)> {
    let patience_ms = builder.group.config.effective_down_after_ms();
    reinstatable(builder, patience_ms)
}

/// Like `demoted_primary`, for a primary that stepped down in a failover of which the state has no
/// record, because the nodes were restored in the middle of it.
pub(super) fn stepped_down_primary(builder: &mut PlanBuilder<'_>) -> Option<(Address, RunId)> {
    let (info, _) = builder.info(builder.group.primary)?;
    info.has_stepped_down().then(|| demoted_primary(builder)).flatten()
}

fn reinstatable(builder: &mut PlanBuilder<'_>, patience_ms: DurationMs) -> Option<(Address, RunId)> {
    let primary = builder.group.primary;
    let (_, since) = builder.state.demoted.filter(|(address, _)| *address == primary)?;
    // Ignore the verdict: a demoted primary is Down for its role alone. Its INFO is checked below.
    if !builder.is_connected(primary) {
        return None;
    }
    let due = since.plus(patience_ms);
    if builder.now < due {
        builder.wake_by(due);
        return None;
    }
    let (info, at) = builder.info(primary)?;
    if at < due || builder.now.since(at) > FRESH_MS {
        builder.refresh_info_since(due.max(builder.now.minus(FRESH_MS)));
        builder.wake_by(builder.now.plus(FRESH_MS));
        return None;
    }
    if let Some(failed) = builder.excluded_candidate(primary, &info.run_id) {
        builder.wake_by(failed.until);
        return None;
    }
    if recovery::restarted_primary(builder).is_some() {
        return None;
    }
    let member = builder.group.primary_member()?;
    let foreign = builder.identify(primary, member, &info).is_unrelated();
    let ours = member.quarantine.is_none() && member.synced && !foreign;
    (ours && has_its_data(builder.group, member, &info)).then(|| (primary, info.run_id.clone()))
}

/// *Proven data* for the primary itself, whose record defines the data of the group.
fn has_its_data(group: &Group, member: &Member, info: &InstanceInfo) -> bool {
    let same_process = member.run_id.as_ref() == Some(&info.run_id);
    let kept = match (&member.lineage, &info.lineage) {
        (Some(_), Some(_)) => !synced_foreign_data(group, Some(member), info),
        // Redis before 4 has no replication ids, so assume that the data is intact unless a replication link is up.
        _ => !info.primary_link_up,
    };
    let has_keys = info.keys > 0 || !member.non_empty;
    same_process && kept && has_keys && info.role == Role::Replica && !info.loading && !info.is_detached()
}
