//! Runs many seeds. A sweep passes only if all its seeds ran, none failed, and it reached its goals.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::sync::Mutex;
use std::time::Duration;

use super::progress::Progress;
use super::{Run, Seeds, Share, Simulator};
use crate::record::Story;

/// Names a file to which each sweep appends its summary, for the report of `scripts/test`.
const SUMMARY_FILE: &str = "CFGSERVER_TEST_SWEEPS";
/// How many failing seeds a report lists.
const FAILURES_LISTED: usize = 200;
/// How many of the last events of the first failing seed a report shows.
const EVENTS_SHOWN: usize = 80;

pub(super) struct Sweep<'a> {
    simulator: &'a Simulator,
    seeds: Seeds,
    /// The situations that this sweep must reach.
    goals: Vec<&'static str>,
    /// Seeds that have not started by then do not run, and the sweep fails.
    pub(super) timeout: Duration,
    pub(super) keep_going: bool,
    pub(super) checks_determinism: bool,
    pub(super) keeps_digests: bool,
}

pub(super) struct Report {
    pub(super) seeds_run: u64,
    /// For each situation, the number of seeds that reached it, and one of them.
    pub(super) reached: BTreeMap<&'static str, (u64, u64)>,
    /// The digest of each seed, if the sweep keeps them.
    pub(super) digests: BTreeMap<u64, u64>,
    failures: Vec<(u64, String)>,
    progress: Progress,
}

impl Report {
    fn add(&mut self, seed: u64, run: Run) {
        self.seeds_run += 1;
        for situation in run.coverage.reached() {
            self.reached.entry(situation).or_insert((0, seed)).0 += 1;
        }
        self.failures.extend(run.result.err().map(|why| (seed, why)));
    }
}

impl<'a> Sweep<'a> {
    /// The sweep of the test suite.
    pub(super) fn fixed(simulator: &'a Simulator) -> Self {
        let mut goals = (simulator.goals)();
        goals.retain(|goal| !simulator.rare_goals.contains(goal));
        Self { goals, ..Self::new(simulator, simulator.fixed_seeds()) }
    }

    pub(super) fn new(simulator: &'a Simulator, seeds: Seeds) -> Self {
        let is_long = seeds.count() >= simulator.long_sweep;
        Self {
            simulator,
            seeds,
            goals: if is_long { (simulator.goals)() } else { Vec::new() },
            timeout: Duration::MAX,
            keep_going: false,
            checks_determinism: false,
            keeps_digests: false,
        }
    }

    pub(super) fn run(&self) -> Report {
        let pending = Mutex::new(self.seeds.iter());
        let report = Mutex::new(Report {
            seeds_run: 0,
            reached: BTreeMap::new(),
            digests: BTreeMap::new(),
            failures: Vec::new(),
            progress: Progress::start(),
        });
        let next = || {
            let report = &mut *report.lock().unwrap();
            (report.progress).report(report.seeds_run, self.seeds.count(), &report.failures);
            let continues = (self.keep_going || report.failures.is_empty()) && report.progress.elapsed() < self.timeout;
            pending.lock().unwrap().next().filter(|_| continues)
        };
        std::thread::scope(|scope| {
            for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
                let work = || {
                    while let Some(seed) = next() {
                        let run = self.run_seed(seed);
                        let mut report = report.lock().unwrap();
                        if self.keeps_digests {
                            report.digests.insert(seed, run.fingerprint[0]);
                        }
                        report.add(seed, run);
                    }
                };
                super::simulation_thread().spawn_scoped(scope, work).unwrap();
            }
        });
        let mut report = report.into_inner().unwrap();
        report.failures.sort();
        report
    }

    fn run_seed(&self, seed: u64) -> Run {
        if self.checks_determinism {
            self.simulator.run_and_replay(seed)
        } else {
            (self.simulator.run)(seed, Story::default())
        }
    }

    /// Prints the number of seeds that ran, and of goals that they reached.
    pub(super) fn print_summary(&self, report: &Report) {
        let line = format!(
            "{}: {} of {} seeds ran, {} failed, {} of {} required situations reached, {:.1?}\n",
            self.simulator.name,
            report.seeds_run,
            self.seeds.count(),
            report.failures.len(),
            self.goals.len() - self.missed_goals(report).len(),
            self.goals.len(),
            report.progress.elapsed(),
        );
        print!("{line}");
        if let Some(path) = std::env::var_os(SUMMARY_FILE) {
            let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
            file.write_all(line.as_bytes()).unwrap();
        }
    }

    pub(super) fn judge(&self, report: &Report) -> Result<(), String> {
        if !report.failures.is_empty() {
            return Err(self.explain(&report.failures));
        }
        if report.seeds_run < self.seeds.count() {
            return Err(format!("only {} of {} seeds ran", report.seeds_run, self.seeds.count()));
        }
        let missed = self.missed_goals(report);
        if !missed.is_empty() {
            return Err(format!("no seed reached {missed:#?}"));
        }
        let seeds = |situation| report.reached.get(situation).map_or(0, |(seeds, _)| *seeds);
        for Share { part, whole, one_in } in self.simulator.shares.iter().filter(|_| !self.goals.is_empty()) {
            if seeds(part) * one_in < seeds(whole) {
                return Err(format!("only {} of {} seeds reached {part:?}", seeds(part), seeds(whole)));
            }
        }
        Ok(())
    }

    fn missed_goals(&self, report: &Report) -> Vec<&'static str> {
        let goals = self.goals.iter().copied();
        goals.filter(|goal| !report.reached.contains_key(goal)).collect()
    }

    /// The last events of the first failure, the failures per invariant, and the commands that replay them.
    fn explain(&self, failures: &[(u64, String)]) -> String {
        let mut lines = (self.simulator.run)(failures[0].0, Story::kept()).story;
        lines.drain(..lines.len().saturating_sub(EVENTS_SHOWN));
        let mut by_invariant: BTreeMap<&str, u64> = BTreeMap::new();
        for (_, why) in failures {
            *by_invariant.entry(why.split(':').next().unwrap_or(why)).or_default() += 1;
        }
        for (invariant, count) in by_invariant {
            lines.push(format!("{count:>8} failures: {invariant}"));
        }
        for (seed, why) in failures.iter().take(FAILURES_LISTED) {
            lines.push(format!("FAILED: {} --seed {seed}: {why}", self.simulator.command));
        }
        lines.join("\n")
    }
}

/// The first of these seeds that fails, and why.
#[cfg(feature = "mutations")]
pub(crate) fn first_failure(simulator: &Simulator, seeds: std::ops::RangeInclusive<u64>) -> Option<(u64, String)> {
    let report = Sweep::new(simulator, Seeds::new(&[], seeds)).run();
    report.failures.into_iter().next()
}
