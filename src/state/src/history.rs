//! The audit log: who changed what, when and why, and how long each switch took.
//!
//! [`record()`] compares the state before and after each entry, so no command can be missed. The
//! leader's own discoveries are not recorded. Nothing is recorded below [`HISTORY_LEVEL`], because
//! older nodes cannot read the records.

mod changes;
mod joined;
mod record;
mod redis_clusters;
mod stored_text;
mod switches;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use cfgserver_model::{DAY_MS, DurationMs, Event, GroupName, RequestedBy, Revision, Timestamp};
use imbl::OrdMap;
pub use record::{
    ChangedValue, HistoryEvent, HistoryRecord, NewGroupPrimary, ObjectKind, OperatorChange, SwitchKind, SwitchRecord,
};
pub use stored_text::{ChangeKind, TimedValue};

use crate::{CLOCK_SKEW_MS_MAX, DirtyRecords, Entry, State};

/// Feature level from which the cluster keeps an audit log.
pub const HISTORY_LEVEL: u32 = 3;
/// Feature level from which records have wall-clock dates and are not pruned by age, because a
/// briefly wrong clock would delete them all.
const DATES_LEVEL: u32 = 5;

/// The cluster's audit log.
///
/// Operators' changes and automatic events (switches, keeper assignments) have separate size
/// limits, so that a dead host with thousands of primaries cannot evict what operators did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    changes: BoundedRecords,
    switches: BoundedRecords,
}

/// The records of one category, by revision, with their total size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct BoundedRecords {
    records: OrdMap<Revision, Arc<HistoryRecord>>,
    bytes: u64,
}

impl History {
    /// Maximum age of a record. Applies only below `DATES_LEVEL`.
    pub const AGE_MS_MAX: DurationMs = 90 * DAY_MS;
    /// Maximum number of records per category.
    pub const RECORDS_MAX: usize = 10_000;
    /// Approximate maximum size of the records per category.
    pub const BYTES_MAX: u64 = 4 << 20;
    /// Maximum records that one entry prunes per category, so that it does not delay later entries.
    const REMOVED_AT_ONCE: usize = 16;

    /// Returns the records before `revision`, newest first.
    pub fn before(&self, revision: Revision) -> impl Iterator<Item = (Revision, &Arc<HistoryRecord>)> {
        let [mut changes, mut switches] =
            [&self.changes, &self.switches].map(|shelf| shelf.records.range(..revision).rev().peekable());
        std::iter::from_fn(move || {
            let change_is_later = match (changes.peek(), switches.peek()) {
                (Some((change, _)), Some((switch, _))) => change > switch,
                (change, _) => change.is_some(),
            };
            let latest = if change_is_later { changes.next() } else { switches.next() };
            latest.map(|(revision, record)| (*revision, record))
        })
    }

    pub fn revisions(&self) -> impl Iterator<Item = Revision> {
        let all = [&self.changes, &self.switches].into_iter();
        all.flat_map(|shelf| shelf.records.keys().copied())
    }

    pub fn get(&self, revision: Revision) -> Option<&Arc<HistoryRecord>> {
        let changed = self.changes.records.get(&revision);
        changed.or_else(|| self.switches.records.get(&revision))
    }

    /// Returns the change that gave an object's option its current value, if it is still recorded.
    /// Options are named as in the fleet file and `SENTINEL SET`.
    pub fn latest(&self, kind: ObjectKind, name: &str, option: &str) -> Option<(Revision, &Arc<HistoryRecord>)> {
        let sets = |record: &HistoryRecord| match &record.what {
            HistoryEvent::Changed(changed) => changed.values.iter().any(|value| value.sets(kind, name, option)),
            HistoryEvent::Switched(_) => false,
        };
        let mut records = self.changes.records.iter().rev();
        let (revision, record) = records.find(|(_, record)| sets(record))?;
        Some((*revision, record))
    }

    /// Returns who last started, changed or ended a drain of this host.
    pub fn last_drain_by(&self, host: IpAddr) -> RequestedBy {
        let (_, record) = self.latest(ObjectKind::Cluster, ObjectKind::CLUSTER, &changes::drain_option(host))?;
        record.by.clone()
    }

    /// Whether an object was changed after `revision`, or may have been: records of large changes
    /// are truncated.
    pub fn has_changed_since(&self, revision: Revision, kind: ObjectKind, name: &str) -> bool {
        let later = (Bound::Excluded(revision), Bound::Unbounded);
        let mut records = self.changes.records.range(later);
        records.any(|(_, record)| match &record.what {
            HistoryEvent::Changed(changed) => {
                changed.left_out > 0 || changed.values.iter().any(|value| value.is_about(kind, name))
            }
            HistoryEvent::Switched(_) => false,
        })
    }

    /// Counts a group's consecutive aborted switchovers after `since` and after its last switch,
    /// with at most `pause_ms` between them.
    pub fn aborted_switchovers(&self, group: &GroupName, since: Timestamp, pause_ms: DurationMs) -> u32 {
        let (mut number, mut last) = (0, None);
        for record in self.switches.records.values().rev() {
            let last_at = *last.get_or_insert(record.at);
            if record.at <= since || last_at.0.saturating_sub(record.at.0) > pause_ms {
                break;
            }
            let HistoryEvent::Switched(switched) = &record.what else {
                continue;
            };
            if switched.group != *group {
                continue;
            }
            if switched.fault.is_none() {
                break;
            }
            if matches!(switched.kind, SwitchKind::Planned | SwitchKind::Coordinated) {
                (number, last) = (number + 1, Some(record.at));
            }
        }
        number
    }

