//! Measures the throughput of full resyncs, to estimate the remaining time.

use std::collections::BTreeMap;

use cfgserver_model::{DurationMs, Instant};

use crate::planned_work::{MembersPhase, MembersRow};

/// Minimum number of transferred bytes for an estimate. The next constant is the minimum measuring
/// time.
const COPIED_BYTES_MIN: u64 = 16 << 20;
const COPYING_MS_MIN: DurationMs = 3_000;
/// Longest gap between polls that counts as transfer time. After a longer one, other resyncs have
/// started.
const POLL_GAP_MS_MAX: DurationMs = 60_000;
/// Measuring time after which the totals are halved, so that older samples count less.
const COPYING_MS_MAX: DurationMs = 10 * 60_000;

/// Throughput of full resyncs, as measured during this leadership.
#[derive(Debug, Default)]
pub(super) struct ResyncRate {
    /// Remaining bytes of each group at the last poll.
    lacked: BTreeMap<String, u64>,
    looked_at: Instant,
    copied_bytes: u64,
    /// Time during which full resyncs were running.
    copying_ms: DurationMs,
}

impl ResyncRate {
    /// Records the progress of all groups. Returns the estimated remaining time, or `None` while it
    /// is unknown.
    pub(super) fn update(&mut self, rows: &[MembersRow], now: Instant) -> Option<DurationMs> {
        let passed_ms = Some(now.since(self.looked_at)).filter(|ms| *ms <= POLL_GAP_MS_MAX);
        let mut lacked = BTreeMap::new();
        let mut copied_bytes = 0_u64;
        for row in rows {
            let before = self.lacked.remove(&row.group);
            // A total of zero means that the primary's INFO is missing, which must not count as progress.
            let is_known = row.total_bytes > 0 || row.joining.is_empty();
            let lacks = if is_known { Some(row.remaining_bytes()) } else { before };
            let Some(lacks) = lacks else { continue };
            copied_bytes += before.unwrap_or(lacks).saturating_sub(lacks);
            lacked.insert(row.group.clone(), lacks);
        }
        if copied_bytes > 0 || rows.iter().any(|row| row.phase == MembersPhase::Copying) {
            self.copied_bytes += copied_bytes;
            self.copying_ms += passed_ms.unwrap_or(0);
        }
        (self.lacked, self.looked_at) = (lacked, now);
        if self.copying_ms > COPYING_MS_MAX {
            (self.copied_bytes, self.copying_ms) = (self.copied_bytes / 2, self.copying_ms / 2);
        }
        let is_measured = self.copied_bytes >= COPIED_BYTES_MIN && self.copying_ms >= COPYING_MS_MIN;
        let left: u64 = self.lacked.values().sum();
        let left_ms = u128::from(left) * u128::from(self.copying_ms) / u128::from(self.copied_bytes.max(1));
        u64::try_from(left_ms).ok().filter(|_| is_measured && left > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(group: &str, copied_gib: u64, total_gib: u64) -> MembersRow {
        MembersRow {
            group: group.to_owned(),
            phase: MembersPhase::Copying,
            joining: vec!["10.0.0.3:6379".to_owned()],
            copied_bytes: copied_gib << 30,
            total_bytes: total_gib << 30,
            ..MembersRow::default()
        }
    }

    #[test]
    fn the_rest_takes_as_long_as_the_copies_before() {
        let mut pace = ResyncRate::default();
        assert_eq!(pace.update(&[row("a", 0, 10), row("b", 0, 10)], Instant(100_000)), None);
        let rows = [row("a", 2, 10), row("b", 0, 10)];
        assert_eq!(pace.update(&rows, Instant(106_000)), Some(54_000));
        // The new instance of group "a" has joined.
        let mut joined = row("a", 0, 0);
        joined.joining.clear();
        let rows = [joined, row("b", 0, 10)];
        assert_eq!(pace.update(&rows, Instant(130_000)), Some(30_000));
        assert_eq!(pace.update(&rows[..1], Instant(130_050)), None, "nothing is left");
    }

    #[test]
    fn a_primary_that_is_not_seen_is_no_progress() {
        let mut pace = ResyncRate::default();
        pace.update(&[row("a", 1, 10)], Instant(100_000));
        assert_eq!(pace.update(&[row("a", 0, 0)], Instant(110_000)), None);
        assert_eq!(pace.update(&[row("a", 1, 10)], Instant(120_000)), None);
        assert_eq!(pace.copied_bytes, 0);
    }
}
