//! Selects the replica to promote, and gives a reason for each ineligible one.
//!
//! The filters and their order are Redis Sentinel's (7.0), with those of *known identity* and *proven data* added. Each
//! filter gives its reason as a value, so that "no good replica" can be explained per replica in the log, the event and
//! the reply.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::text::format_duration;
use cfgserver_model::{Address, DurabilityCheck, DurationMs, Instant, LinkState, Member, RunId, Timestamp, Verdict};

use crate::planner::case::{Case, Decision};
use crate::planner::facts::age;
use crate::planner::facts::group::Facts;
use crate::planner::facts::identity::{Identity, claimed_elsewhere};
use crate::planner::facts::member::{Link, MemberFacts, Process};
use crate::planner::facts::release::needs_upgrade;
use crate::planner::facts::topology::is_primary_itself;
use crate::planner::input::PlannerInput;
use crate::planner::rules::eligibility::{DataGrade, Ineligible};
use crate::planner::rules::grade::{grade_data, objection};
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::rank::Candidate;
use crate::planner::rules::waiting::Wait;
use crate::planner::rules::{confirmed_writes, home, leading, rank, waiting};
use crate::planner::state::PlannerState;

/// A replica without an acceptable reply for this long is no candidate: five of Sentinel's ping periods.
const SILENCE_MS_MAX: DurationMs = 5_000;
/// Maximum age of INFO while the primary is down: five of Sentinel's ping periods.
const INFO_AGE_MS_OUTAGE: DurationMs = 5_000;
/// Maximum age of INFO in a healthy group: three of Sentinel's INFO periods.
const INFO_AGE_MS_PEACE: DurationMs = 30_000;

/// The result of candidate selection: the best replica, and why others are ineligible.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The candidate's address and run id.
    pub chosen: Option<(Address, RunId)>,
    /// The replicas that can be promoted, best first.
    pub eligible: Vec<Address>,
    /// The reason for each replica that cannot be promoted.
    pub ineligible: BTreeMap<Address, Ineligible>,
    /// Number of replicas that have the group's data, even if they are otherwise ineligible.
    pub replicas_with_data: u64,
    /// Why the best replica is promoted now, or has to wait.
    pub case_of_best: Option<Case>,
}

impl Selection {
    pub(crate) fn case(&self) -> Case {
        self.case_of_best.unwrap_or(Case::NoEligibleReplica)
    }

    /// Returns the instance that a failover is waiting for, and the deadline (`None` if only an
    /// operator can end the wait).
    pub fn wait(&self) -> Option<(Address, Option<Timestamp>)> {
        let mut unfit = self.ineligible.values().filter(|_| self.chosen.is_none());
        unfit.find_map(|why| match why {
            Ineligible::Waiting { on, until, .. } => Some((*on, *until)),
            _ => None,
        })
    }

    /// Describes for operators when the wait ends.
    pub fn countdown(&self, now: Timestamp) -> Option<String> {
        let (on, until) = self.wait()?;
        let gaps = self.ineligible.values().filter_map(|why| match why {
            Ineligible::Waiting { gap_ms, .. } => *gap_ms,
            _ => None,
        });
        let gap = gaps
            .min()
            .map_or_else(String::new, |ms| format!(", as the best replica lacks {} of writes", format_duration(ms)));
        Some(match until {
            Some(until) => {
                let left_s = until.0.saturating_sub(now.0).div_ceil(1_000);
                format!("in {left_s} s, unless {on} is back by then{gap} (accept-loss-after-milliseconds)")
            }
            None if self.case_of_best == Some(Case::WritesOnDisk) => {
                format!("when {on} is back with the writes on its disk{gap}{}", Ineligible::OLD_DATA_HINT)
            }
            None => format!("when {on} is back{gap} (accept-loss-after-milliseconds is never)"),
        })
    }

