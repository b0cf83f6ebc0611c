//! Probe scheduling: phase offsets and reconnect backoff.

use std::hash::{DefaultHasher, Hash, Hasher};

use cfgserver_model::{Address, DurationMs, GroupId, Instant};

/// Initial reconnect backoff, after one immediate retry.
const PAUSE_FIRST_MS: DurationMs = 10;
/// Timers are rounded to 1/N of their interval, or to `TOGETHER_MS` if that is less. Timers that
/// fire together cost one wake-up, and their replies arrive together too.
const TURNS: DurationMs = 15;
const TOGETHER_MS: DurationMs = 20;

/// An instance's fixed offset within every probe interval, which spreads thousands of probes
/// evenly.
#[derive(Clone, Copy, Debug)]
pub struct ProbePhase(u64);

/// Exponential backoff between connection attempts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReconnectBackoff(DurationMs);

impl ProbePhase {
    /// Derives the phase from a hash of the group and the address.
    pub fn of(group: GroupId, address: Address) -> Self {
        let mut hasher = DefaultHasher::new();
        (group, address).hash(&mut hasher);
        Self(hasher.finish() >> 1)
    }

    /// Returns this phase's offset within a span of time.
    pub(super) fn within(self, span_ms: DurationMs) -> DurationMs {
        self.0 % span_ms.max(1)
    }

    /// Returns the first time after `now` that falls on this phase of the interval, rounded so that
    /// neighbouring phases coincide.
    pub(super) fn next(self, now: Instant, period_ms: DurationMs) -> Instant {
        let period_ms = period_ms.max(1);
        let within = self.within(period_ms);
        let turn = within - within % apart_ms(period_ms);
        let since_turn = (now.0 + period_ms - turn) % period_ms;
        now.plus(period_ms - since_turn)
    }
}

/// Rounds `due` down so that it coincides with other timers, unless that time has passed.
pub(super) fn coalesce(due: Instant, period_ms: DurationMs, now: Instant) -> Instant {
    let turn = Instant(due.0 - due.0 % apart_ms(period_ms));
    if turn > now { turn } else { due }
}

/// Returns the granularity to which timers of this interval are rounded.
fn apart_ms(period_ms: DurationMs) -> DurationMs {
    (period_ms / TURNS).clamp(1, TOGETHER_MS)
}

impl ReconnectBackoff {
    /// Returns the next delay: zero the first time, then a short one that doubles up to `max_ms`.
    pub(super) fn next_delay(&mut self, max_ms: DurationMs) -> DurationMs {
        let pause = self.0;
        self.0 = (pause * 2).max(PAUSE_FIRST_MS).min(max_ms);
        pause.min(max_ms)
    }

    /// Resets the backoff, so that the next attempt is immediate.
    pub(super) fn reset(&mut self) {
        self.0 = 0;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    #[test]
    fn a_turn_comes_once_in_each_period_and_always_later() {
        for phase in [0, 1, 37, 99, 100, 12_345] {
            let first = ProbePhase(phase).next(Instant(5_000), 100);
            assert!(first > Instant(5_000) && first <= Instant(5_100), "{first:?}");
            assert_eq!(ProbePhase(phase).next(first, 100), first.plus(100));
            assert_eq!(first.0 % 100, phase % 100 / 6 * 6, "with others, up to 6 ms early");
        }
    }

    #[test]
    fn what_is_due_within_a_few_milliseconds_takes_the_same_turn() {
        let now = Instant(5_000);
        let turns = |due| coalesce(Instant(due), 1_000, now);
        assert_eq!([turns(5_779), turns(5_780), turns(5_799)], [Instant(5_760), Instant(5_780), Instant(5_780)]);
        assert_eq!(coalesce(Instant(5_019), 1_000, now), Instant(5_019), "its turn is over: not before now");
        assert_eq!(coalesce(Instant(5_050), 50, now), Instant(5_049), "short periods keep their length");
    }

    #[test]
    fn a_thousand_instances_are_spread_over_the_period() {
        let mut tenths = [0; 10];
        for port in 1..=1000 {
            let address = format!("10.0.0.1:{port}").parse().unwrap();
            tenths[ProbePhase::of(GroupId(1), address).within(1000) as usize / 100] += 1;
        }
        assert!(tenths.iter().all(|count| (50..150).contains(count)), "{tenths:?}");
    }

    #[test]
    fn the_first_attempt_is_made_at_once_and_pauses_grow_up_to_the_limit() {
        let mut pause = ReconnectBackoff::default();
        let pauses: Vec<DurationMs> = (0..6).map(|_| pause.next_delay(50)).collect();
        assert_eq!(pauses, [0, 10, 20, 40, 50, 50]);
        pause.reset();
        assert_eq!(pause.next_delay(50), 0);
    }
}
