//! The simulator of groups: the real planner, failure detector, state machine and sessions, with a simulated log and network. The seed
//! picks one of the three [modes](crate::faults::Mode).

use crate::runner::{Run, Simulator};
use crate::settings::Settings;
use crate::world::Simulation;
use crate::{panics, reached};

pub(crate) const SIMULATOR: Simulator = Simulator {
    name: "groups",
    command: "scripts/sim",
    // They reach goals that the first seeds miss. In 1,823 and 2,058, a replica only seems to be connected to the end.
    regression_seeds: &[1_007, 1_028, 1_172, 1_307, 1_823, 2_058, 2_126, 2_885, 3_425, 6_240],
    seeds: 901,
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
    long_sweep: 60_000,
    run: |seed, story| {
        let draw = match seed % 100 {
            7 => Settings::draw_for_false_alarms,
            _ => Settings::draw_for_groups,
        };
        run(Simulation::draw(seed, draw, story))
    },
    histories: &[],
};

pub(crate) fn run(world: Simulation) -> Run {
    play(world, |_| Ok(()))
}

/// Runs a script, and then the world to its end.
pub(crate) fn play(mut world: Simulation, script: fn(&mut Simulation) -> Result<(), String>) -> Run {
    let result = panics::catch(|| {
        script(&mut world)?;
        while !world.finished {
            world.step()?;
        }
        Ok(())
    });
    if result.is_err() {
        world.tell_the_end();
    }
    Run {
        result,
        coverage: world.take_coverage(),
        fingerprint: vec![world.core.decisions.0, world.core.chance.next(), world.events, world.core.now],
        story: std::mem::take(&mut world.core.story).into_lines(),
    }
}
