//! Merges: the servers of one group move to another group of the pool, which first gets their keys.
//!
//! ```text
//! new writer -> purge the target of the source's keys -> track changes, and copy all keys
//!     -> copy what has changed, in rounds, until one is short
//!     -> pause the source, last round, the source steps down -> one entry moves the servers
//! ```
//!
//! Only values are copied, never commands, so no write can be doubled, and any surprise is met by starting over. `crate::fleet`
//! decides which groups are merged; `cfgserver_leader::conversations` does the copying.

mod checks;
mod rounds;

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::pools::MergeStage;
use cfgserver_model::text::count;
use cfgserver_model::{DurationMs, GroupName, Instant, Timestamp, is_default};
use cfgserver_state::State;
pub use checks::{MergeInstance, MergeSurvey, MergedGroups, in_sync_replicas};
pub use rounds::{Convergence, Round, RoundVerdict};
use serde::{Deserialize, Serialize};

use super::document::{PlannedRow, STUCK_AFTER_MS};

/// Status of a merge in `CFG CHANGES`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct MergeRow {
    pub pool: String,
    /// The group that gives up its keys.
    pub group: String,
    pub into: String,
    pub phase: MergePhase,
    /// How often the copy has begun.
    pub copies: u32,
    /// Reasons why the next step is waiting, or why the copy has started over.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<String>,
    /// How long there have been such reasons.
    pub waits_ms: DurationMs,
    /// Number of keys that the scan has copied, of about `keys`.
    #[serde(skip_serializing_if = "is_default")]
    pub keys_copied: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub keys: u64,
}

/// Phase of a merge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MergePhase {
    /// The copy has yet to begin, or to begin again.
    #[default]
    Preparing,
    /// Other merges go first.
    Queued,
    Copying,
    /// All keys were copied once, and those that change are copied again.
    CatchingUp,
    /// The servers have moved, and the source's instances are being detached.
    Detaching,
    /// The merge was cancelled, and the copied keys are being deleted.
    Cancelling,
}

impl PlannedRow for MergeRow {
    fn waits(&self) -> (&[String], DurationMs) {
        (&self.waits, self.waits_ms)
    }

    fn without_progress(&mut self) {
        self.waits_ms = self.rounded_wait();
        self.keys_copied = 0;
        self.keys = 0;
    }

    fn line(&self, _wall: Timestamp) -> String {
        let Self { group, into, .. } = self;
        let step = match self.phase {
            MergePhase::Preparing => "preparing".to_owned(),
            MergePhase::Queued => "waiting for other merges".to_owned(),
            MergePhase::Copying => {
                format!("{} of {} copied", self.keys_copied, count(self.keys.max(self.keys_copied), "key"))
            }
            MergePhase::CatchingUp => "copying the keys that change".to_owned(),
            MergePhase::Detaching => {
                return format!("{group} was merged into {into}; its instances are being detached");
            }
            MergePhase::Cancelling => {
                return format!("the merge of {group} was cancelled; {into} is deleting the copied keys");
            }
        };
        let again = match self.copies {
            0 | 1 => String::new(),
            copies => format!(" (started over {})", count(u64::from(copies - 1), "time")),
        };
        format!("{group} is being merged into {into}: {step}{again}")
    }
}

/// Builds the merges' rows from the replicated state.
pub(super) fn merge_rows(state: &State) -> Vec<MergeRow> {
    let rows = state.merges().map(|(pool, source, merge)| MergeRow {
        pool: pool.name.to_string(),
        group: source.to_string(),
        into: merge.desired.into.to_string(),
        phase: if merge.stage == MergeStage::Copying { MergePhase::Preparing } else { MergePhase::Cancelling },
        copies: merge.copies,
        ..MergeRow::default()
    });
    rows.collect()
}

/// What the leader knows of its merges, for the duration of one leadership.
#[derive(Debug, Default)]
pub struct MergeTracker {
    progress: BTreeMap<GroupName, MergeProgress>,
    queued: BTreeSet<GroupName>,
    /// No source is closed before this time, so that the proxies are done with one merge before the next.
    pub closes_from: Instant,
}

/// The progress of one merge.
#[derive(Debug, Default)]
pub struct MergeProgress {
    pub phase: MergePhase,
    pub keys_copied: u64,
    pub keys: u64,
    waits: Vec<String>,
    waiting_since: Instant,
    /// The row of a merge that the state no longer has.
    completed: Option<MergeRow>,
}

impl MergeProgress {
    pub fn wait_for(&mut self, reasons: Vec<String>, now: Instant) {
        if self.waits.is_empty() {
            self.waiting_since = now;
        }
        self.waits = reasons;
    }

    /// Keeps a completed merge listed while its instances are being detached.
    pub fn complete(&mut self, groups: &MergedGroups) {
        self.completed = Some(MergeRow {
            pool: groups.pool.name.to_string(),
            group: groups.source.name.to_string(),
            into: groups.target.name.to_string(),
            phase: MergePhase::Detaching,
            ..MergeRow::default()
        });
    }
}

impl MergeTracker {
    pub fn of(&mut self, source: &GroupName) -> &mut MergeProgress {
        self.progress.entry(source.clone()).or_default()
    }

    /// Records which merges wait for their turn, and forgets the progress of those that are neither running nor to be repeated.
    pub fn note_turns(&mut self, is_kept: impl Fn(&GroupName) -> bool, queued: BTreeSet<GroupName>) {
        self.progress.retain(|source, _| is_kept(source));
        self.queued = queued;
    }

    /// Returns why a running merge is stuck, if it should therefore give its turn to a waiting one.
    pub fn turn_blocker(&self, source: &GroupName, now: Instant) -> Option<String> {
        let progress = self.progress.get(source)?;
        let is_stuck = now.since(progress.waiting_since) >= STUCK_AFTER_MS && !progress.waits.is_empty();
        (is_stuck && !self.queued.is_empty()).then(|| format!("other merges go first. {}", progress.waits.join("; ")))
    }

    /// Adds the progress to the rows that the state has.
    pub(super) fn update(&self, rows: &mut Vec<MergeRow>, now: Instant) {
        for row in rows.iter_mut() {
            if self.queued.contains(row.group.as_str()) {
                row.phase = MergePhase::Queued;
                continue;
            }
            let Some(progress) = self.progress.get(row.group.as_str()) else { continue };
            row.waits.clone_from(&progress.waits);
            row.waits_ms = if row.waits.is_empty() { 0 } else { now.since(progress.waiting_since) };
            if row.phase != MergePhase::Cancelling {
                row.phase = progress.phase;
                row.keys_copied = progress.keys_copied;
                row.keys = progress.keys;
            }
        }
        for completed in self.progress.values().filter_map(|progress| progress.completed.as_ref()) {
            if rows.iter().all(|row| row.group != completed.group) {
                rows.push(completed.clone());
            }
        }
    }
}
