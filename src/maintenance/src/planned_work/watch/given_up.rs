//! Exponential backoff for aborted switchovers. Each attempt pauses writes, so retries must become
//! rarer.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use cfgserver_model::text::{shell, until};
use cfgserver_model::{ClockReading, DurationMs, FailoverAbortReason, Group, GroupId, GroupName, Timestamp};
use cfgserver_state::State;

/// Backoff after the first aborted attempt. It doubles with each further attempt.
const FIRST_BACKOFF_MS: DurationMs = 30_000;
const MAX_BACKOFF_MS: DurationMs = 30 * 60_000;
/// Number of aborted attempts after which the group needs an operator's attention.
const HELD_AFTER: u32 = 3;

/// Aborted attempts per group. They are counted from the history, so that a new leader does not
/// reset the backoff.
#[derive(Debug, Default)]
pub(super) struct AbortedMoves {
    /// Time of the last abort, and the number of attempts.
    counted: BTreeMap<GroupId, (Timestamp, u32)>,
    /// When an operator resumed each group. Earlier attempts do not count, since their cause was
    /// fixed.
    resumed: BTreeMap<GroupId, Timestamp>,
}

/// A group's current backoff after an aborted move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MoveBackoff {
    group: GroupName,
    why: Arc<str>,
    attempts: u32,
    /// Wall-clock time of the next attempt.
    next: Timestamp,
    wall: Timestamp,
}

impl AbortedMoves {
    /// Updates the number of aborted attempts of these groups from the history.
    pub(super) fn count(&mut self, state: &State, groups: &BTreeSet<GroupId>) {
        self.counted.retain(|id, _| groups.contains(id));
        self.resumed.retain(|id, _| groups.contains(id));
        for group in groups.iter().filter_map(|id| state.group(*id)) {
            let Some(abort) = &group.abort else { continue };
            let is_known = self.counted.get(&group.id).is_some_and(|(at, _)| *at == abort.at);
            if !is_known {
                let since = self.resumed.get(&group.id).copied().unwrap_or_default();
                let attempts = state.history().aborted_switchovers(&group.name, since, 2 * MAX_BACKOFF_MS);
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
    pub(super) fn last(&self, group: &Group, times: ClockReading) -> Option<MoveBackoff> {
        let abort = group.abort.as_ref()?;
        let why = match &abort.fault {
            FailoverAbortReason::Candidate(why) | FailoverAbortReason::Primary(why) => why.clone(),
            FailoverAbortReason::Timeout => "timed out".into(),
            FailoverAbortReason::PrimaryBack | FailoverAbortReason::NoGoodReplica => return None,
        };
        let resumed = self.resumed.get(&group.id);
        let attempts = self.counted.get(&group.id).map_or(1, |(_, attempts)| (*attempts).max(1));
        let doubled = 1_u64.checked_shl(attempts - 1).unwrap_or(DurationMs::MAX);
        let rest_ms = FIRST_BACKOFF_MS.saturating_mul(doubled).min(MAX_BACKOFF_MS);
        let left_ms = abort.at.0.saturating_add(rest_ms).saturating_sub(times.log.0);
        let waits = left_ms > 0 && resumed.is_none_or(|resumed| *resumed < abort.at);
        waits.then(|| MoveBackoff {
            group: group.name.clone(),
            why,
            attempts,
            next: Timestamp(times.wall.0.saturating_add(left_ms)),
            wall: times.wall,
        })
    }
}

impl MoveBackoff {
    /// Whether so many attempts were aborted that the group needs an operator's attention.
    pub(super) fn is_held(&self) -> bool {
        self.attempts >= HELD_AFTER
    }
}

impl fmt::Display for MoveBackoff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (why, attempts) = (&self.why, self.attempts);
        if !self.is_held() {
            return write!(f, "the last switchover was aborted ({why}) and will be retried");
        }
        let (next, group) = (until(self.next, self.wall), &self.group);
        write!(
            f,
            "{attempts} switchovers were aborted ({why}); on hold {next}. To retry now: cfgserver maintenance resume {}",
            shell::operand(group)
        )
    }
}
