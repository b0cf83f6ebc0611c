//! Determines whether a member is known to lack a write that another member has on its disk: in an append-only file, or in a snapshot that
//! the primary was seen to save.
//!
//! Each node knows that from its own samples of the primary. The leader also records it as [`Member::missed`](cfgserver_model::Member::missed),
//! because the nodes may be restarted along with the group.

use cfgserver_model::{Address, AofState, Instant, ReplicationPosition, SeenWrite, has_writes_between};

use crate::planner::facts::age;
use crate::planner::facts::age::TOGETHER_MS;
use crate::planner::facts::group::Facts;
use crate::planner::facts::history::data_position;
use crate::planner::facts::member::MemberFacts;

/// Whether a replica lacks a write that `holder` has on its disk.
pub(crate) fn lacks_write_of(facts: &Facts<'_>, replica: &MemberFacts<'_>, holder: Address) -> bool {
    let shown = data_position(facts.group, &replica.info);
    let is_seen = write_on_disk(facts, holder).is_some_and(|write| match &shown {
        Some(own) => is_before(facts, own, &write.position),
        None => is_after_absence(facts, replica, write),
    });
    let may_have_recorded = !facts.is_ephemeral(holder) && (holder == facts.group.primary || may_append(facts, holder));
    let recorded = replica.record.missed.as_deref().filter(|_| may_have_recorded);
    is_seen || recorded.is_some_and(|missed| shown.as_ref().is_none_or(|own| is_before(facts, own, missed)))
}

/// Whether data that ends at `own` lacks a write that ends at `write`. No other stream of the group has the writes of the present one.
fn is_before(facts: &Facts<'_>, own: &ReplicationPosition, write: &ReplicationPosition) -> bool {
    if own.replid == write.replid {
        return has_writes_between(own.offset, write.offset);
    }
    facts.group.primary_lineage().is_some_and(|present| present.replid == write.replid)
}

/// An append-only file shows no position. So a write counts as missing unless it was seen before the member left.
fn is_after_absence(facts: &Facts<'_>, replica: &MemberFacts<'_>, write: &SeenWrite) -> bool {
    let left_first = age::away_ms(facts, replica).is_some_and(|ms| ms > TOGETHER_MS);
    left_first && age::current_until(facts, replica).is_some_and(|until| write.seen_at >= until)
}

fn may_append(facts: &Facts<'_>, address: Address) -> bool {
    facts.info(address).is_none_or(|(info, _)| info.aof != AofState::Off)
}

/// Returns the latest write of the primary that a member is known to have on its disk.
fn write_on_disk<'a>(facts: &Facts<'a>, holder: Address) -> Option<&'a SeenWrite> {
    let trail = &facts.sighting(facts.group.primary)?.continuity.writes;
    let has_aof = facts.info(holder)?.0.aof != AofState::Off;
    if holder == facts.group.primary {
        return if has_aof { trail.latest.as_ref() } else { trail.saved.as_ref() };
    }
    let latest = trail.latest.as_ref().filter(|_| has_aof)?;
    let has_received = !is_absent(facts, holder) || left_at(facts, holder).is_some_and(|at| at >= latest.seen_at);
    has_received.then_some(latest)
}

/// Whether a replica is not known to receive the primary's writes now.
pub(crate) fn is_absent(facts: &Facts<'_>, address: Address) -> bool {
    let answers = facts.is_connected(address) && facts.sees_up(address);
    !answers
        || !facts
            .member(address)
            .is_some_and(|replica| replica.is_in_sync() && facts.is_read_since_last_switch(replica))
}

/// Returns when an absent member was last in sync, or the primary, as far as this node has seen that.
pub(crate) fn left_at(facts: &Facts<'_>, address: Address) -> Option<Instant> {
    let replaced_at = facts.group.switches_from(address).next_back().map(|switch| facts.instant_of(switch.at));
    facts.sighting(address)?.continuity.in_sync_at.max(replaced_at)
}

/// Returns a write on a member's disk that an absent replica has missed, whatever it will return with.
pub(crate) fn missed_while_absent<'a>(facts: &Facts<'a>, address: Address) -> Option<&'a ReplicationPosition> {
    let left_at = left_at(facts, address).unwrap_or(facts.sighting(address)?.watched_since);
    // A replica that stops together with its primary lacks only the writes that were on their way.
    let served_at = facts.sighting(facts.group.primary)?.continuity.served_at?;
    if served_at.since(left_at) <= TOGETHER_MS {
        return None;
    }
    let holders = facts.unquarantined().filter(|holder| *holder != address);
    let mut writes = holders.filter_map(|holder| write_on_disk(facts, holder));
    writes.find(|write| write.seen_at >= left_at).map(|write| &write.position)
}
