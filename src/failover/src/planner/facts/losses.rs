//! Detects writes that a restart has lost, by the offsets and key counts that this node sampled before it.

use cfgserver_model::Switch;

use crate::planner::facts::group::Facts;
use crate::planner::facts::member::{Link, MemberFacts, Process};
use crate::planner::facts::missing_keys::has_writes_between;
use crate::planner::state::watches::{InitialData, SuspectPrimary};

/// Returns the switch that replaced a member, if the member has just restarted as a replica, and was seen past the fork before. Its new
/// process may show no position, or have resynced already.
pub(crate) fn switch_with_lost_writes<'a>(facts: &Facts<'a>, member: &MemberFacts<'_>) -> Option<&'a Switch> {
    if member.link == Link::Master || member.process != Process::Restarted {
        return None;
    }
    let switch = facts.group.switches_from(member.address).next_back()?;
    let fork = switch.fork.as_ref()?.position();
    let last = facts
        .sighting(member.address)?
        .offset_history
        .key_counts(&fork.replid)
        .last()?;
    let is_its_process = switch.from_run_id == member.record.run_id;
    (is_its_process && has_writes_between(fork.offset, last.offset)).then_some(switch)
}

/// Whether the primary has started with less than it was last seen to have.
pub(crate) fn started_with_less(facts: &Facts<'_>, suspect: &SuspectPrimary) -> bool {
    let Some(record) = facts.group.primary_member() else {
        return false;
    };
    let samples = facts.sighting(facts.group.primary).zip(record.lineage.as_ref());
    let last = samples.and_then(|(seen, ids)| seen.offset_history.key_counts(&ids.replid).last());
    match suspect.began_with {
        InitialData::AtMost(_) => record.non_empty,
        InitialData::LastingAtMost(loaded) => {
            record.non_empty && last.is_some_and(|count| count.keys.saturating_sub(count.volatile_keys) > loaded)
        }
        InitialData::Until(saved @ 1..) if suspect.is_restarted => {
            last.is_some_and(|last| has_writes_between(saved, last.offset))
        }
        InitialData::Until(_) | InitialData::Unknown => false,
    }
}
