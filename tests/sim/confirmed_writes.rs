//! The simulator of confirmed writes: one group with `confirming-replicas`, whose clients follow each write with `WAIT`, under partitions,
//! crashes, leader changes, late orders, switchovers, drains and restores.

use crate::faults::CONFIRMED_WRITES_KINDS;
use crate::groups;
use crate::invariants::Invariants;
use crate::runner::Simulator;
use crate::settings::Settings;
use crate::world::Simulation;

pub(crate) const SIMULATOR: Simulator = Simulator {
    name: "confirmed_writes",
    command: "scripts/sim --confirmed-writes",
    regression_seeds: &[
        7_000_015,
        7_000_030,
        7_000_285,
        7_001_072,
        7_001_378,
        7_001_635,
        7_001_648,
        7_002_812,
        7_004_405,
        7_004_880,
        7_005_136,
        7_005_223,
        7_005_368,
        7_006_542,
        7_008_406,
        7_010_887,
        7_011_063,
        7_016_523,
        7_020_006,
        7_021_230,
        7_032_584,
        7_038_770,
        7_050_789,
        8_200_979,
        2_494_009_890_000_009_069,
        2_494_009_890_000_014_397,
        2_494_009_890_000_017_060,
        238_241_855_000_003_012,
        2_943_380_972_000_002_240,
        399_843_478_000_007_703,
        399_843_478_000_008_476,
        1_477_334_207_000_013_913,
        1_477_334_207_000_006_521,
        1_096_772_426_000_018_459,
        3_056_926_329_000_013_786,
        844_346_117_000_010_264,
        2_092_044_032_000_000_270,
        128,
        223,
        910,
        1107,
        1174,
        1315,
        1396,
        2118,
        2376,
        2824,
        2931,
        3137,
        3150,
        3180,
        2477,
        2_080_625_838_000_002_199,
        2_092_044_032_000_019_813,
        844_346_117_000_006_281,
        4_192_430_023_000_003_052,
        4_192_430_023_000_009_770,
        4_192_430_023_000_015_723,
        3_535_807_312_000_005_177,
        3_535_807_312_000_008_352,
        2_173_202_636_000_001_292,
        2_173_202_636_000_003_100,
        2_173_202_636_000_004_300,
        2_173_202_636_000_005_393,
        2_173_202_636_000_012_658,
        2_173_202_636_000_019_055,
        3_388_605_128_000_015_435,
        371_677_403_000_011_046,
    ],
    seeds: 100,
    goals,
    rare_goals: &[],
    long_sweep: 20_000,
    run: |seed, story| groups::run(Simulation::new(seed, Settings::draw_for_confirmed_writes, story)),
};

/// Like `regression_seeds`, for failures that only a variant of the seed has shown.
pub(crate) const REGRESSION_VARIANTS: &[(u64, u64)] = &[
    (2_080_625_838_000_003_009, 62),
    (1_357_386_989_000_002_347, 110),
    (3_056_926_329_000_003_856, 28),
];

fn goals() -> Vec<&'static str> {
    let situations = [
        "commit: open, automatic",
        "commit: open, coordinated",
        "commit: open, emptied",
        "fault: order delivered late",
        "order: disconnect",
        "order: require no replica",
        "order: require replicas",
        "run: starts a primary",
    ];
    let faults = CONFIRMED_WRITES_KINDS.iter().map(|(_, name)| *name);
    let mut goals = Vec::from_iter(
        faults
            .chain(situations)
            .chain(Invariants::about_confirmed_writes().names()),
    );
    goals.sort_unstable();
    goals.dedup();
    goals
}
