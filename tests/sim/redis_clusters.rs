//! The simulator of Redis Clusters: the real conversations of three nodes of cfgserver, with a model of one Redis Cluster.
//!
//! ```text
//! operator   episodes and faults, by the seed
//! node       the tasks of cfgserver, and leaders that fall    tasks   futures by a virtual clock
//! links      connections, whose requests get replies          world   time, events, the log
//! server     a node of the Redis Cluster; bus has its gossip, election its votes
//! slots      keys, marks and migrations; slot_work has their episodes
//! invariants judge each order and promotion, and the end       histories  scripts in place of the episodes
//! ```
//!
//! Not modelled: shards that come and go, logins, and cuts between the nodes of the Redis Cluster.

mod bus;
mod election;
mod histories;
mod invariants;
mod links;
mod node;
mod operator;
mod replies;
mod server;
mod slot_work;
mod slots;
mod tasks;
mod world;

use cfgserver_test_support::chance::Chance;
use operator::Operator;
use tasks::Sim;
use world::{Setup, World};

use crate::panics;
use crate::record::Story;
use crate::runner::{Run, Simulator};

pub(crate) const SIMULATOR: Simulator = Simulator {
    name: "redis_clusters",
    command: "scripts/sim --redis-clusters",
    regression_seeds: &[461_771_026_000_000_058, 4_137_482_796_000_000_042, 81, 87, 116, 254, 685],
    seeds: 20,
    goals: || GOALS.to_vec(),
    rare_goals: &[],
    shares: &[],
    long_sweep: 300,
    run,
    histories: histories::ALL,
};

const GOALS: &[&str] = &[
    "accepted: apply",
    "accepted: balance",
    "accepted: close",
    "accepted: drain",
    "accepted: promote",
    "accepted: replace",
    "accepted: reshard",
    "accepted: takeover",
    "leader: dies",
    "leader: steps down",
    "order: FORGET",
    "order: MEET",
    "order: REPLICATE again",
    "order: REPLICATE",
    "order: RESET",
    "promoted: FORCE",
    "promoted: TAKEOVER",
    "promoted: by Redis",
    "promoted: by hand",
    "promoted: planned",
    "promoted: with open slots",
    "slot: left open",
    "slot: moved atomically",
    "slot: moved key by key",
    "reboot",
];

fn run(seed: u64, story: Story) -> Run {
    let mut chance = Chance::new(seed);
    let sim = Sim::new(World::new(Setup::draw(&mut chance), chance, story));
    operator::begin(&sim, Operator::episodes_and_faults);
    finish(&sim)
}

fn finish(sim: &Sim) -> Run {
    let result = panics::catch(|| sim.run());
    sim.with(|world| {
        // Nodes and tasks refer to the world, which would never be freed.
        world.nodes.clear();
        world.spawned.clear();
        Run {
            result,
            fingerprint: vec![world.decisions.0, world.chance.next()],
            coverage: std::mem::take(&mut world.coverage),
            story: std::mem::take(&mut world.story).into_lines(),
        }
    })
}
