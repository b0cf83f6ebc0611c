//! The meaning of down-after, judged by how long the instance really was away.

use std::ops::Range;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    /// Connections stay open, and the kernel acknowledges requests, which then wait.
    Hung,
    /// Nothing arrives.
    HostLost,
    /// Every request is rejected with `-BUSY`.
    Script,
    /// Connections are closed and refused.
    Killed,
}

/// A probe, and an instance whose replies take a millisecond.
struct Scene {
    bench: Bench,
    port: usize,
    open: [bool; 2],
    unanswered: Vec<(ConnectionSlot, ProbeRequest)>,
    /// When each connection's last request was acknowledged; `None` if it was not.
    acknowledged_at: [Option<Instant>; 2],
}

impl Scene {
    /// Starts with an instance that has been healthy for `healthy_ms`.
    fn new(port: usize, level: ProbeLevel, down_after_ms: DurationMs, healthy_ms: DurationMs) -> Self {
        Self::with_settings(port, level, &[Setting::DownAfterMs(down_after_ms)], healthy_ms)
    }

    /// The same with the timings of `cfgserver init`.
    fn of_init(port: usize, level: ProbeLevel, healthy_ms: DurationMs) -> Self {
        let settings = [Setting::DownAfterMs(5_000), Setting::BusyDownAfterMs(30_000)];
        Self::with_settings(port, level, &settings, healthy_ms)
    }

    fn with_settings(port: usize, level: ProbeLevel, settings: &[Setting], healthy_ms: DurationMs) -> Self {
        let mut bench = Bench::new(port, group(settings));
        bench.follow(|context| (context.levels.primary, context.levels.replicas) = (level, level));
        bench.run(healthy_ms, well(port));
        Self { bench, port, open: [true, false], unanswered: Vec::new(), acknowledged_at: [None; 2] }
    }

    /// Returns after how many milliseconds the instance is first Down, if that happens within `limit_ms`.
    fn down_at(&mut self, outage: Outage, away_ms: u64, node_paused: &Range<u64>, limit_ms: u64) -> Option<u64> {
        let start = self.bench.now;
        (0..limit_ms).filter(|ms| !node_paused.contains(ms)).find(|ms| {
            self.step(start.plus(*ms), (*ms < away_ms).then_some(outage));
            self.bench.verdict().is_down()
        })
    }

    /// Runs one millisecond. The timer comes before the replies, which is the worse order.
    fn step(&mut self, now: Instant, outage: Option<Outage>) {
        self.bench.now = now;
        self.bench.health.tick(&self.bench.runtime_settings, now);
        let was_down = self.bench.verdict().is_down();
        if now >= self.bench.wake {
            self.bench.handle(ProbeEvent::Time);
        }
        if self.bench.verdict().is_down() && !was_down {
            return;
        }
        match outage {
            Some(Outage::Hung | Outage::HostLost) => {}
            Some(Outage::Killed) => {
                for slot in [A, B] {
                    if self.open[slot as usize] {
                        self.end(slot, ConnectionFailureKind::Closed);
                    }
                }
            }
            Some(Outage::Script) => self.answer(|_, _| Some(Reply::error("BUSY Redis is busy running a script."))),
            None => self.answer(well(self.port)),
        }
        while let Some(action) = self.bench.wanted.pop_front() {
            match action {
                ProbeAction::Connect { slot, .. } if outage == Some(Outage::Killed) => {
                    self.end(slot, ConnectionFailureKind::Refused);
                }
                ProbeAction::Connect { .. } if outage == Some(Outage::HostLost) => {}
                ProbeAction::Connect { slot, .. } => {
                    self.close(slot);
                    self.open[slot as usize] = true;
                    self.bench.handle(ProbeEvent::Connected(slot));
                }
                ProbeAction::Close(slot) => self.close(slot),
                ProbeAction::Send(slot, request) if self.open[slot as usize] => {
                    self.unanswered.push((slot, request));
                    self.acknowledged_at[slot as usize] = (outage != Some(Outage::HostLost)).then_some(now.plus(1));
                }
                ProbeAction::CheckAcknowledged(slot) => {
                    if let Some(at) = self.acknowledged_at[slot as usize].filter(|at| *at <= now) {
                        self.bench.handle(ProbeEvent::Acknowledged(slot, at));
                    }
                }
                _ => {}
            }
        }
    }

    fn answer(&mut self, reply: impl Fn(ConnectionSlot, ProbeRequest) -> Option<Reply>) {
        for (slot, request) in std::mem::take(&mut self.unanswered) {
            if !self.bench.wanted.contains(&ProbeAction::Close(slot)) {
                let reply = reply(slot, request).unwrap();
                self.bench.handle(ProbeEvent::Answered(slot, request, &reply));
            }
        }
    }

    fn close(&mut self, slot: ConnectionSlot) {
        self.open[slot as usize] = false;
        self.unanswered.retain(|(asked, _)| *asked != slot);
    }

    fn end(&mut self, slot: ConnectionSlot, kind: ConnectionFailureKind) {
        self.close(slot);
        let text = "lost".to_owned();
        self.bench.handle(ProbeEvent::Ended(slot, ConnectionFailure { kind, text }));
    }
}

