//! The simulator of workloads: that of groups, with queues, expiring keys, instances without persistence, host names whose addresses are
//! reused, and restores of the nodes from a backup. The seed picks one of the three [modes](Mode).

use crate::faults::{HISTORIES, Mode, PRIMARY_RESTARTS_INSIDE, WORKLOAD_KINDS};
use crate::groups;
use crate::invariants::Invariants;
use crate::runner::{Share, Simulator};
use crate::settings::Settings;
use crate::world::Simulation;

pub(crate) const SIMULATOR: Simulator = Simulator {
    name: "workloads",
    command: "scripts/sim --workloads",
    regression_seeds: &[],
    seeds: 450,
    goals,
    rare_goals: &[],
    shares: &[Share { part: PRIMARY_RESTARTS_INSIDE, whole: Mode::Inside.name(), one_in: 3 }],
    long_sweep: 60_000,
    run: |seed, story| groups::run(Simulation::draw(seed, Settings::draw_for_workloads, story)),
    histories: HISTORIES,
};

fn goals() -> Vec<&'static str> {
    let situations = [
        "a last copy is overwritten",
        "address: new",
        "address: of another instance",
        "commit: open, automatic",
        "commit: open, emptied",
        "commit: quarantine",
        "commit: repaired master",
        "fault: a load of minutes",
        "fault: hosts are lost for good",
        "run: starts a primary",
        "run: starts a replica",
        "run: starts detached",
        "run: waits",
        "the budget of restarts is renewed",
    ];
    let faults = WORKLOAD_KINDS.iter().map(|(_, name)| *name);
    let mut goals: Vec<&str> = faults.chain(situations).chain(Invariants::about_data().names()).collect();
    goals.sort_unstable();
    goals.dedup();
    goals
}
