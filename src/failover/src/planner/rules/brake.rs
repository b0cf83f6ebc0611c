//! *Brake on flapping*: automatic switches of a group wait after repeated false alarms.
//!
//! A false alarm is a switch whose former primary came back as the same process. After two within
//! an hour, further switches back off exponentially. The brake does not apply to a process that is
//! known to be gone, to a primary that restarted empty, or to SENTINEL FAILOVER.

use cfgserver_model::{DurationMs, Group, StaleReason, Switch, Timestamp};

/// Switches older than this do not count.
const WINDOW_MS: DurationMs = 3_600_000;
/// Number of false alarms within the window that engages the brake.
const FALSE_ALARMS: u32 = 2;
/// First wait after the last switch; doubles with each further switch.
const FIRST_WAIT_MS: DurationMs = 30_000;
/// The longest wait.
const WAIT_MS_MAX: DurationMs = 1_800_000;
/// Most doublings; keeps the shift in range.
const DOUBLINGS_MAX: u32 = 10;

/// Returns until when the *brake on flapping* blocks the group's next automatic failover, if it
/// does.
pub fn braked_until(group: &Group, wall: Timestamp) -> Option<Timestamp> {
    let (last, wait_ms) = wait(group, wall)?;
    // A wall clock that jumped back must not block failovers for longer than the wait itself.
    let from = last.at.min(wall);
    let until = Timestamp(from.0.saturating_add(wait_ms));
    (until > wall).then_some(until)
}

/// Returns how much longer the next automatic failover is blocked. `known_ms` is how long this
/// leader has known the last switch, by a monotonic clock; it ends the wait if the wall clock was
/// set back to before that switch.
pub(crate) fn braked_for_ms(group: &Group, wall: Timestamp, known_ms: DurationMs) -> Option<DurationMs> {
    let left_ms = braked_until(group, wall)?.0.saturating_sub(wall.0);
    let (_, wait_ms) = wait(group, wall)?;
    let held_ms = left_ms.min(wait_ms.saturating_sub(known_ms));
    (held_ms > 0).then_some(held_ms)
}

/// Returns the last recent false alarm, and how long the next switch must wait after it.
fn wait(group: &Group, wall: Timestamp) -> Option<(&Switch, DurationMs)> {
    let recent = |switch: &&Switch| wall.0.saturating_sub(switch.at.0) < WINDOW_MS && is_false_alarm(group, switch);
    let count = group.switches.iter().filter(recent).count();
    let count = u32::try_from(count).unwrap_or(u32::MAX);
    let last = group.switches.iter().rfind(recent)?;
    let doublings = count.checked_sub(FALSE_ALARMS)?;
    let wait_ms = (FIRST_WAIT_MS << doublings.min(DOUBLINGS_MAX)).min(WAIT_MS_MAX);
    Some((last, wait_ms))
}

/// Whether the process that an automatic switch replaced has been in sync or the primary since.
fn is_false_alarm(group: &Group, switch: &Switch) -> bool {
    let Some(replaced) = switch
        .from_run_id
        .as_ref()
        .filter(|run_id| switch.automatic && run_id.is_real())
    else {
        return false;
    };
    let mut later = group.switches.iter().filter(|later| later.revision > switch.revision);
    let member = group.members.get(&group.former_primary_of(switch));
    // The switch marks the old primary as stale. A later mark means that it was in sync in between.
    let was_in_sync = |old| matches!(old, StaleReason::Since(since) if since > switch.at);
    member.is_some_and(|member| member.run_id.as_ref() == Some(replaced) && member.old.is_none_or(was_in_sync))
        || later.any(|later| later.from_run_id.as_ref() == Some(replaced))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use cfgserver_model::RunId;
    use cfgserver_model::testing::group;

    use super::*;

    fn switched(at: &[u64], automatic: bool) -> Group {
        let mut group = group();
        for (epoch, at) in (1..).zip(at) {
            group.switches.push(Switch {
                revision: epoch,
                from: group.primary,
                from_host: None,
                to: group.primary,
                epoch,
                at: Timestamp(*at),
                automatic,
                fork: None,
                from_run_id: Some(RunId::new("a")),
                to_run_id: None,
                to_replid: None,
            });
        }
        group
    }

    #[test]
    fn the_second_automatic_switch_is_immediate_and_further_ones_back_off() {
        let base = 10_000_000;
        assert_eq!(braked_until(&switched(&[], true), Timestamp(base)), None);
        assert_eq!(braked_until(&switched(&[base], true), Timestamp(base + 1)), None);
        let third = braked_until(&switched(&[base, base + 10], true), Timestamp(base + 20));
        assert_eq!(third, Some(Timestamp(base + 10 + FIRST_WAIT_MS)));
        let fourth = braked_until(&switched(&[base, base + 10, base + 20], true), Timestamp(base + 30));
        assert_eq!(fourth, Some(Timestamp(base + 20 + 2 * FIRST_WAIT_MS)));
    }

    #[test]
    fn processes_that_died_do_not_count() {
        let mut group = switched(&[1, 2, 3, 4], true);
        for switch in &mut group.switches {
            switch.from_run_id = Some(RunId::new(format!("dead{}", switch.epoch)));
        }
        assert_eq!(braked_until(&group, Timestamp(5)), None);
    }

    #[test]
    fn old_switches_and_those_of_operators_do_not_count() {
        let base = 10_000_000;
        let old = switched(&[base, base + 1, base + 2], true);
        assert_eq!(braked_until(&old, Timestamp(base + 2 + WINDOW_MS)), None);
        let planned = switched(&[base, base + 1, base + 2], false);
        assert_eq!(braked_until(&planned, Timestamp(base + 3)), None);
    }

    #[test]
    fn a_wall_clock_that_went_back_does_not_lengthen_the_wait() {
        let group = switched(&[10_000_000, 10_000_000], true);
        assert_eq!(
            braked_until(&group, Timestamp(5_000_000)),
            Some(Timestamp(5_000_000 + FIRST_WAIT_MS))
        );
    }

    /// The end of the wait must not move along with a wall clock that was set back.
    #[test]
    fn a_wall_clock_that_stays_behind_does_not_lengthen_the_wait() {
        let group = switched(&[10_000_000, 10_000_000], true);
        let behind = |known_ms| braked_for_ms(&group, Timestamp(5_000_000 + known_ms), known_ms);
        assert_eq!(behind(0), Some(FIRST_WAIT_MS));
        assert_eq!(behind(FIRST_WAIT_MS - 1), Some(1));
        assert_eq!(behind(FIRST_WAIT_MS), None);
        let new_leader = braked_for_ms(&group, Timestamp(10_000_000 + 20_000), 0);
        assert_eq!(
            new_leader,
            Some(FIRST_WAIT_MS - 20_000),
            "a new leader does not begin anew"
        );
    }
}
