//! The simulator of workloads: that of groups, with queues, expiring keys, instances without persistence, host names whose addresses are
//! reused, and restores of the nodes from a backup. The seed picks one of the three [modes](Mode).

use crate::clients::{HELD_ATTACHED, HELD_PROMOTED, WAIT_ENDED};
use crate::faults::{GROUP_RESTART_KINDS, HISTORIES, Mode, PRIMARY_RESTARTS_INSIDE, WORKLOAD_KINDS};
use crate::groups;
use crate::invariants::{ACCEPTED_LOSS, Invariants, MEMBER_IS_HELD, WAITS_FOR_DISK};
use crate::runner::{Share, Simulator};
use crate::settings::Settings;
use crate::world::Simulation;

pub(crate) const SIMULATOR: Simulator = Simulator {
    name: "workloads",
    command: "scripts/sim --workloads",
    regression_seeds: &[],
    seeds: 540,
    goals,
    rare_goals: &[],
    shares: &[Share { part: PRIMARY_RESTARTS_INSIDE, whole: Mode::Inside.name(), one_in: 3 }],
    long_sweep: 60_000,
    run: |seed, story| {
        // These seeds are beyond the model, which allows no more than one restart at a time.
        let draw = match seed % 6 {
            2 => Settings::draw_for_group_restarts,
            _ => Settings::draw_for_workloads,
        };
        groups::run(Simulation::draw(seed, draw, story))
    },
    histories: HISTORIES,
};

fn goals() -> Vec<&'static str> {
    let situations = [
        ACCEPTED_LOSS,
        HELD_ATTACHED,
        HELD_PROMOTED,
        MEMBER_IS_HELD,
        WAITS_FOR_DISK,
        WAIT_ENDED,
        "a full resync is delayed",
        "a last copy is overwritten",
        "a save point is due",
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
    let faults = WORKLOAD_KINDS.iter().chain(GROUP_RESTART_KINDS).map(|(_, name)| *name);
    let mut goals: Vec<&str> = faults.chain(situations).chain(Invariants::about_data().names()).collect();
    goals.sort_unstable();
    goals.dedup();
    goals
}
