//! Decides who is a group's primary after the nodes were restored. The backup may be older than any number of failovers, so lookups do not
//! name the recorded primary until one of these cases applies:
//!
//! | the recorded primary | the other members | case |
//! |---|---|---|
//! | is a master with the group's data | none has succeeded it | `RestoreConfirmed` |
//! | is a master or a replica | one master has succeeded it | `RestoreSuccessor`: adopt that master |
//! | has restarted as a master | a replica has a history from after the backup | `RestoreLaterHistory`: record that, then compare them as after any restart |
//! | has restarted as a replica | all have restarted too, and no master has the latest data | `RestoreBestCopy`: record the replica with the most, then fail over |
//! | has restarted with less data | | the usual [comparison](super::restarted_primary) |
//! | is down, or any other replica | | the usual cases of an [outage](super::outage) |
//! | is a master | have yet to answer, or the successor to be seen by a quorum | `RestoreAwaitsMembers` |
//! | is any other master | | `RestoreUndecided`: no master is demoted, and `status` asks the operator |
//!
//! With `confirming-replicas`, a master is confirmed or adopted only once all other members replicate from it.

use std::cmp::Reverse;

use cfgserver_model::{Address, DurationMs, Instant};

use crate::planner::case::{Case, Decision};
use crate::planner::durations::SIMULTANEOUS_MS;
use crate::planner::facts::group::Facts;
use crate::planner::facts::history::{Extent, Kinship, has_ids};
use crate::planner::facts::identity::was_primary;
use crate::planner::facts::member::{Link, MemberFacts, Process};
use crate::planner::facts::names::address_in_doubt;
use crate::planner::facts::succession::{
    Reloaded, common_source, has_replaced, has_unrecorded_stream, is_behind_keeper, is_followed,
};
use crate::planner::rules::adoption;
use crate::planner::rules::adoption::only;

/// How long a new leader waits for the first INFO of the other instances.
const OTHERS_SEEN_WITHIN_MS: DurationMs = 3_000;

/// A change to a record that is outdated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Correction {
    /// The recorded primary is the primary.
    Confirm,
    /// This master is the primary.
    Adopt(Address),
    /// This replica's history is the one that the primary had before its restart.
    LaterHistory(Address),
    /// `best` has the group's data, and `last_primary` has stale data.
    BestCopy { best: Address, last_primary: Option<Address> },
    /// Change nothing yet, and ask again at this time, if there is one.
    Wait(Option<Instant>),
}

/// Decides about an unproven group whose recorded primary answers as a master, or whose members all replicate from another one.
pub(crate) fn decide(facts: &Facts<'_>) -> Option<Decision<Correction>> {
    let group = facts.group;
    if !group.unproven {
        return None;
    }
    if group.manages_minimum()
        && let Some(master) = successor(facts, None)
    {
        return Some(adopt_successor(facts, master));
    }
    let primary = facts.primary()?;
    if primary.link != Link::Master || !facts.sees_up(primary.address) || !facts.is_connected(primary.address) {
        return None;
    }
    let decision = with_master(facts, primary);
    let is_compared_instead = facts.state.suspect_primary.is_some() && decision.outcome == Correction::Wait(None);
    (!is_compared_instead).then_some(decision)
}

fn with_master(facts: &Facts<'_>, primary: &MemberFacts<'_>) -> Decision<Correction> {
    let undecided = Case::RestoreUndecided.so(Correction::Wait(None));
    let needs_all = facts.group.manages_minimum();
    if primary.identity.is_unrelated() || needs_all && address_in_doubt(facts, primary) {
        return undecided;
    }
    if let Some(replica) = replica_with_later_history(facts, primary) {
        return Case::RestoreLaterHistory.so(Correction::LaterHistory(replica));
    }
    if !has_the_data(facts, primary) {
        return undecided;
    }
    // A former primary that was partitioned during the switch is still a master with the group's data.
    if let Some(master) = successor(facts, Some(primary)) {
        return adopt_successor(facts, master);
    }
    let until = facts.state.took_over_at.plus(OTHERS_SEEN_WITHIN_MS);
    if facts.now < until && !are_others_seen(facts) {
        return Case::RestoreAwaitsMembers.so(Correction::Wait(Some(until)));
    }
    if needs_all && common_source(facts) != Some(primary.address) {
        return undecided;
    }
    Case::RestoreConfirmed.so(Correction::Confirm)
}

