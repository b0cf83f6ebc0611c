//! *Brake on flapping*: automatic switches of a group wait after repeated false alarms.
//!
//! A false alarm is a switch whose former primary came back as the same process. After two within an hour the brake is on, for a time
//! that doubles with each further one. Meanwhile a primary is replaced only once it has been down for [`BRAKE_HOLD_MS`] without a break.
//! The brake does not apply to a process that is known to be gone, to a primary that restarted empty, or to SENTINEL FAILOVER.

use cfgserver_model::{DurationMs, Group, Outage, StaleReason, Switch, Timestamp};

/// The longest that a primary can be down before the brake lets it be replaced: Sentinel's default down-after.
pub const BRAKE_HOLD_MS: DurationMs = 30_000;
/// Switches older than this do not count.
const WINDOW_MS: DurationMs = 3_600_000;
/// Number of false alarms within the window that engages the brake.
const FALSE_ALARMS: u32 = 2;
/// Most doublings of the time for which the brake is on. The next would exceed the window.
const DOUBLINGS_MAX: u32 = 6;

/// Returns until when the *brake on flapping* blocks the group's next automatic failover, if it does. `now` is cluster time.
pub fn braked_until(group: &Group, now: Timestamp) -> Option<Timestamp> {
    let is_recent = |switch: &&Switch| now.0.saturating_sub(switch.at.0) < WINDOW_MS && is_false_alarm(group, switch);
    let count = u32::try_from(group.switches.iter().filter(is_recent).count()).ok()?;
    let doublings = count.checked_sub(FALSE_ALARMS)?.min(DOUBLINGS_MAX);
    let last = group.switches.iter().rfind(is_recent)?;
    let mut until = Timestamp(last.at.0.saturating_add(BRAKE_HOLD_MS << doublings));
    if let Some(outage) = &group.outage {
        until = until.min(Timestamp(down_since(group, outage).0.saturating_add(BRAKE_HOLD_MS)));
    }
    (until > now).then_some(until)
}

/// Returns since when the primary has been down. The votes show that it was for at least down-after.
fn down_since(group: &Group, outage: &Outage) -> Timestamp {
    let silent_ms = outage.silent_ms.unwrap_or_default();
    let silent_ms = silent_ms.max(group.config.effective_down_after_ms());
    Timestamp(outage.since.0.saturating_sub(silent_ms))
}

/// Whether the process that an automatic switch replaced has been in sync or the primary since.
fn is_false_alarm(group: &Group, switch: &Switch) -> bool {
    let Some(replaced) = switch.from_run_id.as_ref().filter(|run_id| switch.automatic && run_id.is_real()) else {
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
        assert_eq!(third, Some(Timestamp(base + 10 + BRAKE_HOLD_MS)));
        let fourth = braked_until(&switched(&[base, base + 10, base + 20], true), Timestamp(base + 30));
        assert_eq!(fourth, Some(Timestamp(base + 20 + 2 * BRAKE_HOLD_MS)));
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
    fn a_primary_that_has_been_down_for_30_s_is_not_held_back() {
        let base = 10_000_000;
        let mut group = switched(&[base; 8], true);
        group.config.down_after_ms = 5_000;
        let agreed_at = Timestamp(base + 60_000);
        assert!(braked_until(&group, agreed_at) > Some(Timestamp(base + 600_000)));
        for (silent_ms, held_ms) in [(None, Some(25_000)), (Some(5_500), Some(24_500)), (Some(30_200), None)] {
            group.outage = Some(Outage { since: agreed_at, votes: 2, silent_ms });
            let until = held_ms.map(|ms| Timestamp(agreed_at.0 + ms));
            assert_eq!(braked_until(&group, agreed_at), until, "{silent_ms:?}");
        }
    }
}
