//! The simulators: the product's real decisions in worlds that a seed determines.
//!
//! As a test binary, this runs the fixed sweep of each simulator. `scripts/sim` replays one seed, or sweeps any range.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod clients;
mod confirmed_writes;
mod core;
mod digest;
mod event;
mod fact;
mod faults;
mod full;
mod groups;
mod invariants;
mod joined;
mod keepers;
mod log;
mod merges;
#[cfg(feature = "mutations")]
mod mutations;
mod names;
mod net;
mod node;
mod panics;
mod pool;
mod queue;
mod reached;
mod record;
mod redis;
mod redis_clusters;
mod runner;
mod settings;
mod workloads;
mod world;

use std::process::ExitCode;

use runner::{Simulator, command_line, trials};

const SIMULATORS: &[Simulator] = &[
    groups::SIMULATOR,
    workloads::SIMULATOR,
    confirmed_writes::SIMULATOR,
    merges::SIMULATOR,
    full::SIMULATOR,
    redis_clusters::SIMULATOR,
    joined::SIMULATOR,
];

fn main() -> ExitCode {
    if std::env::args().nth(1).is_some_and(|word| word == command_line::MARKER) {
        return command_line::main();
    }
    libtest_mimic::run(&libtest_mimic::Arguments::from_args(), trials::all()).exit_code()
}
