//! Counts primary switches and measures their phases, for metrics.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{Histogram, Revision, Timestamp, WriteLoss};
use cfgserver_state::{History, HistoryEvent, HistoryRecord, SwitchKind, SwitchRecord};

/// Counters and histograms of the primary switches since the node started, derived from the
/// history.
#[derive(Clone, Debug, Default)]
pub struct SwitchCounts {
    /// Revision of the last counted record.
    seen: Revision,
    /// Records of switches whose replicas have not been repointed yet.
    following: BTreeSet<Revision>,
    /// Records of switches whose lost writes are not known yet, because the old primary has not
    /// reappeared.
    /// Each with whether it has been counted as an unknown loss, which a later report may still make exact.
    missing: BTreeMap<Revision, bool>,
    pub(crate) lost_writes: u64,
    pub(crate) unknown_losses: u64,
    /// Switch counts by kind and by whether the switch was aborted.
    counts: BTreeMap<(&'static str, bool), u64>,
    pub(crate) outage: Histogram,
    pub(crate) open: Histogram,
    pub(crate) promote: Histogram,
    pub(crate) follow: Histogram,
}

impl SwitchCounts {
    /// Counts new history records. Those from before `started` are skipped, so that a restart does
    /// not count them again.
    pub(crate) fn update(&mut self, history: &History, started: Timestamp) {
        let switched = |record: &HistoryRecord| match &record.what {
            HistoryEvent::Switched(switched) => Some(switched.clone()),
            HistoryEvent::Changed(_) => None,
        };
        let seen = self.seen;
        for (revision, record) in history.before(Revision::MAX) {
            if revision <= seen || record.at < started {
                break;
            }
            self.seen = self.seen.max(revision);
            if let Some(switched) = switched(record) {
                self.count(revision, &switched);
            }
        }
        for revision in std::mem::take(&mut self.following) {
            let Some(switched) = history.get(revision).and_then(|record| switched(record)) else {
                continue;
            };
            match switched.followed_ms {
                Some(ms) => self.follow.observe(ms),
                None => _ = self.following.insert(revision),
            }
        }
        self.count_losses(history);
    }

    fn count_losses(&mut self, history: &History) {
        for (revision, was_unknown) in std::mem::take(&mut self.missing) {
            let Some(record) = history.get(revision) else { continue };
            let HistoryEvent::Switched(switched) = &record.what else {
                continue;
            };
            match switched.lost.as_ref().map(|lost| &lost.loss) {
                Some(WriteLoss::Counted(count)) => self.lost_writes += count.writes,
                loss => {
                    self.unknown_losses += u64::from(loss.is_some() && !was_unknown);
                    self.missing.insert(revision, loss.is_some());
                }
            }
        }
    }

    fn count(&mut self, revision: Revision, switched: &SwitchRecord) {
        let is_given_up = switched.is_aborted();
        if switched.fault.is_some() && !is_given_up {
            return;
        }
        *self.counts.entry((switched.kind.word(), is_given_up)).or_default() += 1;
        if is_given_up {
            return;
        }
        self.missing.insert(revision, false);
        if let Some(ms) = switched.outage_ms {
            self.outage.observe(ms);
        }
        if let Some(ms) = switched.opened_ms {
            self.open.observe(ms);
        }
        if let Some(ms) = switched.promoted_ms {
            self.promote.observe(ms);
            self.following.insert(revision);
        }
    }

    pub(crate) fn of(&self, kind: SwitchKind, is_given_up: bool) -> u64 {
        self.counts.get(&(kind.word(), is_given_up)).copied().unwrap_or(0)
    }
}
