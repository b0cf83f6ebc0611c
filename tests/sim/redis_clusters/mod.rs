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
use std::process::ExitCode;

use crate::progress::Progress;
use crate::record::{Coverage, Story};
use crate::seeds::Seeds;
use tasks::Sim;
use world::World;

/// The fixed sweep of the tests: seeds that have found a defect, and so many others.
const KEPT: &[u64] = &[];
const SEEDS: u64 = 4;

const REPLAY: &str = "scripts/sim --redis-clusters --seed";
/// What a filter of cargo test is compared with.
const NAME: &str = "sim::redis_clusters";

#[derive(PartialEq)]
struct Run {
    end: Result<(), String>,
    /// The last number that chance gave: two runs of a seed have it in common.
    last_draw: u64,
}

/// Adds what the run has reached to `coverage`. Returns its story too, if that is kept.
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

/// The first of these seeds that fails, and why.
#[cfg(feature = "mutations")]
pub(crate) fn hunt(mut seeds: std::ops::RangeInclusive<u64>) -> Option<(u64, String)> {
    seeds.find_map(|seed| Some((seed, run(seed, Story::default(), &mut Coverage::default()).0.end.err()?)))
}

struct Options {
    seeds: Seeds,
    one: Option<u64>,
    limit_s: u64,
    keep_going: bool,
    twice: bool,
    /// These seeds were asked for: the situations that they reached are printed.
    asked: bool,
    /// Names of tests, as cargo passes them on.
    filters: Vec<String>,
}

fn parse(words: &[String]) -> Result<Options, String> {
    let mut options = Options {
        seeds: Seeds::fixed(KEPT, SEEDS),
        one: None,
        limit_s: u64::MAX,
        keep_going: false,
        twice: false,
        asked: false,
        filters: Vec::new(),
    };
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        let mut value = || rest.next().ok_or(format!("{word} wants a value"));
        let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text} is no number"));
        match word.as_str() {
            "--seed" => options.one = Some(number(value()?)?),
            "--seeds" => (options.seeds, options.asked) = (Seeds::parse(value()?)?, true),
            "--seconds" => options.limit_s = number(value()?)?,
            "--keep-going" => options.keep_going = true,
            "--twice" => options.twice = true,
            flag if flag.starts_with('-') => {}
            name => options.filters.push(name.to_owned()),
        }
    }
    Ok(options)
}

pub(crate) fn main(words: &[String]) -> ExitCode {
    let options = match parse(words) {
        Ok(options) => options,
        Err(why) => {
            eprintln!("{why}\nusage: {REPLAY} N | --seeds A..B [--seconds S] [--keep-going] [--twice]");
            return ExitCode::from(64);
        }
    };
    let is_meant = options.filters.is_empty() || options.filters.iter().any(|filter| NAME.contains(filter.as_str()));
    let is_well = !is_meant || options.one.map_or_else(|| sweep(&options), replay);
    ExitCode::from(u8::from(!is_well))
}

fn replay(seed: u64) -> bool {
    let (run, story) = run(seed, Story::kept(), &mut Coverage::default());
    story.iter().for_each(|line| println!("{line}"));
    match &run.end {
        Ok(()) => println!("all is well"),
        Err(why) => println!("FAILED: {why}"),
    }
    run.end.is_ok()
}

fn sweep(options: &Options) -> bool {
    let progress = Progress::new(&options.seeds, options.asked.then_some(REPLAY));
    let (mut coverage, mut passed, mut failures) = (Coverage::default(), 0, Vec::new());
    for seed in (0..).map_while(|place| options.seeds.at(place)) {
        let (mut first, _) = run(seed, Story::default(), &mut coverage);
        if options.twice && run(seed, Story::kept(), &mut Coverage::default()).0 != first {
            first.end = Err("two runs of it differ".to_owned());
        }
        progress.ran(seed, first.end.as_ref().err().map(String::as_str));
        match first.end {
            Ok(()) => passed += 1,
            Err(why) => failures.push((seed, why)),
        }
        if progress.seconds() as u64 >= options.limit_s || !failures.is_empty() && !options.keep_going {
            break;
        }
    }
    for (what, count) in coverage.marks.iter().filter(|_| options.asked) {
        println!("{count:>12} {what}");
    }
    for (seed, why) in &failures {
        println!("FAILED: {REPLAY} {seed}: {why}");
    }
    let (verdict, failed) = (if failures.is_empty() { "ok" } else { "FAILED" }, failures.len());
    println!(
        "\ntest result: {verdict}. {passed} passed; {failed} failed; 0 ignored; 0 measured; 0 filtered out; finished in {:.2}s\n",
        progress.seconds()
    );
    failures.is_empty()
}
