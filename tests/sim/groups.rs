//! The simulator of groups: the real planner, failure detector, state machine and sessions, with a simulated log and network.

use crate::runner::{Run, Simulator};
use crate::settings::Settings;
use crate::world::Simulation;
use crate::{panics, reached};

/// A run with more events is in a livelock.
const EVENTS_MAX: u64 = 3_000_000;

pub(crate) const SIMULATOR: Simulator = Simulator {
    name: "groups",
    command: "scripts/sim",
    regression_seeds: &[
        2_719_918_933_000_001_212,
        2_626_847_483_000_001_676,
        491_643_971_000_005_428,
        491_643_971_000_018_804,
        491_643_971_000_014_757,
        880_006_313,
        880_008_292,
        491_643_971_000_006_534,
        767_991_539_000_004_085,
        767_991_539_000_006_398,
        767_991_539_000_011_307,
        767_991_539_000_014_607,
        12_000_142,
        12_002_397,
        12_006_106,
        43_705,
        2_264_800_714_000_008_505,
        5_001_614,
        5_002_591,
        5_005_427,
        5_007_708,
        5_009_871,
        8_001_368,
        8_013_381,
        507,
        610,
        644,
        3_528,
        4_490,
        40_513,
        40_718,
        41_700,
        42_365,
        73_554,
        73_999,
        2_264_800_714_000_003_260,
        2_264_800_714_000_003_681,
        2_264_800_714_000_009_136,
        20_433,
        808_575,
        915_780,
        919_106,
        813_178,
        816_683,
        912_705,
        1_231_938_655_000_008_181,
        1_231_938_655_000_015_620,
        2_298,
        2_338,
        3_061,
        6_723,
        10_587,
        103_675,
        105_149,
        107_657,
        109_128,
        109_749,
        200_599,
        501_115,
        504_354,
        701_951,
        713_359,
        817_165,
        818_314,
        203_662,
        204_078,
        218_123,
        300_052,
        305_108,
        306_578,
        306_783,
        310_324,
        401_334,
        413_956,
        414_262,
        416_923,
        514_613,
        710_007_535,
        720_000_096,
        240_391_274_000_002_260,
        240_391_274_000_006_477,
        3_200_000_000_000_018_777,
        3_200_000_000_000_021_433,
        3_251_258_860_000_009_427,
        3_251_258_860_000_010_100,
        3_251_258_860_000_016_721,
        3_300_000_000_000_007_621,
        3_300_000_000_000_009_996,
        802_979,
        1_850,
        2_473,
        3_128,
        3_705,
        4_852,
        900_463,
        901_920,
        905_999,
        907_646,
        1_231_938_655_000_009_945,
        4_189_252_792_000_001_648,
        3_983_297_469_000_016_836,
    ],
    seeds: 500,
    goals: reached::goals,
    rare_goals: &[
        "abort: timeout",
        "members: held",
        "moment: leadership handed over, and its receiver cut off",
        "nothing automatic while it is off",
        "operator: no leader",
        "order: its link was replaced",
        "unfit: cut off too long",
        "unfit: empty",
        "unfit: nothing received",
        "unfit: restarted",
        "unfit: resyncing",
        "unfit: unseen",
    ],
    shares: &[],
    long_sweep: 20_000,
    run: |seed, story| {
        let draw = match seed % 100 {
            7 => Settings::draw_for_false_alarms,
            _ => Settings::draw,
        };
        run(Simulation::new(seed, draw, story))
    },
};

pub(crate) fn run(mut world: Simulation) -> Run {
    let result = panics::catch(|| {
        while !world.finished {
            world.step()?;
            if world.events > EVENTS_MAX {
                return Err("the run never ends".to_owned());
            }
        }
        Ok(())
    });
    if result.is_err() {
        world.tell_the_end();
    }
    Run {
        result,
        coverage: world.take_coverage(),
        fingerprint: vec![world.core.chance.next(), world.events, world.core.now],
        story: std::mem::take(&mut world.core.story).into_lines(),
    }
}