    fn shelf(&mut self, record: &HistoryRecord) -> &mut BoundedRecords {
        let is_seen = |value: &ChangedValue| {
            value.kind == ObjectKind::Keeper || value.kind == ObjectKind::RedisCluster && record.by.is_none()
        };
        match &record.what {
            // Only operators' changes go here: a flapping link would otherwise evict them with automatic ones.
            HistoryEvent::Changed(changed) if !changed.values.iter().all(is_seen) => &mut self.changes,
            _ => &mut self.switches,
        }
    }

    /// Inserts a record, replacing any with the same revision.
    pub(crate) fn put(&mut self, revision: Revision, record: HistoryRecord) {
        let shelf = self.shelf(&record);
        shelf.remove(revision);
        shelf.bytes += record.size();
        shelf.records.insert(revision, Arc::new(record));
    }

    /// Removes records that exceed the limits or predate `oldest`, and returns their revisions.
    fn prune(&mut self, oldest: Timestamp) -> BTreeSet<Revision> {
        let mut removed = BTreeSet::new();
        for shelf in [&mut self.changes, &mut self.switches] {
            for _ in 0..Self::REMOVED_AT_ONCE {
                let is_full = shelf.records.len() > Self::RECORDS_MAX || shelf.bytes > Self::BYTES_MAX;
                let Some((first, record)) = shelf.records.get_min() else {
                    break;
                };
                // Never evict the newest record for its size alone.
                if record.at >= oldest && !(is_full && shelf.records.len() > 1) {
                    break;
                }
                let first = *first;
                shelf.remove(first);
                removed.insert(first);
            }
        }
        removed
    }
}

impl BoundedRecords {
    fn remove(&mut self, revision: Revision) {
        if let Some(record) = self.records.remove(&revision) {
            self.bytes -= record.size();
        }
    }
}

/// Records in the audit log what an entry has changed. Called for each entry that creates a
/// revision.
pub(super) fn record(before: &State, state: &mut State, events: &[Event], entry: &Entry, touched: &mut DirtyRecords) {
    let level = state.header().level;
    if level < HISTORY_LEVEL {
        return;
    }
    let (at, revision, by) = (state.header().now, state.revision(), &entry.by);
    let date = entry.date.unwrap_or(entry.at);
    let is_other = level >= DATES_LEVEL && at.0.saturating_sub(date.0) > CLOCK_SKEW_MS_MAX;
    let date = is_other.then_some(date);
    let changed = switches::completed(before, state, events).or_else(|| switches::lost(before, state, events, touched));
    if let Some((switched_at, mut record)) = changed {
        if switched_at == revision {
            record.date = date;
        }
        state.history_mut().put(switched_at, record);
        touched.history.insert(switched_at);
    }
    let found = match switches::detect(before, state, touched, &entry.command) {
        Some((switched, operator)) => Some((HistoryEvent::Switched(switched), operator.or_else(|| by.clone()))),
        None => {
            changes::collect(before, state, touched, events).map(|changed| (HistoryEvent::Changed(changed), by.clone()))
        }
    };
    let Some((what, by)) = found else { return };
    let history = state.history_mut();
    history.put(revision, HistoryRecord { at, date, by, what });
    touched.history.insert(revision);
    let oldest = match level {
        ..DATES_LEVEL => at.0.saturating_sub(History::AGE_MS_MAX),
        _ => 0,
    };
    touched.history.extend(history.prune(Timestamp(oldest)));
}

/// Detects audit log records that were dated by a wrong clock.
impl History {
    /// Returns the records whose dates must be wrong: they are after `wall`, or out of order with
    /// their neighbours. Most clocks are right most of the time, so as few records as possible are
    /// flagged.
    pub fn misdated(&self, wall: Timestamp) -> BTreeSet<Revision> {
        let mut records: Vec<(Revision, Timestamp)> =
            self.before(Revision::MAX).map(|(revision, record)| (revision, record.dated())).collect();
        records.reverse();
        let end = Timestamp(wall.0.saturating_add(CLOCK_SKEW_MS_MAX));
        let (possible, later): (Vec<_>, Vec<_>) = records.into_iter().partition(|(_, date)| *date <= end);
        let misfits = misfits(&possible);
        misfits.into_iter().chain(later.into_iter().map(|(revision, _)| revision)).collect()
    }
}

/// Returns the records outside the longest non-decreasing subsequence of dates, allowing for normal
/// clock skew.
fn misfits(records: &[(Revision, Timestamp)]) -> Vec<Revision> {
    // `ends[n]` is the index of the record that ends the best subsequence of length n + 1, and `before[i]` is the
    // predecessor of record i.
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
        // Tolerate the normal clock skew between nodes.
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
        let records = [(1, Timestamp(HOUR_MS)), (2, Timestamp(HOUR_MS - 5_000)), (3, Timestamp(HOUR_MS + 1))];
        assert_eq!(super::misfits(&records), [0; 0]);
    }
}
