//! The keys that may differ between the two sides, and how far their copies are.
//!
//! ```text
//! waiting -> asked for -> copied -> seen in the follower's stream: settled
//!    ^           |-> big      |
//!    \------------------------/ another conflict
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::Side;
use crate::core::joined::batch::Step;
use crate::core::joined::mark::UNSETTLED;

const NAMES_AT_ONCE: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Waiting,
    /// In the question with this number.
    Asked(u64),
    /// At this byte of the decider's stream.
    Copied(u64),
    Big,
}

/// Concurrent writes to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    pub key: Bytes,
    /// The command that met one of the other side, and its side.
    pub command: String,
    pub side: Side,
    pub at_ms: u64,
}

/// A key that is too big to be copied by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BigKey {
    pub key: Bytes,
    pub elements: u64,
    pub bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Unsettled {
    stages: BTreeMap<Bytes, Stage>,
    waiting: VecDeque<Bytes>,
    copied: VecDeque<(u64, Bytes)>,
    big: BTreeMap<Bytes, (u64, u64)>,
    /// Keys of a filling that have had no copy yet.
    unfilled: BTreeSet<Bytes>,
    /// Whether the follower's set is to have a name, where it may be otherwise now.
    news: BTreeMap<Bytes, bool>,
}

impl Unsettled {
    pub(super) fn new(names: Vec<Bytes>) -> Self {
        let mut unsettled = Self::default();
        names.iter().for_each(|name| _ = unsettled.add(name));
        unsettled.news.clear();
        unsettled
    }

    pub(super) fn stage(&self, key: &[u8]) -> Option<Stage> {
        self.stages.get(key).copied()
    }

    pub(super) fn is_big(&self, key: &[u8]) -> bool {
        self.big.contains_key(key)
    }

    pub(super) fn awaits_copy(&self, key: &[u8]) -> bool {
        self.stage(key).is_some_and(|stage| !matches!(stage, Stage::Copied(_)))
    }

    /// Returns whether the key was equal on both sides, or about to be.
    pub(super) fn add(&mut self, key: &[u8]) -> bool {
        let stage = self.stage(key);
        if !matches!(stage, None | Some(Stage::Copied(_))) {
            return false;
        }
        let key = Bytes::copy_from_slice(key);
        if stage.is_none() {
            self.news.insert(key.clone(), true);
        }
        self.stages.insert(key.clone(), Stage::Waiting);
        self.waiting.push_back(key);
        true
    }

    pub(super) fn add_unfilled(&mut self, key: &[u8]) {
        self.add(key);
        if let Some((key, Stage::Waiting | Stage::Asked(_))) = self.stages.get_key_value(key) {
            self.unfilled.insert(key.clone());
        }
    }

    /// A key that is asked for, or big, waits for another question.
    pub(super) fn ask_again(&mut self, key: &[u8]) {
        if let Some((key, Stage::Asked(_) | Stage::Big)) = self.stages.get_key_value(key) {
            let key = key.clone();
            self.big.remove(&key);
            self.stages.insert(key.clone(), Stage::Waiting);
            self.waiting.push_back(key);
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn ask(&mut self, count: usize, number: u64) -> Vec<Bytes> {
        let keys = Vec::from_iter(self.waiting.drain(..count.min(self.waiting.len())));
        self.stages
            .extend(keys.iter().map(|key| (key.clone(), Stage::Asked(number))));
        keys
    }

    pub(super) fn ask_big(&mut self, key: &Bytes, number: u64) -> bool {
        let is_big = self.big.remove(key).is_some();
        self.stages.extend(is_big.then(|| (key.clone(), Stage::Asked(number))));
        is_big
    }

    pub(super) fn set_copied(&mut self, key: Bytes, end: u64) {
        self.unfilled.remove(&key);
        self.stages.insert(key.clone(), Stage::Copied(end));
        self.copied.push_back((end, key));
    }

    pub(super) fn set_big(&mut self, key: Bytes, elements: u64, bytes: u64) {
        self.unfilled.remove(&key);
        self.stages.insert(key.clone(), Stage::Big);
        self.big.insert(key, (elements, bytes));
    }

    /// The follower has applied the copies up to this byte, and no write met them.
    pub(super) fn confirm(&mut self, judged: u64) {
        while let Some((end, key)) = self.copied.front().filter(|(end, _)| *end <= judged).cloned() {
            self.copied.pop_front();
            if self.stage(&key) == Some(Stage::Copied(end)) {
                self.stages.remove(&key);
                // A name that was never stored needs no removal.
                if self.news.remove(&key).is_none() {
                    self.news.insert(key, false);
                }
            }
        }
    }

    pub(super) fn has_news(&self) -> bool {
        !self.news.is_empty()
    }

    /// The steps that bring the follower's set up to date.
    pub(super) fn take_news(&mut self) -> Vec<Step> {
        let news = std::mem::take(&mut self.news);
        let mut steps = Vec::new();
        for (command, is_named) in [("SADD", true), ("SREM", false)] {
            let names = Vec::from_iter(
                news.iter()
                    .filter(|(_, its)| **its == is_named)
                    .map(|(name, _)| name.clone()),
            );
            let first = [command, UNSETTLED].map(|word| Bytes::from_static(word.as_bytes()));
            steps.extend(
                names
                    .chunks(NAMES_AT_ONCE)
                    .map(|names| Step::Run([&first, names].concat())),
            );
        }
        steps
    }

    pub(super) fn unfilled(&self) -> usize {
        self.unfilled.len()
    }

    pub(super) fn len(&self) -> usize {
        self.stages.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.stages.is_empty()
    }

    pub(super) fn has_work(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn big_count(&self) -> usize {
        self.big.len()
    }

    pub(super) fn big(&self) -> impl Iterator<Item = BigKey> {
        let big = self.big.iter();
        big.map(|(key, (elements, bytes))| BigKey {
            key: key.clone(),
            elements: *elements,
            bytes: *bytes,
        })
    }
}
