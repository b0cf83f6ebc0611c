//! A scripted history: one known defect, or one that was mended. Its steps wait for states of the world, so that no change of timing
//! shifts it.

use std::ops::RangeInclusive;

use super::Run;
use crate::record::Story;

/// The seeds that decide the delays. A history must end the same way with each of them.
const TIMINGS: RangeInclusive<u64> = 1..=4;

pub(crate) struct History {
    /// Its name in tests, in `scripts/sim --history` and in the manual.
    pub(crate) name: &'static str,
    /// For an expected failure, the beginning of the invariant's complaint.
    pub(crate) fails_with: Option<&'static str>,
    pub(crate) run: fn(u64, Story) -> Run,
}

impl History {
    /// The first timing with another end than the expected one, and that end.
    pub(super) fn surprise(&self) -> Option<(u64, String)> {
        TIMINGS.into_iter().find_map(|timing| {
            let result = (self.run)(timing, Story::default()).result;
            let is_expected = match (&result, self.fails_with) {
                (Err(why), Some(expected)) => why.starts_with(expected),
                (result, expected) => result.is_ok() && expected.is_none(),
            };
            let why = format!("expected the failure {:?}, and found {:?}", self.fails_with, result.err());
            (!is_expected).then_some((timing, why))
        })
    }
}