    /// Returns the reasons for ineligibility as text. They contain no ages, so that a text changes
    /// only with its reason.
    pub fn reasons(&self) -> BTreeMap<Address, Arc<str>> {
        self.ineligible.iter().map(|(address, unfit)| (*address, unfit.to_string().into())).collect()
    }
}

/// Selects the replica to promote.
pub fn select(input: &PlannerInput<'_>, memory: &PlannerState, purpose: SelectionPurpose, now: Instant) -> Selection {
    choose(&Facts::new(input, memory, now), purpose)
}

/// Like [`select`], within a planning run.
pub(crate) fn choose(facts: &Facts<'_>, purpose: SelectionPurpose) -> Selection {
    let mut selection = Selection::default();
    let mut candidates = Vec::new();
    for (address, _) in facts.group.replicas() {
        selection.replicas_with_data += u64::from(has_copy(facts, *address));
        match fitness_by_place(facts, purpose, *address) {
            Ok((replica, grade)) => candidates.push(Candidate::new(facts, purpose, replica, grade)),
            Err(unfit) => _ = selection.ineligible.insert(*address, explained(facts.input, *address, unfit)),
        }
    }
    rank::sort(&mut candidates);
    let Some(best) = candidates.first() else {
        return selection;
    };
    let Decision { case, outcome } = waiting::decide(facts, purpose, best.member, best.grade());
    selection.case_of_best = Some(case);
    if let Some(wait) = outcome {
        // If the best replica has to wait, all replicas wait: otherwise one with worse data would be promoted.
        for Candidate { member, .. } in &candidates {
            selection.ineligible.insert(member.address, waiting_reason(facts, purpose, member, wait));
        }
        return selection;
    }
    selection.eligible = candidates.iter().map(|candidate| candidate.member.address).collect();
    selection.chosen = Some((best.member.address, best.member.info.run_id.clone()));
    selection
}

fn waiting_reason(
    facts: &Facts<'_>,
    purpose: SelectionPurpose,
    replica: &MemberFacts<'_>,
    Wait { on, until }: Wait,
) -> Ineligible {
    let why = objection(facts, purpose, replica).map_or(Ineligible::Behind, |objection| objection.why).into();
    let gap_ms = age::known_gap_ms(facts, replica);
    Ineligible::Waiting { on, until, gap_ms, why }
}

/// Whether a replica can be promoted: [`select`] without the order and the reasons.
pub fn has_candidate(input: &PlannerInput<'_>, memory: &PlannerState, purpose: SelectionPurpose, now: Instant) -> bool {
    if !purpose.has_healthy_primary() {
        return select(input, memory, purpose, now).chosen.is_some();
    }
    let facts = Facts::new(input, memory, now);
    let mut replicas = input.group.replicas();
    replicas.any(|(address, _)| fitness_by_place(&facts, purpose, *address).is_ok())
}

/// Checks a replica that was not named explicitly, including the region rules.
fn fitness_by_place<'f, 'a>(
    facts: &'f Facts<'a>,
    purpose: SelectionPurpose,
    address: Address,
) -> Result<(&'f MemberFacts<'a>, DataGrade), Ineligible> {
    let fit = fitness(facts, purpose, address)?;
    if purpose.stays_home() && !may_return(facts, purpose, address) {
        home::check(facts, address)?;
    }
    Ok(fit)
}

/// Whether a failover may return to a replica in the pool's home region. A primary that is
/// unreachable along with its whole region may only be partitioned and still accept writes, so a
/// replica in that region must be eligible too.
fn may_return(facts: &Facts<'_>, purpose: SelectionPurpose, address: Address) -> bool {
    let (group, elsewhere) = (facts.group, facts.input.fleet);
    let is_candidate_beside = |(other, _): (&Address, &Member)| {
        elsewhere.region(*other) == elsewhere.region(group.primary) && fitness(facts, purpose, *other).is_ok()
    };
    home::leads_back(facts, address) && (purpose.is_switchover() || group.replicas().any(is_candidate_beside))
}

