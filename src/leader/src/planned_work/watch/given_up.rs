//! Planned moves that were given up. Each attempt holds writes back, so the next one waits longer than the last.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use cfgserver_model::text::until;
use cfgserver_model::{Age, Fault, Group, GroupId, GroupName, Times, Timestamp};
use cfgserver_state::State;

/// How long a group rests after the first attempt, and at most. The time doubles from attempt to attempt.
const FIRST_REST_MS: Age = 30_000;
const LONGEST_REST_MS: Age = 30 * 60_000;
/// After so many attempts somebody has to look.
const HELD_AFTER: u32 = 3;

/// The attempts of each group. They are counted from the history, so that a new leader does not begin anew.
#[derive(Debug, Default)]
pub(super) struct GivenUpMoves {
    /// When the last one was given up, and how many there were.
    counted: BTreeMap<GroupId, (Timestamp, u32)>,
    /// Earlier attempts do not count: an operator has removed their cause.
    resumed: BTreeMap<GroupId, Timestamp>,
}

/// The last move of a group was given up, and the next one has to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GivenUp {
    group: GroupName,
    why: Arc<str>,
    attempts: u32,
    /// When it is tried again, by the wall clock.
    next: Timestamp,
    wall: Timestamp,
}

impl GivenUpMoves {
    /// Counts the attempts of these groups.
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

    /// An operator wants the next attempt now.
    pub(super) fn resume(&mut self, group: GroupId, now: Timestamp) {
        self.counted.remove(&group);
        self.resumed.insert(group, now);
    }

    /// The last move of a group, if that was given up and the next one has to wait.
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
    /// Whether somebody has to look.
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
