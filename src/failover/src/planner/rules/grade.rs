//! *Proven data*: grades a member's data, and defines which grades each kind of failover accepts.
//!
//! | [`DataGrade`] | primary is up | primary is down | operator accepts old data |
//! |---|---|---|---|
//! | `Current` | yes | yes | yes |
//! | `Recent`, `Incomplete` | no | yes | yes |
//! | `Behind`, `Unverified`, `Uncertain` | no | after the [wait](waiting) | yes |
//! | `Empty` | no | after the wait, unless the keys still exist somewhere | yes |
//! | `Stale`, `Unproven` | no | no | yes |
//!
//! A grade rests on run ids, replication ids, offsets and times, on whether the member has any keys, and on the dropped keys that
//! `facts/missing_keys.rs` finds.

use cfgserver_model::AofState;

use crate::planner::case::{Case, Decision};
use crate::planner::facts::group::Facts;
use crate::planner::facts::holding::{Holding, has_former_sync_file, has_group_data};
use crate::planner::facts::member::MemberFacts;
use crate::planner::facts::missing_keys::missing;
use crate::planner::rules::eligibility::{DataGrade, Ineligible, Objection};
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::restarted_primary::Fate;
use crate::planner::rules::{freshness, restarted_primary, waiting};

/// Grades the data of a member, or returns why this kind of failover does not accept it.
pub(crate) fn grade_data(
    facts: &Facts<'_>,
    purpose: SelectionPurpose,
    replica: &MemberFacts<'_>,
) -> Result<DataGrade, Ineligible> {
    if let SelectionPurpose::Returned { .. } = purpose {
        return grade_beside_restarted_primary(facts, replica);
    }
    if purpose == SelectionPurpose::Emptied && freshness::loaded_stale_sync_file(facts, replica) {
        return Err(Ineligible::StaleSyncFile);
    }
    let Some(Objection { grade, why }) = objection(facts, purpose, replica) else {
        return Ok(DataGrade::Current);
    };
    match grade {
        _ if purpose.accepts_old_data() => Ok(grade),
        _ if purpose.has_healthy_primary() => Err(why),
        DataGrade::Unproven => Err(why),
        // The primary is empty, so even stale or partial data is better.
        _ if purpose == SelectionPurpose::Emptied && replica.info.keys > 0 => Ok(grade),
        DataGrade::Stale => Err(why),
        DataGrade::Empty if waiting::do_keys_exist(facts, replica) => Err(why),
        _ => Ok(grade),
    }
}

fn grade_beside_restarted_primary(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> Result<DataGrade, Ineligible> {
    let Decision { case, outcome } = restarted_primary::compare(facts, replica);
    match (outcome, case) {
        (Fate::Replaced, _) if missing(facts, replica).is_some() => Ok(DataGrade::Incomplete),
        (Fate::Replaced, _) => Ok(DataGrade::Current),
        (Fate::Stays, _) if !replica.record.synced => Err(Ineligible::NeverInSync),
        (Fate::Stays, Case::OutdatedSyncFile) => Err(Ineligible::StaleSyncFile),
        (Fate::Stays, _) => Err(Ineligible::NotAhead),
    }
}

/// Returns the worst problem with a member's data.
pub(crate) fn objection(facts: &Facts<'_>, purpose: SelectionPurpose, replica: &MemberFacts<'_>) -> Option<Objection> {
    let dropped_keys = missing(facts, replica).map(|missing| {
        let grade = if missing.is_most() { DataGrade::Empty } else { DataGrade::Incomplete };
        grade.because(Ineligible::MissingKeys(missing))
    });
    let copy = match Holding::of(facts, replica) {
        Holding::Whole => None,
        Holding::Unverified => Some(DataGrade::Unverified.because(Ineligible::Unverified)),
        Holding::Empty => {
            let cause = freshness::staleness(facts, purpose, replica).or(dropped_keys);
            return Some(DataGrade::Empty.because(cause.map_or(Ineligible::Empty, |cause| cause.why)));
        }
        Holding::Resyncing if keeps_data_in_resync(facts, replica) => {
            Some(DataGrade::Recent.because(Ineligible::Resyncing))
        }
        Holding::Resyncing => return Some(without_copy(facts, replica, Ineligible::Resyncing)),
        Holding::OtherData => return Some(without_copy(facts, replica, Ineligible::NeverInSync)),
        // The file of a queue may have no keys. Only an operator can tell that from a loss, and needs the command.
        Holding::NothingReceived if replica.is_from_files() && replica.info.aof == AofState::InUse => {
            return Some(without_copy(facts, replica, Ineligible::StaleAfterRestart));
        }
        Holding::NothingReceived => return Some(without_copy(facts, replica, Ineligible::NothingReceived)),
    };
    let age = freshness::staleness(facts, purpose, replica);
    // On a tie, the last objection is reported. Stale data stays stale, however few keys it has.
    let badness = |objection: &Objection| (objection.grade == DataGrade::Stale, objection.grade);
    [dropped_keys, age, copy].into_iter().flatten().max_by_key(badness)
}

/// A replica keeps its data until the RDB has arrived, which needs a primary to send it.
fn keeps_data_in_resync(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    let has_primary = facts.accepts_commands(facts.group.primary) && facts.state.demoted.is_none();
    !has_primary && !has_nothing_of_value(facts, replica) && has_group_data(facts, replica)
}

fn without_copy(facts: &Facts<'_>, replica: &MemberFacts<'_>, why: Ineligible) -> Objection {
    if has_nothing_of_value(facts, replica) { DataGrade::Empty.because(why) } else { DataGrade::Unproven.because(why) }
}

fn has_nothing_of_value(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    replica.info.keys == 0 || has_former_sync_file(facts, replica)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
