//! Exponential backoff for aborted switchovers. Each attempt pauses writes, so retries must become
//! rarer.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use cfgserver_model::text::until;
use cfgserver_model::{Age, Fault, Group, GroupId, GroupName, Times, Timestamp};
use cfgserver_state::State;

/// Backoff after the first aborted attempt. It doubles with each further attempt.
const FIRST_REST_MS: Age = 30_000;
const LONGEST_REST_MS: Age = 30 * 60_000;
/// Number of aborted attempts after which the group needs an operator's attention.
const HELD_AFTER: u32 = 3;

/// Aborted attempts per group. They are counted from the history, so that a new leader does not
/// reset the backoff.
#[derive(Debug, Default)]
pub(super) struct GivenUpMoves {
    /// Time of the last abort, and the number of attempts.
    counted: BTreeMap<GroupId, (Timestamp, u32)>,
    /// When an operator resumed each group. Earlier attempts do not count, since their cause was
    /// fixed.
    resumed: BTreeMap<GroupId, Timestamp>,
}

/// A group's current backoff after an aborted move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GivenUp {
    group: GroupName,
    why: Arc<str>,
    attempts: u32,
    /// Wall-clock time of the next attempt.
    next: Timestamp,
    wall: Timestamp,
}

impl GivenUpMoves {
    /// Updates the number of aborted attempts of these groups from the history.
    pub(super) fn count(&mut self, state: &State, groups: &BTreeSet<GroupId>) {
        self.counted.retain(|id, _| groups.contains(id));
        self.resumed.retain(|id, _| groups.contains(id));
        for group in groups.iter().filter_map(|id| state.group(*id)) {
            let Some(abort) = &group.abort else { continue };
            let is_known = self.counted.get(&group.id).is_some_and(|(at, _)| *at == abort.at);
            if !is_known {
                let since = self.resumed.get(&group.id).copied().unwrap_or_default();
                let attempts = state.history().moves_given_up(&group.name, since, 2 * LONGEST_REST_MS);
                self.counted.insert(group.id, (abort.at, attempts));
            }
        }
    }

    /// Clears a group's backoff at an operator's request.
    pub(super) fn resume(&mut self, group: GroupId, now: Timestamp) {
        self.counted.remove(&group);
        self.resumed.insert(group, now);
    }

    /// Returns a group's backoff, if its last move was aborted and the next one must still wait.
    pub(super) fn last(&self, group: &Group, times: Times) -> Option<GivenUp> {
        let abort = group.abort.as_ref()?;
        let why = match &abort.fault {
            Fault::Candidate(why) | Fault::Primary(why) => why.clone(),
            Fault::Timeout => "it took too long".into(),
            Fault::PrimaryBack | Fault::NoGoodReplica => return None,
        };
        let resumed = self.resumed.get(&group.id);
        let attempts = self
            .counted
            .get(&group.id)
            .map_or(1, |(_, attempts)| (*attempts).max(1));
        let doubled = 1_u64.checked_shl(attempts - 1).unwrap_or(Age::MAX);
        let rest_ms = FIRST_REST_MS.saturating_mul(doubled).min(LONGEST_REST_MS);
        let left_ms = abort.at.0.saturating_add(rest_ms).saturating_sub(times.log.0);
        let waits = left_ms > 0 && resumed.is_none_or(|resumed| *resumed < abort.at);
        waits.then(|| GivenUp {
            group: group.name.clone(),
            why,
            attempts,
            next: Timestamp(times.wall.0.saturating_add(left_ms)),
            wall: times.wall,
        })
    }
}

impl GivenUp {
    /// Whether so many attempts were aborted that the group needs an operator's attention.
    pub(super) fn is_held(&self) -> bool {
        self.attempts >= HELD_AFTER
    }
}

impl fmt::Display for GivenUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (why, attempts) = (&self.why, self.attempts);
        if !self.is_held() {
            return write!(f, "the last move was given up ({why}), and is tried again");
        }
        let (next, group) = (until(self.next, self.wall), &self.group);
        write!(
            f,
            "{attempts} moves were given up ({why}); it rests {next}. To try it now: cfgserver changes resume {group}"
        )
    }
}
