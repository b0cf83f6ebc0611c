//! Planning for a large fleet, and applying log entries.

use std::hint::black_box;

use cfgserver_failover::detection::Tally;
use cfgserver_failover::planner::{PlannerInput, PlannerState, plan};
use cfgserver_model::ClockReading;
use cfgserver_state::{State, apply};
use criterion::{BatchSize, Criterion, Throughput};

use crate::fleet::{Fleet, NOW, WALL, monitor};

const GROUPS: u32 = 10_000;
/// Number of entries that are applied together under load.
const BATCH: u32 = 64;

pub(crate) fn benches(criterion: &mut Criterion) {
    let fleet = Fleet::healthy(GROUPS);
    let mut group = criterion.benchmark_group("plan");
    group.sample_size(10).throughput(Throughput::Elements(GROUPS.into()));
    group.bench_function("10,000 healthy groups", |bencher| {
        bencher.iter(|| {
            for group in fleet.state.groups() {
                let scene = PlannerInput {
                    group,
                    sightings: &fleet.sightings[&group.id],
                    tally: &Tally::default(),
                    fleet: fleet.state.as_ref(),
                    node: 1,
                    times: ClockReading::both(WALL),
                };
                let mut memory = PlannerState::new(NOW);
                memory.observe(&scene, NOW);
                black_box(plan(&scene, &memory, NOW));
            }
        });
    });
    group.finish();

    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(BATCH.into()));
    let entries: Vec<_> = (GROUPS..GROUPS + BATCH).map(monitor).collect();
    for (name, state) in [("nothing", State::default()), ("10,000 groups", (*fleet.state).clone())] {
        group.bench_function(format!("64 MONITOR to {name}"), |bencher| {
            bencher.iter_batched_ref(
                || state.clone(),
                |state| {
                    for entry in &entries {
                        black_box(apply(state, entry));
                    }
                },
                BatchSize::SmallInput,
            );
        });
    }
    group.finish();
}
