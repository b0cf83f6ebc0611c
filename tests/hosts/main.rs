//! Real nodes and Redis servers on hosts of their own (network namespaces), with real faults.
//!
//! As a test binary, this runs the guides and fixed rounds of `operate` (`trials`). A run of `scripts/faults` makes
//! an enclosure of namespaces first (`enclosure`), in it hosts (`network`, `node`, `redis`), on them clients that
//! remember everything (`watch`), and then one fault after another (`faults`). After each, when all is well again
//! (`well`), the books are compared with the world (`judge`). `scripts/operate` has the same hosts for a whole fleet on
//! which operators work (`operate`), and `guides` types pages of the manual.
#![allow(clippy::unwrap_used, clippy::expect_used)]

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
mod redis;
mod regions;
mod report;
mod run;
mod scene;
mod subscriber;
mod trials;
mod view;
mod wall_clock;
mod watch;
mod well;
mod writer;

use std::process::ExitCode;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.first().map(String::as_str) {
        Some(operate::WORD) => operate::main(&words),
        Some(operate::bdrp::stand_in::WORD) => operate::bdrp::stand_in::main(&words),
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
