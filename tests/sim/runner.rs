//! The runner of all simulators: replays one seed, or sweeps many.
//!
//! ```text
//! sweep         runs seeds on several threads, and judges the result      seeds      which seeds a sweep runs
//! command_line  the options of scripts/sim                                progress   reports during a long sweep
//! trials        the fixed sweeps and histories as tests                   self_test  shows that a sweep can fail
//! history       a scripted history, and how it must end
//! ```

pub(crate) mod command_line;
mod history;
mod progress;
mod seeds;
mod self_test;
mod sweep;
pub(crate) mod trials;

pub(crate) use history::History;
use seeds::Seeds;
#[cfg(feature = "mutations")]
pub(crate) use sweep::first_failure;

use crate::record::{Coverage, Story};

/// A thread that can run any simulator. `full` nests whole nodes in one stack, and in the test build their frames are large.
fn simulation_thread() -> std::thread::Builder {
    std::thread::Builder::new().stack_size(16 << 20)
}

/// What the runner needs to know about a simulator.
pub(crate) struct Simulator {
    /// Its name in tests and in the manual.
    pub(crate) name: &'static str,
    /// The command that runs it.
    pub(crate) command: &'static str,
    /// Seeds that once found a bug, or that reach a goal which few others do. The fixed sweep starts with them.
    pub(crate) regression_seeds: &'static [u64],
    /// The fixed sweep continues with the seeds from 1 to this.
    pub(crate) seeds: u64,
    /// The situations that the simulator is meant to reach, by their coverage marks.
    pub(crate) goals: fn() -> Vec<&'static str>,
    /// Goals that are too rare for the fixed sweep.
    pub(crate) rare_goals: &'static [&'static str],
    /// Situations that must be frequent, in any sweep that has goals.
    pub(crate) shares: &'static [Share],
    /// Any sweep of at least this many seeds must reach all goals, including the rare ones.
    pub(crate) long_sweep: u64,
    pub(crate) run: fn(u64, Story) -> Run,
    pub(crate) histories: &'static [History],
}

/// At least one in so many of the seeds that reach `whole` must reach `part`.
pub(crate) struct Share {
    pub(crate) part: &'static str,
    pub(crate) whole: &'static str,
    pub(crate) one_in: u64,
}

/// The outcome of one seed.
pub(crate) struct Run {
    /// The violated invariant, if any.
    pub(crate) result: Result<(), String>,
    pub(crate) coverage: Coverage,
    /// The event log; empty unless the run was given a story that is kept.
    pub(crate) story: Vec<String>,
    /// Values that depend on the whole run, but not on whether its story is kept. `--digest` prints the first.
    pub(crate) fingerprint: Vec<u64>,
}

impl Simulator {
    fn fixed_seeds(&self) -> Seeds {
        // An expected failure runs as a test of its own.
        let failing = trials::failing_seeds(self).iter().map(|(_, seed, _)| *seed);
        Seeds::new(self.regression_seeds, 1..=self.seeds).without(failing)
    }

    /// Runs a seed, and fails it unless replays are identical to that run and to each other.
    fn run_and_replay(&self, seed: u64) -> Run {
        let [silent, mut first, second] =
            [Story::default(), Story::kept(), Story::kept()].map(|story| (self.run)(seed, story));
        let is_same = |other: &Run| {
            (&other.result, &other.fingerprint, &other.coverage.marks)
                == (&first.result, &first.fingerprint, &first.coverage.marks)
        };
        if !is_same(&silent) || !is_same(&second) || first.story != second.story {
            let lines = first.story.iter().zip(&second.story).find(|(one, other)| one != other);
            first.result = Err(format!("not deterministic: first differing events {lines:?}"));
        }
        first
    }
}
