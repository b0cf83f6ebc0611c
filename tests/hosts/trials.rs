//! The runs that belong to the test suite, for cargo-nextest and `cargo test`.

use std::process::Command;

use cfgserver_test_support::is_long_run;
use libtest_mimic::Trial;

use crate::{enclosure, guides, operate};

/// Fixed rounds instead of a duration, so that a slow machine tests as much as a fast one. They are named, because a new kind of
/// step reorders the rounds of every seed.
const OPERATE: [&str; 11] = [
    operate::WORD,
    "--seed",
    "1",
    "--step",
    "kill-node,second-primary,mishap",
    "--step",
    "node-clock,drain",
    "--step",
    "restart-agent,kill-primary",
    "--step",
    "abandoned-transfer,replace-all-nodes",
];

/// Variants of other guides, which only `scripts/test --all` runs.
const SLOW_GUIDES: [&str; 2] = ["backup-under-run", "sentinel-by-moves"];

pub(crate) fn all() -> Vec<Trial> {
    let guides = guides::ALL.map(|(name, _)| {
        trial(&format!("guides::{name}"), &[guides::WORD, name]).with_ignored_flag(SLOW_GUIDES.contains(&name))
    });
    let mut trials = Vec::from(guides);
    let rounds = ["--steps", if is_long_run() { "1,2,3,4" } else { "1,2" }];
    trials.push(trial("operate::first_rounds", &[&OPERATE[..], &rounds].concat()));
    // scripts/test sets the variable, and there nothing may be skipped.
    if std::env::var_os("CFGSERVER_TEST_ALL").is_none()
        && let Err(why) = enclosure::launcher()
    {
        eprintln!("skipped: {why}");
        return trials.into_iter().map(|trial| trial.with_ignored_flag(true)).collect();
    }
    trials
}

/// A test that runs this binary with the given arguments.
fn trial(name: &str, arguments: &[&str]) -> Trial {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(arguments);
    Trial::test(name, move || match command.status()? {
        status if status.success() => Ok(()),
        status => Err(status.into()),
    })
}
