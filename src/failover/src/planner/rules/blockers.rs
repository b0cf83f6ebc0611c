//! Reports why a group's automatic failover is blocked. Uses only replicated state, so every node
//! can answer.

use std::fmt;

use cfgserver_model::{ClockReading, DurationMs, FailoverAbortReason, Group, Timestamp, UnmanagedReason};

use crate::planner::rules::brake;

/// Why an automatic failover is blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverBlocker {
    /// The group is in mode `observe`, or automatic failover is off.
    Disabled(UnmanagedReason),
    /// No replica is known.
    NoReplica,
    /// The *brake on flapping* holds until this time.
    Braked(Timestamp),
    /// The primary is down, and no replica may be promoted.
    NoGoodReplica,
}

/// Returns why an automatic failover would be blocked at `now`, if it would be.
pub fn failover_blocker(group: &Group, now: ClockReading) -> Option<FailoverBlocker> {
    if let Some(why) = group.config.unmanaged_reason(now.wall) {
        Some(FailoverBlocker::Disabled(why))
    } else if group.replicas().next().is_none() {
        Some(FailoverBlocker::NoReplica)
    } else if let Some(end) = brake::braked_until(group, now.log) {
        Some(FailoverBlocker::Braked(end))
    } else {
        let fault = group.outage.as_ref().and(group.abort.as_ref()).map(|abort| &abort.fault);
        (group.failover.is_none() && fault == Some(&FailoverAbortReason::NoGoodReplica))
            .then_some(FailoverBlocker::NoGoodReplica)
    }
}

impl FailoverBlocker {
    /// Returns the time until the blocker expires, if that is known.
    pub fn remaining_ms(&self, now: ClockReading) -> Option<DurationMs> {
        match self {
            Self::Disabled(UnmanagedReason::FailoverOff(automatic)) => automatic.remaining_ms(now.wall),
            Self::Braked(end) => Some(end.0.saturating_sub(now.log.0)),
            Self::Disabled(UnmanagedReason::Observed) | Self::NoReplica | Self::NoGoodReplica => None,
        }
    }
}

impl fmt::Display for FailoverBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disabled(UnmanagedReason::Observed) => "the group is in mode observe",
            Self::Disabled(UnmanagedReason::FailoverOff(_)) => "automatic failover is off",
            Self::NoReplica => "no replica is known",
            Self::Braked(_) => "waiting after recent switches; a manual failover does not wait",
            Self::NoGoodReplica => "no replica is good",
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use cfgserver_model::testing::{ADDRESSES, group, member};
    use cfgserver_model::{AbortedFailover, AutoFailover, GroupMode, Outage, RunId, Switch};

    use super::*;

    const NOW: Timestamp = Timestamp(100_000_000);

    fn held(change: impl FnOnce(&mut Group)) -> Option<(String, Option<DurationMs>)> {
        let mut group = group();
        group.members.insert(ADDRESSES[1], member("b"));
        change(&mut group);
        let now = ClockReading::both(NOW);
        failover_blocker(&group, now).map(|held| (held.to_string(), held.remaining_ms(now)))
    }

    fn why(text: &str, left_ms: Option<DurationMs>) -> Option<(String, Option<DurationMs>)> {
        Some((text.to_owned(), left_ms))
    }

    #[test]
    fn maintenance_ends_by_the_wall_clock_and_the_brake_by_the_time_of_the_log() {
        let ahead_ms = 3_600_000;
        let now = ClockReading { wall: NOW, log: Timestamp(NOW.0 + ahead_ms) };
        let mut group = group();
        group.members.insert(ADDRESSES[1], member("b"));
        group.config.automatic = AutoFailover::OffUntil(Timestamp(NOW.0 + 60_000));
        assert_eq!(failover_blocker(&group, now).and_then(|held| held.remaining_ms(now)), Some(60_000));
        group.config.automatic = AutoFailover::On;
        group.switches = [20_000, 10_000].map(|ago| automatic_switch(now.log.0 - ago)).into();
        assert_eq!(failover_blocker(&group, now).and_then(|held| held.remaining_ms(now)), Some(20_000));
    }

    fn automatic_switch(at: u64) -> Switch {
        Switch {
            revision: 1,
            from: ADDRESSES[0],
            from_host: None,
            to: ADDRESSES[1],
            epoch: 1,
            at: Timestamp(at),
            automatic: true,
            fork: None,
            from_run_id: Some(RunId::new("a")),
            to_run_id: None,
            to_replid: None,
        }
    }

    #[test]
    fn each_reason_has_a_text_and_its_remaining_time() {
        assert_eq!(held(|_| {}), None);
        let observing = held(|group| group.config.mode = GroupMode::Observe);
        assert_eq!(observing, why("the group is in mode observe", None));
        let off = held(|group| group.config.automatic = AutoFailover::Off);
        assert_eq!(off, why("automatic failover is off", None));
        let until = held(|group| group.config.automatic = AutoFailover::OffUntil(Timestamp(NOW.0 + 7)));
        assert_eq!(until, why("automatic failover is off", Some(7)));
        assert_eq!(held(|group| group.config.automatic = AutoFailover::OffUntil(NOW)), None);
        let alone = held(|group| group.members.retain(|address, _| *address == ADDRESSES[0]));
        assert_eq!(alone, why("no replica is known", None));
        let braked = held(|group| {
            group.switches = vec![automatic_switch(NOW.0 - 20_000), automatic_switch(NOW.0 - 10_000)];
        });
        let text = "waiting after recent switches; a manual failover does not wait";
        assert_eq!(braked, why(text, Some(20_000)));
    }

    #[test]
    fn a_failed_attempt_counts_while_the_outage_lasts() {
        let aborted = |group: &mut Group| {
            group.abort = Some(AbortedFailover {
                epoch: 1,
                at: NOW,
                fault: FailoverAbortReason::NoGoodReplica,
                replicas: BTreeMap::new(),
            });
        };
        assert_eq!(held(aborted), None);
        let down = held(|group| {
            aborted(group);
            group.outage = Some(Outage { since: NOW, votes: 2, silent_ms: None });
        });
        assert_eq!(down, why("no replica is good", None));
    }
}
