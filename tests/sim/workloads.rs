//! The simulator of workloads: that of groups, with queues, expiring keys, instances without persistence, host names whose addresses are
//! reused, and restores of the nodes from a backup.

use crate::faults::WORKLOAD_KINDS;
use crate::groups;
use crate::invariants::Invariants;
use crate::runner::Simulator;
use crate::settings::Settings;
use crate::world::Simulation;

pub(crate) const SIMULATOR: Simulator = Simulator {
    name: "workloads",
    command: "scripts/sim --workloads",
    regression_seeds: &[
        11_008_300,
        11_019_161,
        9_001_840,
        9_006_118,
        9_008_836,
        71_717,
        1_160_482_123_000_003_484,
        1_160_482_123_000_013_988,
        6_001_835,
        6_004_558,
        6_011_444,
        7_004_275,
        7_011_200,
        7_016_757,
        3_461_216_935_000_000_916,
        3_461_216_935_000_019_062,
        774_113_405_000_007_063,
        774_113_405_000_007_624,
        1_137,
        2_873,
        42_738,
        44_351,
        48_933,
        66_124,
        1_160_482_123_000_003_240,
        21_666,
        23_680,
        30_025,
        5_815,
        801_757,
        607_747,
        913_478,
        774_113_405_000_006_775,
        915_196,
        919_049,
        3_461_216_935_000_012_254,
        3_461_216_935_000_016_339,
        604_431,
        613_443,
        700_073,
        708_554,
        711_381,
        808_104,
        808_486,
        100_470,
        100_481,
        100_819,
        101_364,
        106_060,
        106_460,
        109_062,
        110_477,
        110_685,
        113_552,
        117_791,
        119_445,
        208_984,
        216_004,
        216_172,
        219_835,
        303_717,
        310_582,
        317_309,
        400_561,
        408_053,
        413_861,
        419_155,
        506_232,
        800_595,
    ],
    seeds: 150,
    goals,
    rare_goals: &[],
    shares: &[],
    long_sweep: 20_000,
    run: |seed, story| groups::run(Simulation::new(seed, Settings::draw_for_workloads, story)),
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
        "run: starts a primary",
        "run: starts a replica",
        "run: starts detached",
        "run: waits",
    ];
    let faults = WORKLOAD_KINDS.iter().map(|(_, name)| *name);
    let mut goals: Vec<&str> = faults
        .chain(situations)
        .chain(Invariants::about_data().names())
        .collect();
    goals.sort_unstable();
    goals.dedup();
    goals
}
