//! Decides which members get a [`Cutoff`], by which they are [judged](crate::planner::facts::surplus) when they restart.
//!
//! | the group goes on | who gets a cutoff |
//! |---|---|
//! | with a successor that was connected to the end | the former primary |
//! | with a successor or a restarted primary that may lack writes, and nobody has accepted that | all that may have those writes |
//! | without a replica that has stopped | that replica, if it has an append-only file |

use std::collections::BTreeMap;

use cfgserver_model::{Address, AofState, Cutoff, DurationMs, FailoverKind, Instant};
use cfgserver_state::CUTOFFS_LEVEL;

use crate::planner::case::Case;
use crate::planner::facts::age;
use crate::planner::facts::age::Gap;
use crate::planner::facts::group::Facts;
use crate::planner::facts::member::MemberFacts;
use crate::planner::facts::missed_writes::{lacks_write_of, left_at};
use crate::planner::facts::surplus;
use crate::planner::rules::restarted_primary;
use crate::planner::rules::waiting::keeps_writes_on_disks;
use crate::planner::state::watches::{InitialData, SuspectPrimary};

/// The primary's keys say what a replica has stopped with only if they are counted within this time.
const JUST_STOPPED_MS: DurationMs = 1_000;

/// Returns the cutoffs of a failover to this candidate.
pub(crate) fn of_failover(facts: &Facts<'_>, kind: FailoverKind, candidate: Address) -> BTreeMap<Address, Cutoff> {
    let mut cutoffs = BTreeMap::new();
    let primary = facts.group.primary;
    let Some(successor) = facts.member(candidate).filter(|_| facts.input.fleet.has_level(CUTOFFS_LEVEL)) else {
        return cutoffs;
    };
    let gap = age::gap(facts, successor);
    let may_give_up_writes = match kind {
        FailoverKind::Automatic => gap != Gap::None && !facts.input.is_taken_over(),
        FailoverKind::Emptied => successor.record.old.is_some(),
        FailoverKind::Operator | FailoverKind::Coordinated | FailoverKind::Exited => false,
    };
    let replaces_files = !matches!(kind, FailoverKind::Emptied | FailoverKind::Coordinated) && candidate != primary;
    if may_give_up_writes && keeps_writes_on_disks(facts, successor) {
        let lost_at = age::lost_at(facts);
        let others = facts.group.replicas().map(|(address, _)| *address).filter(|address| *address != candidate);
        let holders = others.filter(|address| is_awaited(facts, *address, lost_at) || has_own_files(facts, *address));
        for holder in holders.chain(replaces_files.then_some(primary)) {
            cutoffs.insert(holder, given_up_for(facts, successor, holder));
        }
    } else if replaces_files && gap <= Gap::Idle {
        cutoffs.insert(primary, surplus::of_replaced_primary(facts, successor));
    }
    cutoffs
}

fn given_up_for(facts: &Facts<'_>, successor: &MemberFacts<'_>, holder: Address) -> Cutoff {
    let has_aof = facts.member(holder).is_some_and(|holder| holder.info.aof != AofState::Off);
    // The file shows no position when it is loaded, but is already known to have more.
    if has_aof && !facts.is_connected(holder) && lacks_write_of(facts, successor, holder) {
        return Cutoff::GivenUp { keys: 0, offset: None };
    }
    surplus::given_up_for(facts.group, successor)
}

/// Whether a replica had the group's data when the primary was lost, and has not shown it since.
fn is_awaited(facts: &Facts<'_>, address: Address, lost_at: Instant) -> bool {
    let was_current = facts.group.members.get(&address).is_some_and(|record| record.has_current_data());
    was_current && !facts.is_connected(address) && facts.state.was_lost_with_primary(facts.input, address, lost_at)
}

fn has_own_files(facts: &Facts<'_>, address: Address) -> bool {
    facts.is_connected(address) && facts.member(address).is_some_and(MemberFacts::is_from_files)
}

/// Returns the cutoff of a replica, when a primary that may have restarted with less data is recorded as it is.
pub(crate) fn beside_restarted_primary(
    facts: &Facts<'_>,
    suspect: &SuspectPrimary,
    address: Address,
) -> Option<Cutoff> {
    let primary = facts.primary().filter(|primary| keeps_writes_on_disks(facts, primary))?;
    if has_own_files(facts, address) {
        // The replica was compared in time. Snapshots always differ a little, so only its keys can hold it.
        let case = restarted_primary::compare(facts, facts.member(address)?).case;
        let has_more = matches!(case, Case::ClientsWroteMore | Case::ReplicaIsStale | Case::TooLate);
        return has_more.then_some(Cutoff::GivenUp { keys: primary.info.keys, offset: None });
    }
    if !is_awaited(facts, address, suspect.at) {
        return None;
    }
    match suspect.began_with {
        InitialData::Until(offset) => Some(Cutoff::GivenUp { keys: primary.info.keys, offset: Some(offset) }),
        InitialData::AtMost(keys) | InitialData::LastingAtMost(keys) if primary.record.non_empty => {
            Some(Cutoff::GivenUp { keys, offset: None })
        }
        InitialData::AtMost(_) | InitialData::LastingAtMost(_) | InitialData::Unknown => None,
    }
}

/// Returns when a replica with an append-only file was stopped, if that was a moment ago and it has no cutoff yet.
pub(crate) fn just_stopped_at(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> Option<Instant> {
    let has_stopped = facts.sighting(replica.address)?.refused && replica.record.has_current_data();
    if !has_stopped || replica.info.aof == AofState::Off || replica.record.cutoff.is_some() {
        return None;
    }
    left_at(facts, replica.address).filter(|at| facts.now.since(*at) <= JUST_STOPPED_MS)
}

/// Returns the cutoff of a replica that has just stopped, once the primary has been read since.
pub(crate) fn of_stopped_replica(facts: &Facts<'_>, address: Address) -> Option<Cutoff> {
    let (replica, primary) = (facts.member(address)?, facts.primary()?);
    if primary.read_at < just_stopped_at(facts, replica)? {
        return None;
    }
    surplus::of_stopped_replica(replica, primary)
}
