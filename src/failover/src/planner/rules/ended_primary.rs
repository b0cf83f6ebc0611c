//! Decides whether a primary whose process has ended is replaced without waiting for down-after, or for its next process to load.
//!
//! A closed port alone proves nothing, because a firewall looks the same, and a restarted primary may have the only copy of the last
//! writes. So no replica may still have a link, and an eligible one must have been connected to the end. Otherwise down-after applies,
//! and a primary that loads is awaited.

use std::fmt;

use cfgserver_model::{Address, DurationMs, GroupConfig, Instant};

use crate::planner::case::{Case, Decision};
use crate::planner::facts::age;
use crate::planner::facts::ended_process::linked_replica;
use crate::planner::facts::group::Facts;
use crate::planner::facts::member::MemberFacts;
use crate::planner::facts::restart::hides_position;
use crate::planner::rules::eligibility::DataGrade;
use crate::planner::rules::grade::grade_data;
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::selection::choose;

/// Why a primary whose process seems to have ended is not replaced early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    StillLinked(Address),
    NoCompleteReplica,
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StillLinked(replica) => write!(f, "{replica} is still connected to it"),
            Self::NoCompleteReplica => f.write_str("no eligible replica was connected to it to the end"),
        }
    }
}

/// Returns when the primary is to be replaced, if the nodes agree that its process has ended.
pub(crate) fn due_at(facts: &Facts<'_>) -> Option<Instant> {
    let ended = facts.state.ended_primary.as_ref()?;
    if !facts.input.end_agreed() {
        return None;
    }
    // The failure detector has counted the refusals itself, perhaps since before this node became the leader.
    if facts.sees_down(ended.address) || is_replaced_if_it_returns(facts) {
        return Some(ended.since);
    }
    Some(ended.since.plus(patience_ms(&facts.group.config)))
}

/// Whether the next process could not prove that it has all data. Waiting for it would only let it take writes that are then lost.
fn is_replaced_if_it_returns(facts: &Facts<'_>) -> bool {
    !facts.group.manages_minimum() && facts.primary().is_some_and(|primary| hides_position(&primary.info))
}

fn patience_ms(config: &GroupConfig) -> DurationMs {
    match config.refused_after_ms {
        0 => config.effective_down_after_ms(),
        ms => ms.min(config.effective_down_after_ms()),
    }
}

/// Returns what speaks against replacing the primary, once that is [due](due_at). Without a doubt, the [outage rule](super::outage) goes on.
pub(crate) fn doubt(facts: &Facts<'_>) -> Option<Decision<Doubt>> {
    if let Some(replica) = linked_replica(facts) {
        return Some(Case::StillLinked.so(Doubt::StillLinked(replica)));
    }
    // A replica that ranks above a complete one has at least its data.
    let eligible = choose(facts, SelectionPurpose::Outage).eligible;
    let mut replicas = eligible.iter().filter_map(|address| facts.member(*address));
    if replicas.any(|replica| is_current_without_lag(facts, replica)) {
        return None;
    }
    Some(Case::NoCompleteReplica.so(Doubt::NoCompleteReplica))
}

fn is_current_without_lag(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    let is_current = grade_data(facts, SelectionPurpose::Outage, replica) == Ok(DataGrade::Current);
    // The grade tolerates some lag, but the primary's files may have those writes.
    is_current && replica.link.has_replicated() && age::lag_ms(facts, replica) == 0
}
