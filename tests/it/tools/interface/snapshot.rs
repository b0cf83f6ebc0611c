//! Loads, verifies and records the snapshots of one part of the interface.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use cfgserver_test_support::{cfgserver, shown};

use super::ACCEPTED;
use super::facts::Facts;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/tools/interface/snapshots");

pub(super) struct Snapshots {
    /// The facts of each release up to the version of the program under test.
    releases: BTreeMap<String, Facts>,
    /// The file to create, when recording.
    target: Option<PathBuf>,
}

impl Snapshots {
    /// Returns `None` if the program under test is older than `since`, the first release with this part.
    pub(super) fn load(part: &str, since: &str) -> Option<Self> {
        let (_, text) = shown(&cfgserver().arg("--version").output().unwrap());
        let version = text.split_whitespace().nth(1).expect("a version");
        if numbers(version) < numbers(since) {
            return None;
        }
        let file = |release: &str| Path::new(DIRECTORY).join(release).join(format!("{part}.txt"));
        let is_recording = std::env::var_os("CFGSERVER_RECORD_INTERFACE").is_some();
        let target = Some(file(version)).filter(|file| is_recording && !file.exists());
        let mut releases = BTreeMap::new();
        for entry in fs::read_dir(DIRECTORY).unwrap() {
            let release = entry.unwrap().file_name().into_string().unwrap();
            let path = file(&release);
            if (numbers(since)..=numbers(version)).contains(&numbers(&release)) && target.as_ref() != Some(&path) {
                let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
                let facts = with_accepted_changes(Facts::parse(&text), &release, version);
                releases.insert(release, facts);
            }
        }
        Some(Self { releases, target })
    }

    pub(super) fn is_recording(&self) -> bool {
        self.target.is_some()
    }

    /// The facts of all releases together.
    pub(super) fn pinned(&self) -> Facts {
        let mut all = Facts::default();
        self.releases.values().for_each(|facts| all.merge(facts));
        all
    }

    /// Fails with a list of the pinned facts that were not observed. When recording, first writes the new snapshot.
    pub(super) fn verify(&self, observed: &Facts) {
        if let Some(target) = &self.target {
            fs::create_dir_all(target.parent().unwrap()).unwrap();
            fs::write(target, observed.to_string()).unwrap();
        }
        let mut breaks = BTreeMap::<String, Vec<&str>>::new();
        for (release, facts) in &self.releases {
            for text in facts.breaks(observed) {
                breaks.entry(text).or_default().push(release);
            }
        }
        let lines = Vec::from_iter(breaks.iter().map(|(text, releases)| format!("  {text} ({})", releases.join(", "))));
        assert!(
            lines.is_empty(),
            "the released interface is broken:\n{}\nRestore these items or keep an alias; do not edit the snapshots.",
            lines.join("\n")
        );
    }
}

fn numbers(version: &str) -> Vec<u32> {
    let parse = |number: &str| number.parse().unwrap_or_else(|_| panic!("not a version: {version}"));
    version.split(['.', '-', '+']).take(3).map(parse).collect()
}

/// Applies the breaks that were accepted after `release`, up to `version`.
fn with_accepted_changes(mut facts: Facts, release: &str, version: &str) -> Facts {
    for change in ACCEPTED {
        if numbers(release) < numbers(change.release) && numbers(change.release) <= numbers(version) {
            change.items.iter().for_each(|item| facts.replace(item, change.old, change.new));
        }
    }
    facts
}

#[test]
fn an_accepted_change_applies_only_to_its_items_in_older_releases() {
    let change = ACCEPTED.iter().find(|change| change.release == "0.4.0").unwrap();
    let facts = |property| Facts::parse(&format!("{} => {property}\nother => {}", change.items[0], change.old));
    assert_eq!(with_accepted_changes(facts(change.old), "0.3.0", "0.10.0"), facts(change.new.unwrap()));
    assert_eq!(with_accepted_changes(facts(change.old), "0.4.0", "0.10.0"), facts(change.old));
}