/// Returns why a given replica cannot be promoted, ignoring the region rules.
pub fn promotion_blocker(
    input: &PlannerInput<'_>,
    memory: &PlannerState,
    purpose: SelectionPurpose,
    address: Address,
    now: Instant,
) -> Option<Ineligible> {
    let fault = check_candidate(&Facts::new(input, memory, now), purpose, address).err()?;
    Some(explained(input, address, fault))
}

/// Replaces a missing-data reason with `NeedsUpgrade` if the replica needs an upgrade before it can
/// resync.
fn explained(input: &PlannerInput<'_>, address: Address, unfit: Ineligible) -> Ineligible {
    // A replica that is too old to load the primary's RDB loses its data and resyncs in a loop, with these symptoms.
    let is_without_copy = matches!(
        unfit,
        Ineligible::NeverInSync
            | Ineligible::NothingReceived
            | Ineligible::NotConnected
            | Ineligible::Resyncing
            | Ineligible::Loading
            | Ineligible::Empty
            | Ineligible::MissingKeys(_)
    );
    let too_old = needs_upgrade(input.group, input.sightings, address).filter(|_| is_without_copy);
    too_old.map_or(unfit, |why| Ineligible::NeedsUpgrade(why.into()))
}

/// Returns a replica's run id if it can be promoted, or the reason why not.
pub(crate) fn check_candidate(
    facts: &Facts<'_>,
    purpose: SelectionPurpose,
    address: Address,
) -> Result<RunId, Ineligible> {
    let (replica, grade) = fitness(facts, purpose, address)?;
    match waiting::decide(facts, purpose, replica, grade).outcome {
        Some(wait) => Err(waiting_reason(facts, purpose, replica, wait)),
        None => Ok(replica.info.run_id.clone()),
    }
}

fn fitness<'f, 'a>(
    facts: &'f Facts<'a>,
    purpose: SelectionPurpose,
    address: Address,
) -> Result<(&'f MemberFacts<'a>, DataGrade), Ineligible> {
    let record = facts.group.members.get(&address).ok_or(Ineligible::NotProbed)?;
    if purpose == SelectionPurpose::Override {
        return Ok((reachable_member(facts, address)?, DataGrade::Unproven));
    }
    if let Some(why) = &record.quarantine {
        return Err(Ineligible::Quarantined(why.clone()));
    }
    let replica = check_replies(facts, address)?;
    check_age(facts, purpose, replica.read_at)?;
    check_process(facts, purpose, replica)?;
    let grade = grade_data(facts, purpose, replica);
    // Continue despite missing keys, so that a refused switchover reports all its blockers at once.
    if matches!(grade, Ok(_) | Err(Ineligible::MissingKeys(_))) {
        leading::check(facts, purpose, replica)?;
    }
    let grade = grade?;
    if confirmed_writes::check_for(facts, purpose) == DurabilityCheck::All {
        confirmed_writes::check(facts, address).map_err(Ineligible::Unconfirmed)?;
    }
    Ok((replica, grade))
}

/// Checks that the process may become the primary, whatever its data.
fn check_process(facts: &Facts<'_>, purpose: SelectionPurpose, replica: &MemberFacts<'_>) -> Result<(), Ineligible> {
    let info = &replica.info;
    if replica.priority() == 0 && !defects::is_on(Mutation::PriorityZeroChosen) {
        return Err(Ineligible::PriorityZero);
    }
    if info.is_detached() {
        return Err(Ineligible::Detached);
    }
    if info.loading {
        return Err(Ineligible::Loading);
    }
    if purpose.has_healthy_primary() && is_primary_itself(facts.group, &info.run_id) {
        return Err(Ineligible::IsPrimary);
    }
    if purpose.is_coordinated() && replica.link == Link::Master {
        return Err(Ineligible::Master);
    }
    if replica.process != Process::Recorded {
        return Err(Ineligible::Restarted);
    }
    // The latest INFO may prove the instance unrelated before its quarantine is recorded.
    if let Identity::Unrelated(why) = &replica.identity {
        return Err(Ineligible::Quarantined(why.clone()));
    }
    match facts.excluded_candidate(replica.address, &info.run_id) {
        Some(failed) => Err(Ineligible::Failed(failed.why.clone())),
        None => Ok(()),
    }
}