fn adopt_successor(facts: &Facts<'_>, master: Address) -> Decision<Correction> {
    if adoption::may_adopt(facts, master) {
        Case::RestoreSuccessor.so(Correction::Adopt(master))
    } else {
        Case::RestoreAwaitsMembers.so(Correction::Wait(None))
    }
}

/// Whether a master at the recorded primary's address may have the group's data. An instance that planned work removed has not.
fn has_the_data(facts: &Facts<'_>, primary: &MemberFacts<'_>) -> bool {
    let had_nothing = !primary.record.non_empty || !has_ids(facts.group);
    // Before Redis 7, a restarted master has no id that shows the origin of its data, so any keys have to do.
    let has_loaded_keys = primary.process != Process::Recorded && primary.info.keys > 0;
    let has_data = primary.history.is_recent() || is_followed(facts.group, &primary.info) || has_loaded_keys;
    !primary.info.loading && (has_data || had_nothing)
}

/// Whether every other member has reported its INFO or is down.
fn are_others_seen(facts: &Facts<'_>) -> bool {
    let is_seen = |address| facts.sees_down(address) || facts.sees_up(address) && facts.member(address).is_some();
    facts.group.replicas().all(|(address, _)| is_seen(*address))
}

/// Returns the master that was promoted from the recorded primary's replicas since the backup, if there is exactly one.
pub(crate) fn successor(facts: &Facts<'_>, primary: Option<&MemberFacts<'_>>) -> Option<Address> {
    let group = facts.group;
    if group.manages_minimum() {
        return common_source(facts).filter(|master| *master != group.primary);
    }
    let primary = primary.map(|primary| &*primary.info);
    only(facts.replicas().filter(|member| {
        facts.sees_up(member.address)
            && member.info.keys > 0
            && has_replaced(group, member.record, &member.info, primary)
    }))
}

/// Returns the furthest replica of a restarted primary, if its history began after the backup. Only replicas with a recorded history are
/// compared with a restarted primary, so this one would otherwise be overwritten within seconds.
fn replica_with_later_history(facts: &Facts<'_>, primary: &MemberFacts<'_>) -> Option<Address> {
    if primary.process != Process::Restarted {
        return None;
    }
    // Replicas of a keeper are excluded: their source may have been another primary that is still running.
    let has_lost_primary = |replica: &&MemberFacts<'_>| {
        let was_its_replica = replica.link == Link::Lost && replica.info.primary == Some(primary.address);
        let has_keys = replica.info.keys > 0 && !replica.info.loading;
        was_its_replica && has_keys && replica.is_trusted() && facts.sees_up(replica.address)
    };
    let furthest = facts.replicas().filter(has_lost_primary).max_by_key(|replica| replica.extent())?;
    has_unrecorded_stream(facts, furthest).then_some(furthest.address)
}

/// Decides about an unproven group whose recorded primary answers as a replica. `None` leaves it to the usual cases of an outage.
///
/// The record may have no evidence of who has the data: the current primary was never observed in sync with the recorded one, and
/// restarts have ended the recorded histories.
pub(crate) fn with_demoted_primary(facts: &Facts<'_>) -> Option<Decision<Correction>> {
    let primary = facts.demoted_primary()?;
    if !facts.group.unproven || primary.info.loading {
        return None;
    }
    let master = match adoption::source_of_primarys_data(facts) {
        Some(master) => master,
        None => {
            let Holders { masters, replicas } = Holders::of(facts)?;
            match (masters.as_slice(), best_copy(facts, &replicas)) {
                ([], Some(best)) => return accept(best, None),
                ([master], Some(best)) if is_back_with_less(master, best) => {
                    // A master that started empty has only new writes. Leave it unrecorded, or it would be overwritten.
                    return accept(best, Some(*master).filter(|master| !master.info.loaded_nothing()));
                }
                ([master], _) if has_continued(facts, master, primary) => master.address,
                _ => return None,
            }
        }
    };
    adoption::may_adopt(facts, master).then(|| Case::RestoreSuccessor.so(Correction::Adopt(master)))
}

/// The members that have keys.
struct Holders<'f, 'a> {
    masters: Vec<&'f MemberFacts<'a>>,
    replicas: Vec<&'f MemberFacts<'a>>,
}

impl<'f, 'a> Holders<'f, 'a> {
    /// Returns `None` until all members have answered and none is loading: any of them may have the newest data.
    fn of(facts: &'f Facts<'a>) -> Option<Self> {
        let mut with_keys = Vec::new();
        for address in facts.group.members.keys() {
            let member = facts.member(*address)?;
            if !facts.is_connected(*address) || member.read_at < facts.state.took_over_at || member.info.loading {
                return None;
            }
            if member.info.keys > 0 {
                with_keys.push(member);
            }
        }
        let (masters, replicas) = with_keys.into_iter().partition(|member| member.link == Link::Master);
        Some(Self { masters, replicas })
    }
}

