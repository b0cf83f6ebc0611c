//! The simulator of confirmed writes: one group with `confirming-replicas`, whose clients follow each write with `WAIT`, under partitions,
//! crashes, power cuts, leader changes, late orders, switchovers and drains. The seed picks one of the three [modes](Mode).

use crate::clients::ADVICE_FOLLOWED;
use crate::faults::{CONFIRMED_WRITES_KINDS, Mode, PRIMARY_RESTARTS_INSIDE};
use crate::groups;
use crate::invariants::{Invariants, RECOVERIES};
use crate::runner::{Share, Simulator};
use crate::settings::Settings;
use crate::world::Simulation;

pub(crate) const SIMULATOR: Simulator = Simulator {
    name: "confirmed_writes",
    command: "scripts/sim --confirmed-writes",
    regression_seeds: &[],
    seeds: 240,
    goals,
    rare_goals: &[],
    shares: &[Share { part: PRIMARY_RESTARTS_INSIDE, whole: Mode::Inside.name(), one_in: 3 }],
    long_sweep: 60_000,
    run: |seed, story| groups::run(Simulation::draw(seed, Settings::draw_for_confirmed_writes, story)),
    histories: &[],
};

fn goals() -> Vec<&'static str> {
    let situations = [
        "commit: open, automatic",
        "commit: open, coordinated",
        "fault: hosts are lost for good",
        "fault: order delivered late",
        "order: disconnect",
        "order: require no replica",
        "order: require replicas",
        "order: save the start fence",
        "run: reports an exit",
        "run: starts detached",
        "the budget of restarts is renewed",
        ADVICE_FOLLOWED,
    ];
    let faults = CONFIRMED_WRITES_KINDS.iter().map(|(_, name)| *name);
    let mut goals = Vec::from_iter(
        faults.chain(situations).chain(RECOVERIES).chain(Invariants::about_confirmed_writes(Mode::Inside).names()),
    );
    goals.sort_unstable();
    goals.dedup();
    goals
}
