//! The simulator of merges: that of groups, with a pool that an operator merges and splits in turn while clients write through proxies.
//! Faults strike at random times, and right after the steps of a merge.

use cfgserver_test_support::chance::Chance;

use crate::faults::{MERGE_KINDS, Mode, merge_steps};
use crate::groups;
use crate::invariants::{Invariants, MERGE_SITUATIONS};
use crate::runner::Simulator;
use crate::settings::Settings;
use crate::world::Simulation;

pub(crate) const SIMULATOR: Simulator = Simulator {
    name: "merges",
    command: "scripts/sim --merges",
    // They reach goals that the first seeds miss. In 152, a replica of the source restarts before it is detached; in 32, its primary.
    // In 105, an emptied instance restarts when a split is about to use it again. In 294, a split's former primary misses its detachment.
    regression_seeds: &[21, 29, 31, 32, 105, 152, 294],
    seeds: 16,
    goals,
    rare_goals: &[],
    shares: &[],
    long_sweep: 2_000,
    run: |seed, story| {
        // A merge waits for all instances of its groups, so none fails for good.
        let mode = if Mode::of(seed) == Mode::Beyond { Mode::Beyond } else { Mode::Inside };
        let mut chance = Chance::new(seed);
        groups::run(Simulation::new(Settings::draw_for_merges(&mut chance, mode), chance, story))
    },
    histories: &[],
};

fn goals() -> Vec<&'static str> {
    let situations = [
        "agent: cannot restart the proxy",
        "fault: order delivered late",
        "merge: a change of keys is delayed",
        "merge: a delayed change finds its connection closed",
        "merge: the operator withdraws it",
        "order: take back",
        "order: unpause",
    ];
    let faults = MERGE_KINDS.iter().map(|(_, name)| *name);
    let rules = Invariants::about_merges().names();
    let mut goals: Vec<&str> =
        faults.chain(merge_steps()).chain(situations).chain(MERGE_SITUATIONS).chain(rules).collect();
    goals.sort_unstable();
    goals.dedup();
    goals
}