/// Whether the only master with keys has everything that the recorded primary has received from it.
fn has_continued(facts: &Facts<'_>, master: &MemberFacts<'_>, primary: &MemberFacts<'_>) -> bool {
    let has_all = Reloaded::of(master, primary) == Reloaded::All && !primary.info.has_link();
    (has_all || is_behind_keeper(facts, master.address)) && facts.is_healthy_master(master)
}

/// Whether a master started at about the same time as a replica, and loaded nothing or an older snapshot.
fn is_back_with_less(master: &MemberFacts<'_>, replica: &MemberFacts<'_>) -> bool {
    let has_less = Reloaded::of(master, replica) == Reloaded::Less || master.info.loaded_nothing();
    has_less && master.info.uptime_s.abs_diff(replica.info.uptime_s) <= SIMULTANEOUS_MS / 1_000
}

/// Returns the replica with the latest data, if all replicas have lost their source and the choice is certain. Different histories are
/// not comparable, but a history that is not on record began after the backup.
fn best_copy<'f, 'a>(facts: &Facts<'_>, replicas: &[&'f MemberFacts<'a>]) -> Option<&'f MemberFacts<'a>> {
    if !replicas.iter().all(|replica| has_lost_its_source(facts, replica)) {
        return None;
    }
    let is_on_record = |replica: &&MemberFacts<'_>| {
        replica.history.is_of_a_primary() || Kinship::to_record(&replica.info, replica.record).is_related()
    };
    let (known, later): (Vec<_>, Vec<_>) = replicas.iter().copied().partition(is_on_record);
    let newest = if later.is_empty() { known } else { later };
    let best = newest.iter().max_by_key(|replica| (replica.extent(), replica.info.keys, Reverse(replica.address)))?;
    newest.iter().all(|other| best.lead_over(other).has_all()).then_some(best)
}

/// Whether a replica restarted and has since received nothing from its source, which must be a
/// known one. An unknown source may be the current primary, also behind a keeper.
fn has_lost_its_source(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    let (group, fleet) = (facts.group, facts.input.fleet);
    let Some(source) = replica.info.primary else {
        return false;
    };
    let mut masters = facts.primary().into_iter().chain(facts.replicas()).filter(|member| member.link == Link::Master);
    let is_keeper_of_master =
        fleet.is_keeper(source) && masters.any(|master| fleet.region(master.address) == fleet.region(source));
    let is_known = group.members.contains_key(&source) || was_primary(group, source) || is_keeper_of_master;
    let has_received_nothing = replica.link == Link::NeverUp && !replica.info.sync_in_progress;
    is_known && has_received_nothing && replica.knows_its_place() && replica.is_trusted()
}

fn accept(best: &MemberFacts<'_>, last_primary: Option<&MemberFacts<'_>>) -> Option<Decision<Correction>> {
    // Once it is on record, the replica is promoted or reinstated like any other.
    if best.accepted_record(None) == *best.record {
        return None;
    }
    let (best, last_primary) = (best.address, last_primary.map(|member| member.address));
    Some(Case::RestoreBestCopy.so(Correction::BestCopy { best, last_primary }))
}

/// Returns the member that an operator most likely wants as the primary. `None` if the primary seems to be no member of the backup.
pub(crate) fn likely_primary(facts: &Facts<'_>) -> Option<Address> {
    let members = Vec::from_iter(facts.unquarantined().filter_map(|address| facts.answering(address)));
    let masters = members.iter().filter(|member| member.link == Link::Master);
    // A former primary has a minimum that it cannot meet.
    let writable = masters.filter(|master| !master.info.needs_replicas || master.info.acking_replicas.all > 0);
    if let Some(master) = writable.max_by_key(|master| (master.info.acking_replicas.all, master.extent())) {
        return Some(master.address);
    }
    // The backup knows no later stream, but extents continue across switches. Append-only files show none, which leaves only their keys.
    let attached = members.iter().filter(|member| !member.info.is_detached());
    let best = attached.max_by_key(|member| {
        (member.extent().max(Extent::NOTHING), member.info.keys, member.address == facts.group.primary)
    })?;
    let follows_outsider =
        best.info.is_streaming() && best.info.primary.is_none_or(|source| !facts.group.has_address(source));
    (!follows_outsider).then_some(best.address)
}
