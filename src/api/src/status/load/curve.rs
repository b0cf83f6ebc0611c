//! Per-minute load time series of one group, Redis Cluster or host.

use cfgserver_model::Instant;
use serde::Serialize;

use super::Load;

pub(super) const MINUTES: u64 = 60;
/// Mantissa bits of a packed number: exact up to 1,023, and within 0.1 % above.
const DIGITS: u32 = 10;

/// Ring buffer of requests, clients and memory, indexed by minute of the hour. Packed because a
/// node keeps thousands.
type Minutes = [[u16; 3]; MINUTES as usize];

/// The current load of one object and, optionally, its per-minute means for the last hour.
#[derive(Debug, Default)]
pub(super) struct LoadSeries {
    pub(super) now: Load,
    /// Per-minute means; `None` if only the current load is kept.
    minutes: Option<Box<Minutes>>,
}

/// Per-minute means for up to an hour, ending with the current minute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct LoadByMinute {
    pub requests_per_second: Vec<u64>,
    pub clients: Vec<u64>,
    pub memory_used: Vec<u64>,
}

pub(super) fn minute(at: Instant) -> u64 {
    at.0 / 60_000
}

fn place(minute: u64) -> usize {
    usize::try_from(minute % MINUTES).unwrap_or(0)
}

fn pack(number: u64) -> u16 {
    let shift = (u64::BITS - number.leading_zeros()).saturating_sub(DIGITS);
    u16::try_from(u64::from(shift) << DIGITS | number >> shift).unwrap_or(u16::MAX)
}

/// Returns the midpoint of the range that packs to this value; otherwise running means would drift
/// downward.
fn unpack(packed: u16) -> u64 {
    let (shift, digits) = (packed >> DIGITS, u64::from(packed) & ((1 << DIGITS) - 1));
    digits << shift | (1 << shift) >> 1
}

impl LoadSeries {
    pub(super) fn with_hour() -> Self {
        Self { now: Load::default(), minutes: Some(Box::new([[0; 3]; MINUTES as usize])) }
    }

    /// Averages a sample into the last of `minutes`, which already has `earlier` samples. The
    /// minutes before it were missed because the node stalled, and get the same sample.
    pub(super) fn add(&mut self, load: Load, minutes: std::ops::RangeInclusive<u64>, earlier: u64) {
        self.now = load;
        let Some(kept) = &mut self.minutes else { return };
        let numbers = [load.requests_per_second, load.clients, load.memory.memory_used];
        for minute in minutes.rev().take(MINUTES as usize) {
            for (packed, number) in kept[place(minute)].iter_mut().zip(numbers) {
                let sum = unpack(*packed).saturating_mul(earlier).saturating_add(number);
                *packed = pack(sum.saturating_add(earlier.div_ceil(2)) / (earlier + 1));
            }
        }
    }
}

impl LoadByMinute {
    /// Sums the series over `minutes`; empty if any of them keeps no history.
    pub(super) fn sum<'a>(curves: impl Iterator<Item = &'a LoadSeries>, minutes: std::ops::Range<u64>) -> Self {
        let places = Vec::from_iter(minutes.map(place));
        let mut sums = [(); 3].map(|()| vec![0_u64; places.len()]);
        for curve in curves {
            let Some(kept) = &curve.minutes else {
                return Self::default();
            };
            for (at, place) in places.iter().enumerate() {
                for (sums, packed) in sums.iter_mut().zip(kept[*place]) {
                    sums[at] = sums[at].saturating_add(unpack(packed));
                }
            }
        }
        let [requests_per_second, clients, memory_used] = sums;
        Self { requests_per_second, clients, memory_used }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_numbers_are_exact_when_small_and_close_when_large() {
        assert!((0..1_024).all(|number| unpack(pack(number)) == number));
        for number in [1_024, 1_025, 80_901, 3 << 30, 12_345_678_901_234, u64::MAX] {
            assert!(unpack(pack(number)).abs_diff(number) <= number / 1_000, "{number}");
        }
    }
}