/// Checks only that a member is reachable, is not loading, and is neither another group's instance
/// nor the primary at another address.
fn reachable_member<'f, 'a>(facts: &'f Facts<'a>, address: Address) -> Result<&'f MemberFacts<'a>, Ineligible> {
    let member = check_replies(facts, address)?;
    check_age(facts, SelectionPurpose::Override, member.read_at)?;
    if let Some(why) = claimed_elsewhere(facts.group, facts.input.fleet, address, &member.info) {
        return Err(Ineligible::Quarantined(why));
    }
    if address != facts.group.primary && is_primary_itself(facts.group, &member.info.run_id) {
        return Err(Ineligible::IsPrimary);
    }
    if member.info.loading {
        return Err(Ineligible::Loading);
    }
    Ok(member)
}

/// Whether a replica's data is as good as a candidate's has to be.
fn has_copy(facts: &Facts<'_>, address: Address) -> bool {
    let Ok(replica) = check_replies(facts, address) else {
        return false;
    };
    let info = &replica.info;
    let is_known = replica.is_trusted() && (replica.process == Process::Recorded || replica.is_in_sync());
    let is_there = !info.is_detached() && !info.loading && !is_primary_itself(facts.group, &info.run_id);
    is_known && is_there && grade_data(facts, SelectionPurpose::Planned, replica).is_ok()
}

/// Checks that the replica is Up and replied to this node recently.
fn check_replies<'f, 'a>(facts: &'f Facts<'a>, address: Address) -> Result<&'f MemberFacts<'a>, Ineligible> {
    let sighting = facts.sighting(address).ok_or(Ineligible::NotProbed)?;
    match sighting.verdict {
        Verdict::Unknown => return Err(Ineligible::NotProbed),
        Verdict::Down { .. } if sighting.locked_out => return Err(Ineligible::Locked),
        // A recorded primary that answers as a replica is Down for its role alone.
        Verdict::Down { .. } if address == facts.group.primary && facts.accepts_commands(address) => {}
        Verdict::Down { .. } => return Err(Ineligible::Down),
        Verdict::Up => {}
    }
    // A refused connection no longer counts once the replica has replied again: it has restarted since.
    let refused_at = facts.state.link_refused_at(address);
    if refused_at.is_some_and(|at| sighting.ok_reply_at <= at) {
        return Err(Ineligible::Disconnected);
    }
    let replica = facts.member(address).ok_or(Ineligible::NoInfo)?;
    let replied_at = sighting.ok_reply_at.max(replica.read_at);
    if facts.now.since(replied_at) > SILENCE_MS_MAX {
        return Err(Ineligible::Unresponsive);
    }
    let linked = sighting.link == LinkState::Connected || facts.state.link_is_open(address);
    if linked || facts.may_have_closed_probe(address) { Ok(replica) } else { Err(Ineligible::Disconnected) }
}

fn check_age(facts: &Facts<'_>, purpose: SelectionPurpose, read_at: Instant) -> Result<(), Ineligible> {
    let age = facts.now.since(read_at);
    let good = match purpose {
        SelectionPurpose::Outage | SelectionPurpose::Forced | SelectionPurpose::Emptied => age <= INFO_AGE_MS_OUTAGE,
        SelectionPurpose::Standby
        | SelectionPurpose::Planned
        | SelectionPurpose::Coordinated
        | SelectionPurpose::Twin
        | SelectionPurpose::OldData
        | SelectionPurpose::Override => age <= INFO_AGE_MS_PEACE,
        SelectionPurpose::Returned { since } => read_at >= since,
    };
    if good { Ok(()) } else { Err(Ineligible::InfoTooOld) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests;
