//! Tests of the runner with a toy simulator: each way in which a sweep must fail.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::sweep::Sweep;
use super::{History, Run, Seeds, Simulator};
use crate::panics;
use crate::record::{Coverage, Story};

pub(super) const TESTS: &[(&str, fn())] = &[
    ("a sweep runs all its seeds", all_seeds),
    ("a sweep that times out fails", timeout),
    ("a sweep that misses a goal fails", missed_goal),
    ("a long sweep must reach the rare goals", rare_goal),
    ("a panic fails its seed", panicking_seed),
    ("a replay that differs fails", nondeterminism),
    ("a history fails unless it ends as expected", history),
];

const REACHES_COMMON: u64 = 7;
const REACHES_RARE: u64 = 150;
const PANICS: u64 = 1_000;
const DIFFERS: u64 = 2_000;

const TOY: Simulator = Simulator {
    name: "toy",
    command: "toy",
    regression_seeds: &[77, 88],
    seeds: 10,
    goals: || vec!["common", "rare"],
    rare_goals: &["rare"],
    shares: &[],
    long_sweep: 100,
    run,
    histories: &[],
};

fn run(seed: u64, _: Story) -> Run {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let mut coverage = Coverage::default();
    coverage.add("common", u64::from(seed == REACHES_COMMON));
    coverage.add("rare", u64::from(seed == REACHES_RARE));
    Run {
        result: panics::catch(|| if seed == PANICS { panic!("boom") } else { Ok(()) }),
        coverage,
        story: Vec::new(),
        fingerprint: Vec::from_iter((seed == DIFFERS).then(|| RUNS.fetch_add(1, Ordering::Relaxed))),
    }
}

fn verdict(sweep: &Sweep) -> Result<(), String> {
    sweep.judge(&sweep.run())
}

fn verdict_of(range: &str) -> Result<(), String> {
    verdict(&Sweep::new(&TOY, Seeds::parse(range)?))
}

fn all_seeds() {
    let sweep = Sweep::fixed(&TOY);
    let report = sweep.run();
    assert_eq!((report.seeds_run, sweep.judge(&report)), (12, Ok(())));
    assert_eq!(verdict_of("5..4").unwrap_err(), "the range is empty");
}

fn timeout() {
    let mut sweep = Sweep::fixed(&TOY);
    sweep.timeout = Duration::ZERO;
    assert_eq!(verdict(&sweep).unwrap_err(), "only 0 of 12 seeds ran");
}

fn missed_goal() {
    let shorter = Simulator { seeds: REACHES_COMMON - 1, ..TOY };
    assert!(verdict(&Sweep::fixed(&shorter)).unwrap_err().contains("common"));
}

fn rare_goal() {
    assert_eq!(verdict_of("1..99"), Ok(()));
    assert!(verdict_of("1..100").unwrap_err().contains("rare"));
    assert_eq!(verdict_of("1..150"), Ok(()));
}

fn panicking_seed() {
    let why = verdict_of("990..1010").unwrap_err();
    assert!(why.contains("toy --seed 1000: panicked") && why.contains("boom"), "{why}");
}

fn history() {
    let surprise = |fails_with, run| History { name: "toy", fails_with, run }.surprise().map(|(timing, _)| timing);
    let always: fn(u64, Story) -> Run = |_, story| run(PANICS, story);
    assert_eq!(surprise(Some("panicked"), always), None);
    assert_eq!(surprise(Some("another invariant"), always), Some(1));
    assert_eq!(surprise(None, always), Some(1));
    assert_eq!(surprise(Some("panicked"), |timing, story| run(PANICS - 1 + timing, story)), Some(2));
    assert_eq!(surprise(None, run), None);
}

fn nondeterminism() {
    assert_eq!(TOY.run_and_replay(1).result, Ok(()));
    let why = TOY.run_and_replay(DIFFERS).result.unwrap_err();
    assert!(why.starts_with("not deterministic"), "{why}");
}
