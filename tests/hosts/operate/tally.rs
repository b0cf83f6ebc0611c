//! How often each kind of step was done, and each pair of kinds was under way together; in this run and in all before it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// Runs that are counted, as their seeds.
    seeds: Vec<u64>,
    seconds: u64,
    violations: usize,
    steps: BTreeMap<String, u64>,
    /// `one + other`, in the order of the alphabet.
    pairs: BTreeMap<String, u64>,
}

fn pair(one: &str, other: &str) -> String {
    let (first, second) = (one.min(other), one.max(other));
    format!("{first} + {second}")
}

impl Tally {
    /// A step begins while others are under way.
    pub(crate) fn begin(&mut self, step: &str, under_way: &[&str]) {
        *self.steps.entry(step.to_owned()).or_default() += 1;
        for other in under_way.iter().filter(|other| **other != step) {
            *self.pairs.entry(pair(step, other)).or_default() += 1;
        }
    }

    pub(crate) fn end(&mut self, seed: u64, seconds: u64, violations: usize) {
        self.seeds.push(seed);
        self.seconds = seconds;
        self.violations = violations;
    }

    /// Adds this run to those that the report has already, and writes it anew.
    pub(crate) fn report(mut self, path: &Path, kinds: &[&str]) {
        let counts = path.with_extension("json");
        let known = fs::read(&counts).ok();
        let known: Tally = known.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
        self.seeds.splice(0..0, known.seeds);
        self.seconds += known.seconds;
        self.violations += known.violations;
        for (mine, old) in [(&mut self.steps, known.steps), (&mut self.pairs, known.pairs)] {
            old.into_iter().for_each(|(name, count)| *mine.entry(name).or_default() += count);
        }
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder).unwrap();
        }
        fs::write(&counts, serde_json::to_vec(&self).unwrap()).unwrap();
        fs::write(path, self.text(kinds)).unwrap();
    }

    /// The counts of this run, and what is missing in all.
    pub(crate) fn text(&self, kinds: &[&str]) -> String {
        let count = |counts: &BTreeMap<String, u64>, name: &str| counts.get(name).copied().unwrap_or(0);
        let steps: Vec<String> =
            kinds.iter().map(|kind| format!("| {kind} | {} |", count(&self.steps, kind))).collect();
        let all = kinds.iter().enumerate().flat_map(|(place, one)| kinds[..place].iter().map(|other| pair(one, other)));
        let (met, never): (Vec<String>, Vec<String>) = all.partition(|pair| count(&self.pairs, pair) > 0);
        let met: Vec<String> = met.iter().map(|pair| format!("| {pair} | {} |", count(&self.pairs, pair))).collect();
        let seeds: Vec<String> = self.seeds.iter().map(u64::to_string).collect();
        format!(
            "# Operators at work\n\n{} minutes, {} violations; seeds {}\n\n| step | times |\n|---|---|\n{}\n\n{} of {} pairs were under way \
             together.\n\n| pair | times |\n|---|---|\n{}\n\nNever together: {}\n",
            self.seconds / 60,
            self.violations,
            seeds.join(", "),
            steps.join("\n"),
            met.len(),
            met.len() + never.len(),
            met.join("\n"),
            if never.is_empty() { "none".to_owned() } else { never.join(", ") }
        )
    }

    /// The same in a few lines.
    pub(crate) fn summary(&self) -> String {
        let list = |counts: &BTreeMap<String, u64>| {
            let items: Vec<String> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
            items.join(", ")
        };
        format!("steps: {}\ntogether: {}", list(&self.steps), list(&self.pairs))
    }
}
