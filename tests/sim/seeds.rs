//! Which seeds a sweep runs.

use std::ops::RangeInclusive;

/// Seeds that found a defect when they were new. Every run of the tests begins with them.
pub(crate) const KEPT: &[u64] = &[
    2_338,
    3_061,
    6_723,
    10_587,
    710_007_535,
    720_000_096,
    240_391_274_000_002_260,
    240_391_274_000_006_477,
    3_200_000_000_000_018_777,
    3_200_000_000_000_021_433,
    3_251_258_860_000_009_427,
    3_251_258_860_000_010_100,
    3_251_258_860_000_016_721,
    3_300_000_000_000_007_621,
    3_300_000_000_000_009_996,
];
/// The same for whole nodes.
#[cfg(feature = "sim")]
pub(crate) const KEPT_FULL: &[u64] = &[];

/// Single seeds, then a range.
#[derive(Clone, Debug)]
pub(crate) struct Seeds {
    first: &'static [u64],
    range: RangeInclusive<u64>,
}

impl Seeds {
    /// The fixed seeds of the tests.
    pub(crate) fn fixed(kept: &'static [u64], count: u64) -> Self {
        Self {
            first: kept,
            range: 1..=count,
        }
    }

    /// Reads `A..B`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text} is no number"));
        let (low, high) = text.split_once("..").ok_or("--seeds A..B".to_owned())?;
        Ok(Self::from(number(low)?..=number(high)?))
    }

    /// The seed at a place, from 0 on.
    pub(crate) fn at(&self, place: u64) -> Option<u64> {
        if let Some(seed) = self.first.get(place as usize) {
            return Some(*seed);
        }
        let seed = self.range.start().checked_add(place - self.first.len() as u64)?;
        self.range.contains(&seed).then_some(seed)
    }

    /// How many there are.
    pub(crate) fn count(&self) -> u64 {
        self.first.len() as u64 + self.range.end().saturating_sub(*self.range.start()) + 1
    }
}

impl From<RangeInclusive<u64>> for Seeds {
    fn from(range: RangeInclusive<u64>) -> Self {
        Self { first: &[], range }
    }
}
