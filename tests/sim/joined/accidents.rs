//! One accident strikes a side while clients write: it gets another primary, which may lack the last writes. Switchovers may precede it,
//! and the regions may be apart. Some runs have another accident after the recovery, or further faults.

use cfgserver_test_support::chance::Chance;

use super::restarts::Succession;
use super::world::World;

const WITH_SNAPSHOTS: &[Succession] = &[Succession::PrimarySnapshot, Succession::ReplicaSnapshot];
const WITH_AOF: &[Succession] = &[Succession::AppendOnlyFile];

/// Continues the story and the coverage of `first` in a new world.
pub(super) fn check(seed: u64, first: &mut World) -> Result<(), String> {
    first.run_in_another(Chance::new(seed).next(), run)
}

fn run(world: &mut World) -> Result<(), String> {
    let full = world.chance.index(2);
    world.begin(full);
    // Every file is from after the join, but perhaps from before the end of the first fill.
    let joined_at = world.servers.each_ref().map(|server| server.stream.len());
    world.settle()?;
    let has_further_faults = world.chance.permille(200);
    let fault_permille = if has_further_faults { 20 } else { 0 };
    let (at, write_permille) = (world.chance.index(2), world.chance.within(100, 500));
    for _ in 0..world.chance.index(3) {
        let steps = world.chance.within(0, 40);
        world.take_steps(steps, write_permille, 0);
        world.switch_over(at);
        // The keeper takes a moment to connect to the new primary.
        world.stop_noter(at);
        let steps = world.chance.within(0, 40);
        world.take_steps(steps, write_permille, 0);
        world.start_noter(at);
    }
    let (mut last_fork, accidents) = (0, *world.chance.pick(&[WITH_SNAPSHOTS, WITH_SNAPSHOTS, WITH_AOF]));
    let is_repeated = world.chance.permille(300);
    for accident in 0..if has_further_faults || is_repeated { 2 } else { 1 } {
        let mut recovery = 0..0;
        if accident > 0 && !has_further_faults {
            world.recover()?;
            recovery = last_fork..world.servers[at].stream.len();
        }
        world.is_linked &= !world.chance.permille(200);
        let steps = world.chance.within(5, 60);
        world.take_steps(steps, write_permille, fault_permille * accident);
        let at = if accident == 0 || !has_further_faults { at } else { world.chance.index(2) };
        let (how, length) = (*world.chance.pick(accidents), world.servers[at].stream.len());
        let most = *world.chance.pick(&[0, 5, 25, 200]);
        let lost = world.chance.index(most.min(length.saturating_sub(joined_at[at])) + 1);
        // The next file is the same again, or from after the recovery.
        let lost = match recovery.contains(&(length - lost)) {
            true => length - recovery.start,
            false => lost,
        };
        world.suffer(at, how, lost);
        last_fork = world.servers[at].stream.len();
    }
    let steps = world.chance.within(5, 80);
    world.take_steps(steps, write_permille, fault_permille);
    world.end()
}
