//! Real nodes and Redis servers on hosts of their own (network namespaces), with real faults.
//!
//! As a test binary, this runs the guides and fixed rounds of `operate` (`trials`). A run of `scripts/faults` makes
//! an enclosure of namespaces first (`enclosure`), in it hosts (`network`, `node`, `redis`), on them clients that
//! remember everything (`watch`), and then one fault after another (`faults`). After each, when all is well again
//! (`well`), the books are compared with the world (`judge`). `scripts/operate` has the same hosts for a whole fleet on
//! which operators work (`operate`), and `guides` types pages of the manual.
#![allow(clippy::unwrap_used, clippy::expect_used)]

#[path = "../it/world/certificates.rs"]
mod certificates;
#[path = "../sim/chance.rs"]
#[allow(dead_code, reason = "shared with the simulator")]
mod chance;
#[path = "../it/world/client.rs"]
#[allow(dead_code, reason = "shared with the integration tests")]
mod client;
#[path = "../it/world/contents.rs"]
mod contents;
mod crew;
mod disk;
mod enclosure;
mod faults;
mod guides;
mod judge;
mod keeper;
mod kills;
mod moment;
mod moves;
mod network;
mod node;
mod operate;
mod operator;
mod options;
mod prober;
#[path = "../it/world/process.rs"]
#[allow(dead_code, reason = "shared with the integration tests")]
mod process;
mod reach;
mod redis;
mod regions;
mod register;
mod report;
mod run;
mod scene;
mod service;
mod subscriber;
mod trials;
mod two_primaries;
mod view;
mod wall_clock;
mod watch;
mod well;
mod writer;
mod writes;

use std::process::ExitCode;
use std::time::Duration;

use moment::{now, wait_for};

/// Long enough for whatever should happen at once.
const SOON: Duration = Duration::from_secs(10);

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.first().map(String::as_str) {
        Some(operate::WORD) => operate::main(&words),
        Some(guides::WORD) => guides::main(&words),
        Some("--faults") => run_faults(&words),
        _ => libtest_mimic::run(&libtest_mimic::Arguments::from_args(), trials::all()).exit_code(),
    }
}

fn run_faults(words: &[String]) -> ExitCode {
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
        faults::ALL.iter().for_each(|fault| println!("{}", fault.name));
        return ExitCode::SUCCESS;
    }
    if enclosure::is_inside() {
        return run::run(&options, &words[1..]);
    }
    enclosure::enter(words, &[]).unwrap_or_else(|why| failure(&why))
}

fn failure(why: &str) -> ExitCode {
    eprintln!("{why}");
    ExitCode::FAILURE
}
