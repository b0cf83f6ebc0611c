//! Decides whether a committed primary that was made a replica, by a delayed order or by hand, gets its role back. The primary itself is
//! then the candidate, and the rest is as in any failover: a committed candidate and process, one order, one proof.
//!
//! The primary is not ordered back without a commit (*commit before order*), and not preferred to its replicas: they
//! have the same data, and an operator may have demoted it on purpose. The exception is a primary whose own FAILOVER
//! lost its target. It has every write, its clients wait, and that FAILOVER never ends.

use cfgserver_model::{DurationMs, Instant, RunId};

use crate::planner::durations::DEMOTED_MS;
use crate::planner::facts::group::Facts;
use crate::planner::facts::history::Kinship;
use crate::planner::facts::holding::has_group_data;
use crate::planner::facts::member::{Link, MemberFacts, Process};
use crate::planner::facts::restart::unconfirmed_primary;

/// Maximum age of the INFO used to reinstate a primary.
pub(crate) const REINSTATE_FRESH_MS: DurationMs = 2_000;

/// Whether the recorded primary can be made a master again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reinstatement {
    No,
    NotBefore(Instant),
    /// Ask again with INFO from this time or later.
    NeedsInfo(Instant),
    Now(RunId),
}

/// For a primary that is stuck in Redis's own `FAILOVER`.
pub(crate) fn stuck_in_failover(facts: &Facts<'_>) -> Reinstatement {
    match facts.primary() {
        Some(primary) if primary.info.failing_over == Some(true) => after(facts, DEMOTED_MS),
        _ => Reinstatement::No,
    }
}

/// For a primary that has reported `role:slave` for down-after.
pub(crate) fn demoted(facts: &Facts<'_>) -> Reinstatement {
    after(facts, facts.group.config.effective_down_after_ms())
}

/// For a primary that stepped down in a failover of which the state has no record, because the nodes were restored in the middle of it.
pub(crate) fn stepped_down(facts: &Facts<'_>) -> Reinstatement {
    match facts.primary() {
        Some(primary) if primary.info.has_stepped_down() => demoted(facts),
        _ => Reinstatement::No,
    }
}

fn after(facts: &Facts<'_>, patience_ms: DurationMs) -> Reinstatement {
    let Some(((demoted, since), primary)) = facts.state.demoted.zip(facts.primary()) else {
        return Reinstatement::No;
    };
    // Ignore the verdict: a demoted primary is Down for its role alone. Its INFO is checked below.
    if demoted != primary.address || !facts.is_connected(demoted) {
        return Reinstatement::No;
    }
    let due = since.plus(patience_ms);
    if facts.now < due {
        return Reinstatement::NotBefore(due);
    }
    let fresh_since = due.max(facts.now.minus(REINSTATE_FRESH_MS));
    if primary.read_at < fresh_since {
        return Reinstatement::NeedsInfo(fresh_since);
    }
    if let Some(failed) = facts.excluded_candidate(demoted, &primary.info.run_id) {
        return Reinstatement::NotBefore(failed.until);
    }
    if unconfirmed_primary(facts).is_some() || !primary.is_trusted() || !has_its_data(facts, primary) {
        return Reinstatement::No;
    }
    Reinstatement::Now(primary.info.run_id.clone())
}

/// *Proven data* for the primary itself, whose record defines the data of the group.
fn has_its_data(facts: &Facts<'_>, primary: &MemberFacts<'_>) -> bool {
    let (record, info) = (primary.record, &*primary.info);
    let is_serving_replica = primary.link != Link::Master && !info.loading && !info.is_detached();
    if primary.process != Process::Recorded || !is_serving_replica || info.keys == 0 && record.non_empty {
        return false;
    }
    match Kinship::to_record(info, record) {
        // Assume that the data is intact unless a replication link is up.
        Kinship::NoIds => record.synced && primary.link != Link::Up,
        _ => has_group_data(facts, primary),
    }
}
