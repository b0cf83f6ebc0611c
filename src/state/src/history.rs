//! Who changed what, when and why, and how long each change of a primary took.
//!
//! [`note`] looks at the state before and after each entry, so that no command can be forgotten. What the leader learns by
//! itself is no history. Below [`HISTORY_LEVEL`] nothing is kept, because older nodes cannot read the records.

mod changes;
mod joined;
mod misdated;
mod record;
mod redis_clusters;
mod stored_text;
mod switches;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use cfgserver_model::{Age, DAY_MS, Event, GroupName, Revision, Timestamp};
use imbl::OrdMap;
pub use record::{Changed, ChangedValue, Happened, HistoryRecord, ObjectKind, SwitchKind, Switched};
pub use stored_text::{ChangeKind, TimedValue};

use crate::{CLOCKS_DIFFER_MS, Entry, State, Touched};

/// The level of the cluster from which on it has a history.
pub const HISTORY_LEVEL: u32 = 3;
/// From this level on records have their dates, and none is removed for its age: a clock that is wrong for a moment would delete all.
const DATES_LEVEL: u32 = 5;

/// The history of a cluster.
///
/// Changes by operators have a limit, and so has what the nodes do, switches and keepers: a host that dies with thousands of
/// primaries must not push out what operators did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    changes: Shelf,
    switches: Shelf,
}

/// Records of one sort, by their revisions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Shelf {
    records: OrdMap<Revision, Arc<HistoryRecord>>,
    bytes: u64,
}

impl History {
    /// Before `DATES_LEVEL`, older records are removed.
    pub const AGE_MS_MAX: Age = 90 * DAY_MS;
    /// Records of one sort.
    pub const RECORDS_MAX: usize = 10_000;
    /// Bytes of the records of one sort, about.
    pub const BYTES_MAX: u64 = 4 << 20;
    /// Records that one entry removes at most: no entry may hold up the next ones.
    const REMOVED_AT_ONCE: usize = 16;

    /// The records under earlier revisions than this, the latest first.
    pub fn before(&self, revision: Revision) -> impl Iterator<Item = (Revision, &Arc<HistoryRecord>)> {
        let [mut changes, mut switches] =
            [&self.changes, &self.switches].map(|shelf| shelf.records.range(..revision).rev().peekable());
        std::iter::from_fn(move || {
            let change_is_later = match (changes.peek(), switches.peek()) {
                (Some((change, _)), Some((switch, _))) => change > switch,
                (change, _) => change.is_some(),
            };
            let latest = if change_is_later {
                changes.next()
            } else {
                switches.next()
            };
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

    /// The change that gave an option of an object its present value, if that is still known. Options are named as in the
    /// fleet file and SENTINEL SET.
    pub fn latest(&self, kind: ObjectKind, name: &str, option: &str) -> Option<(Revision, &Arc<HistoryRecord>)> {
        let sets = |record: &HistoryRecord| match &record.what {
            Happened::Changed(changed) => changed.values.iter().any(|value| value.sets(kind, name, option)),
            Happened::Switched(_) => false,
        };
        let mut records = self.changes.records.iter().rev();
        let (revision, record) = records.find(|(_, record)| sets(record))?;
        Some((*revision, record))
    }

    /// Whether anything about an object was changed after a revision, or may have been: of large changes not all is kept.
    pub fn has_changed_since(&self, revision: Revision, kind: ObjectKind, name: &str) -> bool {
        let later = (Bound::Excluded(revision), Bound::Unbounded);
        let mut records = self.changes.records.range(later);
        records.any(|(_, record)| match &record.what {
            Happened::Changed(changed) => {
                changed.left_out > 0 || changed.values.iter().any(|value| value.is_about(kind, name))
            }
            Happened::Switched(_) => false,
        })
    }

    /// How many planned moves of a group were given up one after the other: after `since`, after its last switch, and with less
    /// than `pause_ms` between them.
    pub fn moves_given_up(&self, group: &GroupName, since: Timestamp, pause_ms: Age) -> u32 {
        let (mut number, mut last) = (0, None);
        for record in self.switches.records.values().rev() {
            let last_at = *last.get_or_insert(record.at);
            if record.at <= since || last_at.0.saturating_sub(record.at.0) > pause_ms {
                break;
            }
            let Happened::Switched(switched) = &record.what else {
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

    fn shelf(&mut self, record: &HistoryRecord) -> &mut Shelf {
        let is_seen = |value: &ChangedValue| {
            value.kind == ObjectKind::Keeper || value.kind == ObjectKind::RedisCluster && record.by.is_none()
        };
        match &record.what {
            // A faulty link can change them again and again.
            Happened::Changed(changed) if !changed.values.iter().all(is_seen) => &mut self.changes,
            _ => &mut self.switches,
        }
    }

    /// Puts a record in its place, or in place of its former self.
    pub(crate) fn put(&mut self, revision: Revision, record: HistoryRecord) {
        let shelf = self.shelf(&record);
        shelf.remove(revision);
        shelf.bytes += record.size();
        shelf.records.insert(revision, Arc::new(record));
    }

    /// Removes what is too much, or from before `oldest`, and returns its revisions.
    fn prune(&mut self, oldest: Timestamp) -> BTreeSet<Revision> {
        let mut removed = BTreeSet::new();
        for shelf in [&mut self.changes, &mut self.switches] {
            for _ in 0..Self::REMOVED_AT_ONCE {
                let is_full = shelf.records.len() > Self::RECORDS_MAX || shelf.bytes > Self::BYTES_MAX;
                let Some((first, record)) = shelf.records.get_min() else {
                    break;
                };
                // The last record stays, however large it is.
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

impl Shelf {
    fn remove(&mut self, revision: Revision) {
        if let Some(record) = self.records.remove(&revision) {
            self.bytes -= record.size();
        }
    }
}

/// Notes what an entry has done that made a new revision.
pub(super) fn note(before: &State, state: &mut State, events: &[Event], entry: &Entry, touched: &mut Touched) {
    let level = state.header().level;
    if level < HISTORY_LEVEL {
        return;
    }
    let (at, revision, by) = (state.header().now, state.revision(), &entry.by);
    let date = entry.date.unwrap_or(entry.at);
    let is_other = level >= DATES_LEVEL && at.0.saturating_sub(date.0) > CLOCKS_DIFFER_MS;
    let date = is_other.then_some(date);
    let changed = switches::completed(before, state, events).or_else(|| switches::lost(before, state, events, touched));
    if let Some((switched_at, mut record)) = changed {
        if switched_at == revision {
            record.date = date;
        }
        state.history_mut().put(switched_at, record);
        touched.history.insert(switched_at);
    }
    let found = match switches::happened(before, state, touched) {
        Some((switched, operator)) => Some((Happened::Switched(switched), operator.or_else(|| by.clone()))),
        None => changes::found(before, state, touched, events).map(|changed| (Happened::Changed(changed), by.clone())),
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
