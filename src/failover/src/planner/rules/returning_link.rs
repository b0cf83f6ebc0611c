//! Delays a failover while a network partition heals. Instances become reachable one by one, and at
//! a different moment for each node. If a replica appears first, its primary is still voted Down
//! although it served clients throughout, and a failover would lose their last writes.

use cfgserver_model::{Address, Instant};

use crate::detection::SEEN_AGAIN_MS;
use crate::planner::input::PlannerInput;
use crate::planner::state::PlannerState;

/// Returns until when a failover to this candidate waits for the primary, if the candidate became
/// reachable during the outage and is still connected to it.
pub(crate) fn awaits_primary_until(
    input: &PlannerInput<'_>,
    memory: &PlannerState,
    candidate: Address,
    now: Instant,
) -> Option<Instant> {
    // A takeover accepts losing the primary's last writes, but only for a candidate in the region that takes over.
    let taker = input.fleet.taken_over_by(input.group.primary, input.times.log);
    let agreed_at = memory.agreed_at.filter(|_| taker != Some(input.fleet.region(candidate)))?;
    let (info, _) = memory.latest_info(input, candidate)?;
    let came_back_at = memory.came_back_at(candidate).filter(|at| *at >= agreed_at);
    // A new leader may not have seen the candidate return: it may lead because it was the first to reach it again.
    let abort = input.group.outage.as_ref().and(input.group.abort.as_ref());
    let was_unfit = abort.is_some_and(|abort| abort.replicas.contains_key(&candidate));
    let since = came_back_at.max(was_unfit.then_some(memory.took_over_at))?;
    // A short down-after makes the probes faster too.
    let until = since.plus(input.group.config.down_after_ms.min(SEEN_AGAIN_MS));
    (info.primary_link_up && now < until).then_some(until)
}
