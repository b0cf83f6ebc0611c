//! The full simulator: whole nodes, openraft included, in a simulated network; a seed decides everything.
//!
//! ```text
//! world    one run: hosts, phases (calm, trial, chaos, heal), what is checked after each step
//! node     a node as a host: its process starts, ends, is killed, stands still
//! ledger   what the nodes apply: one log, one state at each place of it
//! leadership  one lease at a time, and no election without a reason
//! scene    the world as invariants look at it
//! faults   what goes wrong
//! disk     its disk: syncs late, is slow, fails, loses what it had not synced
//! story    what nodes log, with simulated time
//! ```
//!
//! One simulation per thread. Machines are [`cfgserver_io::testing::host::Host`]s: whoever runs on one should be run by
//! `Host::run` (then chance, wall clock, name and standing still are the machine's) and use `cfgserver_io::net` for its
//! sockets (then [`cfgserver_io::testing::network_faults`] cuts hold bytes back as TCP does, and do not lose them).

mod check;
pub(crate) mod clients;
mod disk;
mod faults;
pub(crate) mod instances;
mod leadership;
mod ledger;
mod node;
mod scene;
mod story;
mod world;

use story::Story;
use tracing_subscriber::layer::SubscriberExt;
use world::SimulatedCluster;

use crate::runner::{Run, Simulator};
use crate::{panics, record};

pub(crate) const SIMULATOR: Simulator = Simulator {
    name: "full",
    command: "scripts/sim --full",
    regression_seeds: &[1_797_820_690_000_000_321, 628_832_096_000_000_319],
    seeds: faults::SCRIPTS.len() as u64,
    goals,
    rare_goals: &[],
    shares: &[],
    long_sweep: 500,
    histories: &[],
    run,
};

fn goals() -> Vec<&'static str> {
    let faults = faults::KINDS.iter().map(|(_, name)| *name);
    let mut goals: Vec<&str> = faults.chain(world::trial_names()).chain(["commit: complete"]).collect();
    goals.dedup();
    goals
}

fn run(seed: u64, story: record::Story) -> Run {
    let story = if story.is_kept() { Story::kept() } else { Story::default() };
    let log = tracing_subscriber::registry().with(story.clone());
    tracing::subscriber::with_default(log, || {
        let mut world = None;
        let result = panics::catch(|| world.insert(SimulatedCluster::new(seed, story.clone())).run());
        let (coverage, fingerprint) = world.map_or_else(Default::default, |mut world| {
            (std::mem::take(&mut world.coverage), vec![world.decisions.0, world.now(), world.ledger.digest()])
        });
        Run { result, coverage, fingerprint, story: story.into_lines() }
    })
}

/// Tests of the simulated network, instances and clients themselves.
pub(crate) fn model_tests() -> impl Iterator<Item = (&'static str, fn())> {
    let clients: (&str, fn()) =
        ("all clients learn that a dead primary was replaced", clients::check::a_dead_primary_is_replaced);
    let others = check::CHECKS.iter().chain(instances::check::CHECKS);
    others.copied().chain([clients])
}
