//! The options of `scripts/sim`, which has their help text.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

use super::sweep::Sweep;
use super::{History, Seeds, Simulator};
use crate::record::Story;
use crate::{SIMULATORS, confirmed_writes, full, groups, joined, merges, redis_clusters, workloads};

/// The first argument of a call from `scripts/sim`. Without it the binary is a test harness.
pub(crate) const MARKER: &str = "--simulate";
const USAGE_ERROR: u8 = 64;

#[derive(Parser)]
#[command(bin_name = "scripts/sim")]
struct Options {
    #[arg(long, group = "simulator")]
    workloads: bool,
    #[arg(long, group = "simulator")]
    confirmed_writes: bool,
    #[arg(long, group = "simulator")]
    merges: bool,
    #[arg(long, group = "simulator")]
    full: bool,
    #[arg(long, group = "simulator")]
    redis_clusters: bool,
    #[arg(long, group = "simulator")]
    joined: bool,
    #[arg(long, group = "job")]
    seed: Option<u64>,
    #[arg(long, group = "job", value_parser = Seeds::parse)]
    seeds: Option<Seeds>,
    #[arg(long, group = "job", value_parser = clap::value_parser!(u32).range(1..))]
    new: Option<u32>,
    #[arg(long, group = "job")]
    long: bool,
    #[arg(long, group = "job", value_parser = find_history)]
    history: Option<&'static History>,
    #[arg(long)]
    seconds: Option<u64>,
    #[arg(long)]
    keep_going: bool,
    #[arg(long)]
    twice: bool,
    #[arg(long, conflicts_with_all = ["seed", "history"])]
    digest: bool,
    #[cfg(feature = "mutations")]
    #[command(flatten)]
    mutations: crate::mutations::Options,
}

impl Options {
    /// The simulators to run: the one that a flag names; else that of groups for given seeds, and all for other jobs.
    fn simulators(&self) -> Vec<&'static Simulator> {
        let has_seeds = self.seed.is_some() || self.seeds.is_some() || self.new.is_some();
        let choices = [
            (self.workloads, &workloads::SIMULATOR),
            (self.confirmed_writes, &confirmed_writes::SIMULATOR),
            (self.merges, &merges::SIMULATOR),
            (self.full, &full::SIMULATOR),
            (self.redis_clusters, &redis_clusters::SIMULATOR),
            (self.joined, &joined::SIMULATOR),
            (has_seeds, &groups::SIMULATOR),
        ];
        match choices.into_iter().find(|(is_chosen, _)| *is_chosen) {
            Some((_, simulator)) => vec![simulator],
            None => SIMULATORS.iter().collect(),
        }
    }

    fn seeds(&self, simulator: &Simulator) -> Option<Seeds> {
        let new = self.new.map(u64::from).or(self.long.then_some(simulator.long_sweep));
        self.seeds.clone().or(new.map(random_seeds))
    }
}

fn find_history(name: &str) -> Result<&'static History, String> {
    let all = || SIMULATORS.iter().flat_map(|simulator| simulator.histories);
    let names = Vec::from_iter(all().map(|history| history.name)).join(", ");
    let found = all().find(|history| history.name == name);
    found.ok_or(format!("the histories are {names}"))
}

/// Prints the events of a history: with the first timing that gives an unexpected end, if there is one.
fn play(history: &History) -> ExitCode {
    let surprise = history.surprise();
    let timing = surprise.as_ref().map_or(1, |(timing, _)| *timing);
    let run = (history.run)(timing, Story::kept());
    run.story.iter().for_each(|line| println!("{line}"));
    match surprise {
        Some((timing, why)) => {
            println!("{}: FAILED with timing {timing}: {why}", history.name);
            ExitCode::FAILURE
        }
        None => {
            println!("{}: as expected: {:?}", history.name, run.result);
            ExitCode::SUCCESS
        }
    }
}

fn random_seeds(count: u64) -> Seeds {
    let base = u64::from(getrandom::u32().unwrap()) * 1_000_000_000;
    println!("--seeds {}..{}", base + 1, base + count);
    Seeds::new(&[], base + 1..=base + count)
}

pub(crate) fn main() -> ExitCode {
    let options = match Options::try_parse_from(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(error) => {
            eprint!("{error}");
            return ExitCode::from(USAGE_ERROR);
        }
    };
    if let Some(history) = options.history {
        return play(history);
    }
    let simulators = options.simulators();
    #[cfg(feature = "mutations")]
    if options.mutations.is_requested() {
        return crate::mutations::run(&options.mutations, &simulators);
    }
    let mut code = ExitCode::SUCCESS;
    for simulator in simulators {
        let result = match options.seed {
            Some(seed) => replay(simulator, seed, &options),
            None => sweep(simulator, &options),
        };
        match result {
            Ok(()) => println!("{}: ok", simulator.name),
            Err(why) => {
                println!("{why}\n{}: FAILED", simulator.name);
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}

fn replay(simulator: &Simulator, seed: u64, options: &Options) -> Result<(), String> {
    let run = if options.twice { simulator.run_and_replay(seed) } else { (simulator.run)(seed, Story::kept()) };
    run.story.iter().for_each(|line| println!("{line}"));
    run.result
}

fn sweep(simulator: &Simulator, options: &Options) -> Result<(), String> {
    let mut sweep = match options.seeds(simulator) {
        Some(seeds) => Sweep::new(simulator, seeds),
        None => Sweep::fixed(simulator),
    };
    sweep.timeout = options.seconds.map_or(Duration::MAX, Duration::from_secs);
    sweep.keep_going = options.keep_going || options.digest;
    sweep.keeps_digests = options.digest;
    sweep.checks_determinism = options.twice;
    let report = sweep.run();
    if options.digest {
        for (seed, digest) in &report.digests {
            println!("{} {seed} {digest:016x}", simulator.name);
        }
        return sweep.judge(&report);
    }
    println!("{:>8} situation", "seeds");
    for (situation, (seeds, example)) in &report.reached {
        println!("{seeds:>8} {situation} (seed {example})");
    }
    for goal in (simulator.goals)().iter().filter(|goal| !report.reached.contains_key(*goal)) {
        println!("{:>8} {goal}", 0);
    }
    sweep.print_summary(&report);
    sweep.judge(&report)
}
