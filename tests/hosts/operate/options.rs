//! The command line of `scripts/operate`.

use std::path::PathBuf;

use super::steps::{self, Step};

pub(crate) const USAGE: &str = "\
usage: scripts/operate [--minutes N] [--seed S] [--joined] [--steps NUMBERS] [--step NAMES]... [--report FILE]
       scripts/operate --list

Three nodes, two regions with keepers, and a dozen groups with clients, on which operators work and misfortune strikes. A round is one
step, or some that overlap. After each round, all that clients wrote is compared with what is there. Needs root, or unprivileged user
namespaces.
  --minutes N        begin no further round after this time [default: 1]
  --seed S           decides the steps [default: 1]
  --joined           the fleet also has joined pools, with steps of their own
  --steps NUMBERS    exactly these rounds of that seed, such as 3,7, however long they take
  --step NAMES       only steps of this kind; of several, such as split,cut-link, each begins in the middle of the one before.
                     Given several times, the rounds take turns
  --without NAMES    no steps of these kinds, such as restore,move
  --report FILE      counts what was done and what was under way together, in all runs with this file
  --list             names the kinds
CFGSERVER_BIN names another program to test than the one of this folder.";

pub(crate) struct Options {
    pub(crate) minutes: u64,
    pub(crate) seed: u64,
    pub(crate) has_joined: bool,
    pub(crate) steps: Vec<u64>,
    /// The names of the steps of each round.
    rounds: Vec<Vec<String>>,
    without: Vec<String>,
    pub(crate) report: PathBuf,
    pub(crate) list: bool,
    pub(crate) help: bool,
}

impl Options {
    /// The kinds that the seed may choose.
    pub(crate) fn kinds(&self) -> Vec<&'static Step> {
        steps::all()
            .filter(|step| self.has_joined || !is_of_joined(step.name))
            .filter(|step| self.without.iter().all(|name| name != step.name))
            .collect()
    }

    /// The steps of a round, numbered from 1, if they were named.
    pub(crate) fn named(&self, number: u64) -> Option<Vec<&'static Step>> {
        let names = self.rounds.iter().cycle().nth(usize::try_from(number - 1).ok()?)?;
        let find = |name: &String| steps::all().find(|step| step.name == *name);
        Some(names.iter().filter_map(find).collect())
    }
}

fn is_of_joined(name: &str) -> bool {
    steps::OF_JOINED_POOLS.iter().any(|step| step.name == name)
}

pub(crate) fn parse(words: &[String]) -> Result<Options, String> {
    let mut options = Options {
        minutes: 1,
        seed: 1,
        has_joined: false,
        steps: Vec::new(),
        rounds: Vec::new(),
        without: Vec::new(),
        report: PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("operate/report.md"),
        list: false,
        help: false,
    };
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        let mut value = || rest.next().ok_or(format!("{word} needs a value"));
        let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text} is no number"));
        match word.as_str() {
            "--minutes" => options.minutes = number(value()?)?,
            "--seed" => options.seed = number(value()?)?,
            "--steps" => options.steps = value()?.split(',').map(number).collect::<Result<_, _>>()?,
            "--step" => options.rounds.push(value()?.split(',').map(str::to_owned).collect()),
            "--without" => options.without = value()?.split(',').map(str::to_owned).collect(),
            "--report" => options.report = std::path::absolute(value()?).map_err(|error| error.to_string())?,
            "--joined" => options.has_joined = true,
            "--list" => options.list = true,
            "--help" => options.help = true,
            _ => return Err(format!("unknown: {word}")),
        }
    }
    options.has_joined |= options.rounds.iter().flatten().any(|name| is_of_joined(name));
    let is_unknown = |name: &&String| steps::all().all(|step| step.name != **name);
    match options.rounds.iter().flatten().chain(&options.without).find(is_unknown) {
        Some(name) => Err(format!("there is no step {name}: see --list")),
        None => Ok(options),
    }
}
