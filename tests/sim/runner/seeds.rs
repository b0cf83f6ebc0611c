//! Which seeds a sweep runs.

use std::ops::RangeInclusive;

/// Single seeds, then a range that is not empty.
#[derive(Clone, Debug)]
pub(super) struct Seeds {
    single: &'static [u64],
    range: RangeInclusive<u64>,
    /// Seeds of the range that are left out.
    gaps: Vec<u64>,
}

impl Seeds {
    pub(super) fn new(single: &'static [u64], range: RangeInclusive<u64>) -> Self {
        Self { single, range, gaps: Vec::new() }
    }

    pub(super) fn without(self, seeds: impl Iterator<Item = u64>) -> Self {
        Self { gaps: seeds.filter(|seed| self.range.contains(seed)).collect(), ..self }
    }

    /// Parses `A..B`, which includes both ends.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text} is not a number"));
        let (low, high) = text.split_once("..").ok_or("expected A..B")?;
        let range = number(low)?..=number(high)?;
        if range.is_empty() {
            return Err("the range is empty".to_owned());
        }
        Ok(Self::new(&[], range))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        self.single.iter().copied().chain(self.range.clone().filter(|seed| !self.gaps.contains(seed)))
    }

    pub(super) fn count(&self) -> u64 {
        let span = self.range.end().saturating_sub(*self.range.start());
        span.saturating_add(1 + self.single.len() as u64) - self.gaps.len() as u64
    }
}
