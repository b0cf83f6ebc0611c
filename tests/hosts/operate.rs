//! Operators at work on a whole fleet, and misfortune: a seed decides the steps.
//!
//! `fleet` has nodes, keepers, hosts and servers of several releases, `clients` write to every group and look at the status. `steps` are
//! what operators and misfortune do: each alone, and each in the middle of each other one (`deck`, `run`). `checks` compare after each round
//! what clients were told with what is there.

pub(crate) mod bdrp;
mod checks;
mod clients;
mod complaints;
mod deck;
mod design;
mod failover_check;
mod fleet;
mod fleet_file;
mod joined;
mod losses;
mod merges;
mod operator;
mod options;
mod post_mortem;
mod process;
mod proxies;
mod proxy_starts;
mod releases;
mod remedies;
mod run;
mod server;
mod shards;
mod steps;
mod supervision;
mod tally;
mod tls;
mod todo;
mod writer;

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use checks::{Judge, Kind};
use clients::Clients;
use deck::Deck;
use fleet::Fleet;
use options::Options;
use run::Run;

use crate::enclosure;
use crate::moment::ms;

/// If the runner itself woke this late, a violation is reported with a hint that the machine was overloaded.
const STARVED_MS: u64 = 1_500;
/// The first word of the command line that means all this.
pub(crate) const WORD: &str = "--operate";

/// Runs `--operate WORDS`: outside of an enclosure, makes one and starts again in it.
pub(crate) fn main(words: &[String]) -> ExitCode {
    let options = match options::parse(&words[1..]) {
        Ok(options) => options,
        Err(why) => {
            eprintln!("{why}\n{}", options::USAGE);
            return ExitCode::from(64);
        }
    };
    if options.help {
        println!("{}", options::USAGE);
        return ExitCode::SUCCESS;
    }
    if options.list {
        steps::all().for_each(|step| println!("{}", step.name));
        return ExitCode::SUCCESS;
    }
    if enclosure::is_inside() {
        return run(&options, words);
    }
    let programs = releases::Programs::provide();
    let entered = programs.and_then(|paths| enclosure::enter(words, &[(releases::VARIABLE, &paths)]));
    entered.unwrap_or_else(|why| crate::failure(&why))
}

fn run(options: &Options, words: &[String]) -> ExitCode {
    ms(); // the run's time begins
    enclosure::furnish();
    let logs = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("operate/seed-{}", options.seed));
    crate::run::keep_logs_on_panic(logs.clone());
    let fleet = Fleet::open(options.has_joined, options.seed);
    let clients = Clients::start(&fleet);
    let mut run = Run::new(fleet, clients);
    let mut judge = Judge::default();
    let mut lost = judge.judge(&mut run, Kind::Planned);
    println!("seed {}: all is well after {} ms", options.seed, ms());
    let deck = Deck::new(options.seed, options.kinds());
    let mut done = 0;
    for number in 1_u64.. {
        let is_over = match options.steps.iter().max() {
            Some(last) => number > *last,
            None => ms() >= options.minutes * 60_000,
        };
        lost.append(&mut run.take_violations());
        if !lost.is_empty() || is_over {
            break;
        }
        if !options.steps.is_empty() && !options.steps.contains(&number) {
            continue;
        }
        let steps = options.named(number).unwrap_or_else(|| deck.round(number));
        run.chance = deck.chance(number);
        run.clients.pulse.take_ms();
        run.play(number, &steps);
        todo::finish(&mut run);
        merges::end(&mut run);
        let is_planned = steps.iter().all(|step| step.kind == Kind::Planned);
        lost = judge.judge(&mut run, if is_planned { Kind::Planned } else { Kind::Accident });
        lost.append(&mut run.take_violations());
        if lost.is_empty() {
            failover_check::kill_a_primary(&mut run);
            lost = judge.judge(&mut run, Kind::Accident);
        }
        done += 1;
    }
    if lost.is_empty() {
        lost = judge.lost_confirmed(&run.fleet, &run.clients);
        lost.extend(post_mortem::unexplained_switches(&run.fleet));
    }
    let late_ms = run.clients.pulse.take_ms();
    let Run { clients, mut tally, story, fleet, .. } = run;
    clients.end();
    if late_ms > STARVED_MS && !lost.is_empty() {
        eprintln!("the machine was overloaded: the runner itself woke {late_ms} ms late");
    }
    // Judged at the end: a restart puts no data at risk, so the run goes on.
    for proxy in &fleet.proxies {
        let (name, restarts) = (&proxy.host.name, proxy.restarts());
        println!("{name}: {} restarts for a new ring or port", restarts.for_rings);
        // With several connections to each server, only a restart gets a proxy away from a hung primary in time.
        if restarts.needless > proxy.excused_restarts && proxy.options.server_connections == 1 {
            lost.push(format!("{name}: {} restarts with the same ring", restarts.needless));
        }
    }
    let kinds: Vec<&str> = steps::all().map(|step| step.name).collect();
    tally.end(options.seed, ms() / 1_000, lost.len());
    println!("{}", tally.summary());
    tally.report(&options.report, &kinds);
    println!("report of all runs: {}", options.report.display());
    if lost.is_empty() {
        println!("seed {}: {done} rounds in {} s, no violation", options.seed, ms() / 1_000);
        return ExitCode::SUCCESS;
    }
    keep(&logs);
    eprintln!("steps of seed {}:", options.seed);
    story.iter().for_each(|line| eprintln!("    {line}"));
    for line in &lost {
        eprintln!("VIOLATION: {line}");
    }
    eprintln!("again: scripts/operate {}; logs: {}", words[1..].join(" "), logs.display());
    ExitCode::FAILURE
}

/// The enclosure takes its files with it: what explains a violation is kept.
fn keep(folder: &Path) {
    _ = fs::remove_dir_all(folder);
    crate::run::keep_logs(folder);
}