fn outages() -> impl Strategy<Value = Outage> {
    select(vec![Outage::Hung, Outage::HostLost, Outage::Script, Outage::Killed])
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(256)
    })]

    #[test]
    fn an_outage_shorter_than_down_after_is_never_a_down_verdict(
        port in 1..=2_usize,
        level in select(vec![ProbeLevel::Calm, ProbeLevel::Sparse, ProbeLevel::Distant, ProbeLevel::Remote]),
        down_after_ms in select(vec![400, 400, 1_000, 1_000, 3_000, 12_000_u64]),
        healthy_ms in 1_000..4_000_u64,
        outage in outages(),
        away_percent in select(vec![0, 50, 99, 99, 99_u64]),
        pause_percent in 0..120_u64,
        pause_ms in prop_oneof![Just(0), 0..550_u64, 0..2_000_u64],
    ) {
        let mut scene = Scene::new(port, level, down_after_ms, healthy_ms);
        let paused_at = down_after_ms * pause_percent / 100;
        let (away_ms, limit_ms) = (down_after_ms * away_percent / 100, down_after_ms * 3 / 2 + pause_ms);
        prop_assert_eq!(scene.down_at(outage, away_ms, &(paused_at..paused_at + pause_ms), limit_ms), None);
    }

    #[test]
    fn a_lost_primary_is_down_soon_after_down_after(
        (level, hung_percent) in select(vec![(ProbeLevel::Calm, 110), (ProbeLevel::Sparse, 120_u64)]),
        down_after_ms in select(vec![500, 1_000, 3_000_u64]),
        healthy_ms in 1_000..4_000_u64,
        outage in outages(),
    ) {
        let mut scene = Scene::new(1, level, down_after_ms, healthy_ms);
        let down_ms = scene.down_at(outage, u64::MAX, &(0..0), 2 * down_after_ms).unwrap();
        let percent = if outage == Outage::Killed { 100 } else { hung_percent };
        prop_assert!((down_after_ms..=down_after_ms * percent / 100 + 1).contains(&down_ms), "{down_ms} ms");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(48)
    })]

    #[test]
    fn a_busy_primary_is_down_after_its_own_time_and_no_sooner(
        level in select(vec![ProbeLevel::Calm, ProbeLevel::Sparse]),
        healthy_ms in 1_000..4_000_u64,
        outage in select(vec![Outage::Hung, Outage::Script]),
        paused_at in 0..25_000_u64,
        pause_ms in prop_oneof![Just(0), 0..550_u64, 0..8_000_u64],
    ) {
        let mut scene = Scene::of_init(1, level, healthy_ms);
        let down_ms = scene.down_at(outage, u64::MAX, &(paused_at..paused_at + pause_ms), 60_000).unwrap();
        prop_assert!((30_000..=31_001 + pause_ms).contains(&down_ms), "{down_ms} ms");
    }

    #[test]
    fn a_lost_host_is_down_after_down_after_however_long_its_primary_was_busy(
        healthy_ms in 1_000..4_000_u64,
        busy_ms in prop_oneof![Just(0), 2_000..20_000_u64],
    ) {
        let mut scene = Scene::of_init(1, ProbeLevel::Calm, healthy_ms);
        prop_assert_eq!(scene.down_at(Outage::Hung, u64::MAX, &(0..0), busy_ms), None);
        let down_ms = scene.down_at(Outage::HostLost, u64::MAX, &(0..0), 60_000).unwrap();
        // The last acknowledgement may be one PING interval old.
        let earliest_ms = if busy_ms == 0 { 5_000 } else { 4_500 };
        prop_assert!((earliest_ms..=5_501).contains(&down_ms), "{down_ms} ms");
    }
}

#[test]
fn a_primary_that_is_busy_again_and_again_stays_up() {
    for outage in [Outage::Hung, Outage::Script] {
        let mut scene = Scene::of_init(1, ProbeLevel::Calm, 2_000);
        for _ in 0..3 {
            assert_eq!(scene.down_at(outage, 29_000, &(0..0), 30_000), None, "{outage:?}");
        }
    }
}

#[test]
fn a_busy_primary_is_up_again_after_an_outage_of_the_network() {
    let mut scene = Scene::of_init(1, ProbeLevel::Calm, 2_000);
    assert_eq!(scene.down_at(Outage::Hung, u64::MAX, &(0..0), 2_000), None);
    let start = scene.bench.now;
    for ms in 0..12_000 {
        let outage = if ms < 9_000 { Outage::HostLost } else { Outage::Hung };
        scene.step(start.plus(ms), Some(outage));
        assert!(ms != 8_999 || scene.bench.verdict().is_down());
    }
    assert_eq!(scene.bench.verdict(), Verdict::Up);
}

#[test]
fn a_busy_replica_gets_no_extra_time() {
    let mut scene = Scene::of_init(2, ProbeLevel::Calm, 2_000);
    assert!(scene.down_at(Outage::Hung, u64::MAX, &(0..0), 6_100).is_some());
}
