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

use std::fs;
use std::path::{Path, PathBuf};

use cfgserver_test_support::golden::updates_expected;
use cluster::FakeCluster;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/scenarios")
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
    let mut files: Vec<PathBuf> = fs::read_dir(folder())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    assert!(!files.is_empty(), "no scenario files");
    let mut wrong = Vec::new();
    for path in files {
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
    assert!(
        wrong.is_empty(),
        "scenarios differ (CFGSERVER_UPDATE_EXPECTED=1 rewrites them):\n{}",
        wrong.join("\n")
    );
}

fn first_difference(expected: &str, actual: &str) -> String {
    let mut lines = expected.lines().zip(actual.lines()).enumerate();
    let found = lines.find(|(_, (expected, actual))| expected != actual);
    found.map_or_else(
        || "  one is longer than the other".to_owned(),
        |(number, (expected, actual))| format!("  line {}\n  - {expected}\n  + {actual}", number + 1),
    )
}
