//! A fixed-bucket histogram of durations.

use crate::DurationMs;

/// Upper bounds of the buckets, in milliseconds. Longer durations are in the last bucket, which has none.
const BOUNDS_MS: [DurationMs; 16] =
    [1, 2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000, 300_000];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    buckets: [u64; BOUNDS_MS.len() + 1],
    sum_ms: DurationMs,
}

impl Histogram {
    pub fn observe(&mut self, ms: DurationMs) {
        self.buckets[BOUNDS_MS.partition_point(|bound| *bound < ms)] += 1;
        self.sum_ms = self.sum_ms.saturating_add(ms);
    }

    /// Returns each bucket's upper bound and cumulative count. The last bound is `None` (infinity),
    /// with the total count.
    pub fn cumulative(&self) -> impl Iterator<Item = (Option<DurationMs>, u64)> {
        let bounds = BOUNDS_MS.iter().copied().map(Some).chain([None]);
        let mut count = 0;
        bounds.zip(self.buckets).map(move |(bound, more)| {
            count += more;
            (bound, count)
        })
    }

    /// Returns the sum of all observed durations.
    pub fn sum_ms(&self) -> DurationMs {
        self.sum_ms
    }
}
