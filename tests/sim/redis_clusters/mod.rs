//! The simulator of Redis Clusters: the real conversations of three nodes of cfgserver, with a model of one Redis Cluster.
//!
//! ```text
//! operator   episodes and faults, by the seed
//! node       the tasks of cfgserver, and leaders that fall    tasks   futures by a virtual clock
//! links      connections, whose requests get replies          world   time, events, the log
//! server     a node of the Redis Cluster; bus has its gossip, election its votes
//! slots      keys, marks and migrations; slot_work has their episodes
//! invariants judge each order and promotion, and the end
//! ```
//!
//! Not modelled: shards that come and go, logins, and cuts between the nodes of the Redis Cluster.

mod bus;
mod election;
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

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::record::{Coverage, Story};
use crate::sweep::{Run, Simulator};
use tasks::Sim;
use world::World;

pub(crate) const SIMULATOR: Simulator = Simulator {
    name: "sim::redis_clusters",
    replay: "scripts/sim --redis-clusters --seed",
    kept: &[],
    seeds: 4,
    run,
};

fn run(seed: u64, story: Story, coverage: &mut Coverage) -> (Run, Vec<String>) {
    let sim = Sim::new(World::new(seed, story));
    operator::begin(&sim);
    let end = catch_unwind(AssertUnwindSafe(|| sim.run())).unwrap_or_else(|_| Err("panicked".to_owned()));
    sim.with(|world| {
        // Nodes and tasks refer to the world, which would never be freed.
        world.nodes.clear();
        world.spawned.clear();
        coverage.merge(&world.coverage);
        let last_draw = world.chance.next();
        (Run { end, last_draw }, std::mem::take(&mut world.story).into_lines())
    })
}
