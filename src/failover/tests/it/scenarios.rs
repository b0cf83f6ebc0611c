//! Scenario files for the planner: the planner and the replicated state run against a small model of Redis instances.
//!
//! A file under `tests/it/scenarios` is a list of steps, each a line `> command`, followed by its results: orders,
//! commits and events with their times. `CFGSERVER_UPDATE_EXPECTED=1` rewrites the results; review them as a diff.

mod cluster;
mod points;
mod render;
mod server;
mod steps;
mod watching;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use cfgserver_failover::planner::Case;
use cfgserver_test_support::golden::updates_expected;
use cluster::FakeCluster;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/scenarios")
}

/// Returns the scenario files. `CFGSERVER_SCENARIO=NAME` selects those whose names start with that.
fn files() -> Vec<PathBuf> {
    let wanted = std::env::var("CFGSERVER_SCENARIO").unwrap_or_default();
    let is_wanted = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with(&wanted) && name.ends_with(".txt")
    };
    let all = fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path());
    let mut files = Vec::from_iter(all.filter(is_wanted));
    files.sort();
    assert!(!files.is_empty(), "no scenario files");
    files
}

/// Runs the steps of a file, and writes the results of each under it.
fn replay(text: &str) -> String {
    let mut cluster = FakeCluster::new();
    let mut out = String::new();
    for line in text.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            steps::run(&mut cluster, command);
            out.push_str(line);
            out.push('\n');
            for printed in cluster.take_output() {
                out.push_str(&printed);
                out.push('\n');
            }
        } else if line.starts_with('#') || line.is_empty() {
            out.push_str(line);
            out.push('\n');
        }
    }
    out
}

#[test]
fn scenarios_go_as_written() {
    cfgserver_test_support::run_in_background();
    let update = updates_expected();
    let mut wrong = Vec::new();
    for path in files() {
        let expected = fs::read_to_string(&path).unwrap();
        let actual = replay(&expected);
        if actual == expected {
            continue;
        }
        if update {
            fs::write(&path, actual).unwrap();
        } else {
            wrong.push(format!("{}:\n{}", path.display(), first_difference(&expected, &actual)));
        }
    }
    assert!(wrong.is_empty(), "scenarios differ (CFGSERVER_UPDATE_EXPECTED=1 rewrites them):\n{}", wrong.join("\n"));
}

/// A case that no history reaches is dead code, and one that the manual lacks cannot be looked up.
#[test]
fn every_case_has_a_scenario_and_a_row_in_the_manual() {
    let scenarios = String::from_iter(files().iter().map(|path| fs::read_to_string(path).unwrap()));
    let decisions = scenarios.lines().filter_map(|line| line.split_once(" case: "));
    let printed = BTreeSet::from_iter(decisions.flat_map(|(_, cases)| cases.split("; ")));
    let unreached = Vec::from_iter(Case::ALL.iter().filter(|case| !printed.contains(case.name())));
    assert!(unreached.is_empty(), "no scenario prints {unreached:?}");

    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/internals/failover-policy.md");
    let manual = fs::read_to_string(manual).unwrap();
    let (_, tables) = manual.split_once("\n## Why did it decide that?\n").unwrap();
    let rows = tables.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` |"));
    let listed = BTreeSet::from_iter(rows.map(|(case, _)| case));
    assert_eq!(listed, BTreeSet::from_iter(Case::ALL.iter().map(|case| case.name())));
}

fn first_difference(expected: &str, actual: &str) -> String {
    let mut lines = expected.lines().zip(actual.lines()).enumerate();
    let found = lines.find(|(_, (expected, actual))| expected != actual);
    found.map_or_else(
        || "  one is longer than the other".to_owned(),
        |(number, (expected, actual))| format!("  line {}\n  - {expected}\n  + {actual}", number + 1),
    )
}
