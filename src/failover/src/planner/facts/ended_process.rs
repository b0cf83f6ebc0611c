//! Tracks who was still connected when the primary's process ended.

use std::collections::BTreeSet;

use cfgserver_model::{Address, DurationMs, InstanceInfo, Instant, Verdict};

use crate::planner::facts::group::Facts;
use crate::planner::state::watches::EndedPrimary;

/// A replica notices within this time that the primary has closed its link.
pub(crate) const NOTICE_MS: DurationMs = 500;
/// A replica that is merely busy answers within this time.
const SLOW_REPLY_MS: DurationMs = 1_000;

/// Returns what this leader has observed so far; `None` unless the primary's process has ended, and no other one serves.
pub(crate) fn observe(facts: &Facts<'_>) -> Option<Box<EndedPrimary>> {
    if !facts.input.primary_is_vacant() {
        return None;
    }
    let address = facts.group.primary;
    let mut ended = match &facts.state.ended_primary {
        Some(known) if known.address == address => known.clone(),
        _ => Box::new(EndedPrimary { address, since: facts.now, absent: BTreeSet::new() }),
    };
    for (replica, _) in facts.group.replicas() {
        if was_unresponsive(facts, *replica, ended.since) || has_dead_link(facts, *replica, ended.since) {
            ended.absent.insert(*replica);
        }
    }
    Some(ended)
}

/// Whether a replica had stopped answering this node when the primary's process ended.
fn was_unresponsive(facts: &Facts<'_>, replica: Address, ended_at: Instant) -> bool {
    let primary = facts.sighting(facts.group.primary);
    let served_until = primary.and_then(|seen| seen.continuity.served_until);
    facts.sighting(replica).is_some_and(|seen| {
        // Every node remembers a return from Down, so this holds on a new leader too.
        let has_returned = served_until.is_some_and(|until| seen.continuity.ready_at > until);
        let was_down = has_returned || matches!(seen.verdict, Verdict::Down { since } if since <= ended_at);
        let asked_at = seen.ping_sent_at.filter(|at| *at <= ended_at);
        was_down || asked_at.is_some_and(|at| facts.now.since(at) > SLOW_REPLY_MS)
    })
}

/// Whether a replica's link has outlived the primary's process, and had fallen silent while the primary still served.
fn has_dead_link(facts: &Facts<'_>, replica: Address, ended_at: Instant) -> bool {
    let Some((info, read_at)) = facts.info(replica) else {
        return false;
    };
    let primary = facts.sighting(facts.group.primary);
    let served_at = primary.and_then(|seen| seen.continuity.served_at);
    let has_outlived = read_at >= ended_at.plus(NOTICE_MS) && is_linked_to_primary(facts, &info);
    has_outlived && info.received_until(read_at) < served_at
}

/// Returns a replica that answers, and still has a link to the primary.
pub(crate) fn linked_replica(facts: &Facts<'_>) -> Option<Address> {
    let mut replicas = facts.unquarantined().filter(|address| *address != facts.group.primary);
    replicas.find(|address| facts.answer(*address).is_some_and(|info| is_linked_to_primary(facts, &info)))
}

/// A link to another replica or to a keeper outlives the primary, so it does not count.
fn is_linked_to_primary(facts: &Facts<'_>, info: &InstanceInfo) -> bool {
    info.has_link() && facts.group.upstream_replica(info).is_none() && !facts.group.replicates_from_keeper(info)
}
