//! Detects audit log records that were dated by a wrong clock.

use std::collections::BTreeSet;

use cfgserver_model::{Revision, Timestamp};

use super::History;
use crate::CLOCK_SKEW_MS_MAX;

impl History {
    /// Returns the records whose dates must be wrong: they are after `wall`, or out of order with
    /// their neighbours. Most clocks are right most of the time, so as few records as possible are
    /// flagged.
    pub fn misdated(&self, wall: Timestamp) -> BTreeSet<Revision> {
        let mut records: Vec<(Revision, Timestamp)> = self
            .before(Revision::MAX)
            .map(|(revision, record)| (revision, record.dated()))
            .collect();
        records.reverse();
        let end = Timestamp(wall.0.saturating_add(CLOCK_SKEW_MS_MAX));
        let (possible, later): (Vec<_>, Vec<_>) = records.into_iter().partition(|(_, date)| *date <= end);
        let misfits = misfits(&possible);
        misfits
            .into_iter()
            .chain(later.into_iter().map(|(revision, _)| revision))
            .collect()
    }
}

/// Returns the records outside the longest non-decreasing subsequence of dates, allowing for normal
/// clock skew.
fn misfits(records: &[(Revision, Timestamp)]) -> Vec<Revision> {
    // The places of the records with which series end, the shortest series first; and for each record the one before it.
    let (mut ends, mut before) = (Vec::<usize>::new(), vec![None; records.len()]);
    for (place, (_, date)) in records.iter().enumerate() {
        let length = ends.partition_point(|end| records[*end].1 <= *date);
        before[place] = length.checked_sub(1).map(|last| ends[last]);
        match ends.get_mut(length) {
            Some(end) => *end = place,
            None => ends.push(place),
        }
    }
    let mut next = ends.last().copied();
    let mut found = Vec::new();
    let mut after = None;
    for (place, (revision, date)) in records.iter().enumerate().rev() {
        if next == Some(place) {
            (next, after) = (before[place], Some(*date));
            continue;
        }
        // Clocks of two nodes differ a little.
        let is_late = after.is_some_and(|after: Timestamp| date.0 > after.0.saturating_add(CLOCK_SKEW_MS_MAX));
        let is_early = next.is_some_and(|last| date.0.saturating_add(CLOCK_SKEW_MS_MAX) < records[last].1.0);
        found.extend((is_late || is_early).then_some(*revision));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn misfits(hours: &[u64]) -> Vec<u64> {
        let dated = |(number, hour): (usize, &u64)| (number as Revision, Timestamp(hour * HOUR_MS));
        let records: Vec<_> = hours.iter().enumerate().map(dated).collect();
        let mut found = super::misfits(&records);
        found.reverse();
        found
    }

    #[test]
    fn as_few_dates_as_possible_are_taken_for_wrong() {
        assert_eq!(misfits(&[]), [0; 0]);
        assert_eq!(misfits(&[10, 10, 11]), [0; 0]);
        assert_eq!(misfits(&[10, 18, 18, 11, 12, 19]), [1, 2], "a clock was ahead");
        assert_eq!(misfits(&[10, 11, 2, 12]), [2], "a clock was behind");
        assert_eq!(misfits(&[10, 18, 11]), [1], "the last one decides");
    }

    #[test]
    fn clocks_may_differ_a_little() {
        let records = [
            (1, Timestamp(HOUR_MS)),
            (2, Timestamp(HOUR_MS - 5_000)),
            (3, Timestamp(HOUR_MS + 1)),
        ];
        assert_eq!(super::misfits(&records), [0; 0]);
    }
}
