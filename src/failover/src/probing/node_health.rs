//! Tracks this node's own problems, which must not count against instances: stalls, and failures to
//! open connections.

use cfgserver_model::runtime_settings::{DebugPeriod, RuntimeSettings};
use cfgserver_model::{DurationMs, Event, EventKind, Histogram, Instant};

use crate::detection::{Stall, StallDetector};

/// Intervals at which [`NodeHealth::tick`] may be called.
const TICKS_MS: [DurationMs; 3] = [50, 125, 250];
/// How long a stall is shown after it ended.
const SHOWN_MS: DurationMs = 2_000;
/// Minimum interval between log lines about local connection errors, which affect all instances at
/// once.
const OWN_WANT_EVERY_MS: DurationMs = 10_000;

/// This node's stalls, its TILT state, and the PING latency that it measures.
#[derive(Debug)]
pub struct NodeHealth {
    stalls: StallDetector,
    /// Stalls that a tick has returned.
    returned: u64,
    /// `+tilt` was the last event.
    tilted: bool,
    own_want_logged_at: Option<Instant>,
    latency: Histogram,
}

impl NodeHealth {
    /// Creates the state of a healthy node. A pause longer than `stall_ms` is a stall.
    pub fn new(stall_ms: DurationMs, now: Instant) -> Self {
        Self {
            stalls: StallDetector::new(TICKS_MS[0], stall_ms, now),
            returned: 0,
            tilted: false,
            own_want_logged_at: None,
            latency: Histogram::default(),
        }
    }

    /// Records that the node is running. Returns the stalls since the last tick, and a `+tilt` or
    /// `-tilt` event if one is due.
    pub fn tick(&mut self, runtime_settings: &RuntimeSettings, now: Instant) -> (Vec<Stall>, Option<Event>) {
        if let Some(stall_ms) = runtime_settings.changed_ms(DebugPeriod::TiltTrigger) {
            self.stalls.configure(stall_ms);
        }
        let mut returned = self.returned;
        let stalls = self.observe(&mut returned, now);
        self.returned = returned;
        let entered = self.stalled_since(now).is_some();
        let event = (entered != self.tilted).then(|| Event::local(None, EventKind::Tilt { entered }));
        self.tilted = entered;
        (stalls, event)
    }

    /// Returns when the next tick is due. Up to one interval of a stall goes unnoticed, so the
    /// interval is at most a twentieth of the shortest down-after, and half of the stall threshold.
    pub fn schedule_tick(&mut self, shortest_down_after_ms: DurationMs, now: Instant) -> Instant {
        let limit_ms = (shortest_down_after_ms / 20).min(self.stalls.threshold_ms() / 2);
        let tick_ms = TICKS_MS.into_iter().rfind(|ms| *ms <= limit_ms).unwrap_or(TICKS_MS[0]);
        self.stalls.set_tick_ms(tick_ms);
        now.next_multiple_of(tick_ms)
    }

    /// Returns the stalls after the first `seen` ones, and advances `seen`. Every probe calls this
    /// before it judges: after a stall any task may run first, and would blame the pause on its
    /// instance.
    pub fn observe(&mut self, seen: &mut u64, now: Instant) -> Vec<Stall> {
        self.stalls.tick(now);
        let stalls = self.stalls.after(*seen).collect();
        *seen = self.stalls.count();
        stalls
    }

    pub fn stall_count(&self) -> u64 {
        self.stalls.count()
    }

    /// Returns the start of the last stall, for as long as it is reported (`sentinel_tilt`).
    pub fn stalled_since(&self, now: Instant) -> Option<Instant> {
        let stall = self.stalls.last()?;
        (now.since(stall.to) < SHOWN_MS).then_some(stall.from)
    }

    /// Records the round-trip time of a PING.
    pub(super) fn record_ping_latency(&mut self, ms: DurationMs) {
        self.latency.observe(ms);
    }

    /// Returns the histogram of PING round-trip times.
    pub fn latency(&self) -> Histogram {
        self.latency
    }

    /// Records that this node cannot open a connection. Returns whether to log it.
    pub(super) fn on_local_error(&mut self, now: Instant) -> bool {
        let logs = self.own_want_logged_at.is_none_or(|at| now.since(at) >= OWN_WANT_EVERY_MS);
        if logs {
            self.own_want_logged_at = Some(now);
        }
        logs
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::runtime_settings::RuntimeSetting;

    use super::*;

    fn tilts(health: &mut NodeHealth, settings: &RuntimeSettings, now: u64) -> (usize, Option<bool>) {
        let (stalls, event) = health.tick(settings, Instant(now));
        let entered = event.map(|event| matches!(event.kind, EventKind::Tilt { entered: true }));
        (stalls.len(), entered)
    }

    #[test]
    fn a_stall_is_returned_once_and_shown_for_two_seconds() {
        let settings = RuntimeSettings::default();
        let mut health = NodeHealth::new(500, Instant(10_000));
        assert_eq!(tilts(&mut health, &settings, 10_050), (0, None));
        assert_eq!(tilts(&mut health, &settings, 12_000), (1, Some(true)));
        assert_eq!(health.stalled_since(Instant(12_000)), Some(Instant(10_100)));
        for now in (12_050..14_000).step_by(50) {
            assert_eq!(tilts(&mut health, &settings, now), (0, None));
        }
        assert_eq!(tilts(&mut health, &settings, 14_000), (0, Some(false)));
    }

    #[test]
    fn ticks_are_rare_unless_a_short_pause_matters() {
        let next_tick = |stall_ms, down_after_ms| {
            let mut health = NodeHealth::new(stall_ms, Instant(10_000));
            let due = health.schedule_tick(down_after_ms, Instant(10_000));
            let late = due.plus(stall_ms);
            assert_eq!(tilts(&mut health, &RuntimeSettings::default(), late.0), (0, None));
            due.since(Instant(10_000))
        };
        assert_eq!(next_tick(500, 30_000), 250);
        assert_eq!(next_tick(500, 3_000), 125);
        assert_eq!(next_tick(500, 1_000), 50);
        assert_eq!(next_tick(100, 30_000), 50);
        assert_eq!(next_tick(500, 100), 50);
    }

    #[test]
    fn a_stall_that_a_probe_noticed_first_is_returned_all_the_same() {
        let settings = RuntimeSettings::default();
        let mut health = NodeHealth::new(500, Instant(10_000));
        let (mut one, mut other) = (0, 0);
        assert_eq!(health.observe(&mut one, Instant(12_000)).len(), 1);
        assert_eq!(health.observe(&mut one, Instant(12_001)).len(), 0);
        assert_eq!(health.observe(&mut other, Instant(12_001)).len(), 1);
        assert_eq!(tilts(&mut health, &settings, 12_002), (1, Some(true)));
    }

    #[test]
    fn another_tilt_trigger_counts_from_the_next_tick_on() {
        let mut settings = RuntimeSettings::default();
        settings.set(RuntimeSetting::Period(DebugPeriod::TiltTrigger, 5_000));
        let mut health = NodeHealth::new(500, Instant(10_000));
        assert_eq!(tilts(&mut health, &settings, 10_050), (0, None));
        assert_eq!(tilts(&mut health, &settings, 14_000), (0, None));
    }

    #[test]
    fn that_no_connection_can_be_opened_is_logged_now_and_then() {
        let mut health = NodeHealth::new(500, Instant(10_000));
        let logged = [10_000, 10_001, 19_999, 20_000, 20_001].map(|now| health.on_local_error(Instant(now)));
        assert_eq!(logged, [true, false, false, true, false]);
    }
}
