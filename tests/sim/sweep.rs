//! The command line of the smaller simulators: one seed with its story, or many.

use std::process::ExitCode;

use crate::progress::Progress;
use crate::record::{Coverage, Story};
use crate::seeds::Seeds;

pub(crate) struct Simulator {
    /// What a filter of cargo test is compared with.
    pub(crate) name: &'static str,
    /// The command that replays a seed, without its number.
    pub(crate) replay: &'static str,
    /// The fixed sweep of the tests: seeds that have found a defect, and so many others.
    pub(crate) kept: &'static [u64],
    pub(crate) seeds: u64,
    /// Adds what the run has reached to the coverage. Returns its story too, if that is kept.
    pub(crate) run: fn(u64, Story, &mut Coverage) -> (Run, Vec<String>),
}

#[derive(PartialEq)]
pub(crate) struct Run {
    pub(crate) end: Result<(), String>,
    /// The last number that chance gave: two runs of a seed have it in common.
    pub(crate) last_draw: u64,
}

/// The first of these seeds that fails, and why.
#[cfg(feature = "mutations")]
pub(crate) fn hunt(simulator: &Simulator, mut seeds: std::ops::RangeInclusive<u64>) -> Option<(u64, String)> {
    seeds.find_map(|seed| {
        Some((
            seed,
            (simulator.run)(seed, Story::default(), &mut Coverage::default())
                .0
                .end
                .err()?,
        ))
    })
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

fn parse(simulator: &Simulator, words: &[String]) -> Result<Options, String> {
    let mut options = Options {
        seeds: Seeds::fixed(simulator.kept, simulator.seeds),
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

pub(crate) fn main(simulator: &Simulator, words: &[String]) -> ExitCode {
    let options = match parse(simulator, words) {
        Ok(options) => options,
        Err(why) => {
            let replay = simulator.replay;
            eprintln!("{why}\nusage: {replay} N | --seeds A..B [--seconds S] [--keep-going] [--twice]");
            return ExitCode::from(64);
        }
    };
    let is_meant = options.filters.is_empty()
        || options
            .filters
            .iter()
            .any(|filter| simulator.name.contains(filter.as_str()));
    let is_well = !is_meant
        || options
            .one
            .map_or_else(|| sweep(simulator, &options), |seed| print_story(simulator, seed));
    ExitCode::from(u8::from(!is_well))
}

fn print_story(simulator: &Simulator, seed: u64) -> bool {
    let (run, story) = (simulator.run)(seed, Story::kept(), &mut Coverage::default());
    story.iter().for_each(|line| println!("{line}"));
    match &run.end {
        Ok(()) => println!("all is well"),
        Err(why) => println!("FAILED: {why}"),
    }
    run.end.is_ok()
}

fn sweep(simulator: &Simulator, options: &Options) -> bool {
    let replay = simulator.replay;
    let progress = Progress::new(&options.seeds, options.asked.then_some(replay));
    let (mut coverage, mut passed, mut failures) = (Coverage::default(), 0, Vec::new());
    for seed in (0..).map_while(|place| options.seeds.at(place)) {
        let (mut first, _) = (simulator.run)(seed, Story::default(), &mut coverage);
        if options.twice && (simulator.run)(seed, Story::kept(), &mut Coverage::default()).0 != first {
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
        println!("FAILED: {replay} {seed}: {why}");
    }
    let (verdict, failed) = (if failures.is_empty() { "ok" } else { "FAILED" }, failures.len());
    println!(
        "\ntest result: {verdict}. {passed} passed; {failed} failed; 0 ignored; 0 measured; 0 filtered out; finished in {:.2}s\n",
        progress.seconds()
    );
    failures.is_empty()
}
