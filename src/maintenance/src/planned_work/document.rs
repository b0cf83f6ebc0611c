//! The reply to `CFG CHANGES`, as JSON and as text. Programs read the JSON fields, so their names
//! and meanings must stay stable.

use std::fmt::Display;
use std::net::IpAddr;

use cfgserver_model::text::{count, format_duration, until};
use cfgserver_model::{Drain, DrainStage, DurationMs, Instant, PlannedWorkMode, Timestamp, is_default};
use cfgserver_redis_cluster::ClusterSnapshotLookup;
use cfgserver_state::State;
use serde::{Deserialize, Serialize};

use super::balance::balance_row;
use super::merge::merge_rows;
use super::shards::{ClusterRow, cluster_rows};
use super::split::split_rows;
use super::{
    BalanceRow, MembersPhase, MembersRow, MergePhase, MergeRow, MergeTracker, SplitPhase, SplitRow, UnusedRow,
    WaitReason, group_lines, members_rows, unused_rows,
};

/// Time without progress after which planned work is shown as `HELD` and needs an operator's
/// attention.
pub const STUCK_AFTER_MS: DurationMs = 60_000;

/// Status of all unfinished planned work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct PlannedStatus {
    /// Whether planned work is on, paused or off.
    pub planned_work: PlannedWorkMode,
    /// Hosts of another cluster's nodes that manage the instances. Set while this cluster, after a
    /// restore or recovery, only observes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub others: Option<String>,
    /// Hosts that are drained, or are getting their primaries back.
    pub drains: Vec<DrainRow>,
    /// The results of drains that have ended recently. Clients get them only if they ask about a host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failbacks: Vec<FailbackRow>,
    /// The rebalance or region switch in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub balance: Option<BalanceRow>,
    /// Redis Clusters in which primaries move or nodes are replaced.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub redis_clusters: Vec<ClusterRow>,
    /// Splits in progress.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub splits: Vec<SplitRow>,
    /// Finished splits whose halves still both hold some keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unsure: Vec<SplitRow>,
    /// Merges in progress.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub merges: Vec<MergeRow>,
    /// Groups whose membership is changing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<MembersRow>,
    /// Estimated time for the remaining full resyncs; `None` until one has been measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies_left_ms: Option<DurationMs>,
    /// Instances that have left their groups, and still use memory until their owner stops them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unused: Vec<UnusedRow>,
}

/// Status of a host that is drained, or is getting its primaries back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct DrainRow {
    /// The host's IP address.
    pub host: String,
    pub phase: DrainPhase,
    /// Whether all instances on the host are unreachable.
    #[serde(skip_serializing_if = "is_default")]
    pub down: bool,
    /// When the host is expected back, in milliseconds since the Unix epoch.
    pub until_ms: Timestamp,
    /// Whether only an operator ends the drain.
    #[serde(skip_serializing_if = "is_default")]
    pub until_undrain: bool,
    /// The operator's reason for the drain.
    pub reason: String,
    /// Number of primaries that the host had and has not got back.
    pub primaries: u64,
    /// Number of primaries left to move.
    pub left: u64,
    /// Reasons why the next step is waiting.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<String>,
    /// Time since the last progress.
    pub waits_ms: DurationMs,
    /// The longest write pause caused by one of the moves; 0 while unknown.
    pub longest_pause_ms: DurationMs,
}

impl DrainRow {
    const PROXY: &str = "proxy ";

    /// Formats a proxy as the subject of a line in [`waits`](Self::waits). Part of the wire format.
    pub(super) fn proxy(address: &str) -> String {
        format!("{}{address}", Self::PROXY)
    }

    /// Says how a drain with [`until_undrain`](Self::until_undrain) ends.
    pub fn ends_with_undrain(host: impl Display) -> String {
        format!("the drain ends only with: cfgserver undrain {host}")
    }

    /// Whether the next step waits for a proxy. Nodes of every release send only the text.
    pub fn waits_for_proxy(&self) -> bool {
        self.waits.iter().any(|why| why.starts_with(Self::PROXY))
    }
}

/// What has become of a host's primaries since its drain ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct FailbackRow {
    /// The host's IP address.
    pub host: String,
    /// Number of primaries that the drain moved away. A new leader does not know those that were settled before its term.
    pub primaries: u64,
    /// How many of them are on the host again.
    pub returned: u64,
    /// Reasons why others are not moved back.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stay_away: Vec<String>,
}

/// Phase of a drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrainPhase {
    /// The primaries move away.
    #[default]
    Moving,
    /// The host may be rebooted.
    Ready,
    /// The host gets its primaries back.
    Returning,
}

impl DrainPhase {
    /// Returns the phase of a host's drain.
    pub fn of(state: &State, host: IpAddr, drain: &Drain) -> Self {
        match drain.stage {
            DrainStage::Moving => Self::Moving,
            // A failover has moved a primary back onto the host, so the host is no longer ready.
            DrainStage::Ready { .. } if state.has_primaries_on(host) => Self::Moving,
            DrainStage::Ready { .. } => Self::Ready,
            DrainStage::Returning => Self::Returning,
        }
    }
}

/// Common interface of the rows in [`PlannedStatus`] that describe work which may be waiting.
pub trait PlannedRow {
    /// Formats the row as one line of text.
    fn line(&self, wall: Timestamp) -> String;
    /// Returns why the next step is waiting, and the time since the last progress.
    fn waits(&self) -> (&[String], DurationMs);
    /// Removes the figures that change continuously, so that rows can be compared.
    fn without_progress(&mut self);

    /// Whether the work has been stuck for long enough to need an operator's attention.
    fn is_held(&self) -> bool {
        let (waits, waits_ms) = self.waits();
        waits_ms >= STUCK_AFTER_MS && !waits.is_empty()
    }

    /// Returns the waiting time rounded down to either 0 or the threshold for being stuck.
    fn rounded_wait(&self) -> DurationMs {
        if self.is_held() { STUCK_AFTER_MS } else { 0 }
    }
}

impl PlannedRow for DrainRow {
    fn waits(&self) -> (&[String], DurationMs) {
        (&self.waits, self.waits_ms)
    }

    fn without_progress(&mut self) {
        self.waits_ms = self.rounded_wait();
    }

    fn line(&self, wall: Timestamp) -> String {
        let (host, left) = (&self.host, self.left);
        let text = match self.phase {
            DrainPhase::Moving if left == 0 => format!("{host} has no primaries left and is being checked"),
            DrainPhase::Moving => {
                let all = count(self.primaries.max(left), "primary");
                format!("{host} is being drained: {left} of {all} left to move")
            }
            DrainPhase::Ready => format!("{host} is ready to be rebooted"),
            DrainPhase::Returning if self.down => {
                let left = count(left, "primary");
                format!(
                    "{host} is down: {left} left to move back; to leave them where they are: cfgserver undrain {host} --forget"
                )
            }
            DrainPhase::Returning if left == 0 => {
                format!("{host} has no primaries left to move back and is being checked")
            }
            DrainPhase::Returning => format!("{host} is getting its primaries back: {left} left to move"),
        };
        let end = match self.phase {
            DrainPhase::Returning => String::new(),
            _ if self.until_ms < wall => format!(", expected back {} ago", format_duration(wall.0 - self.until_ms.0)),
            _ => format!(", {}", until(self.until_ms, wall)),
        };
        let reason = match self.reason.as_str() {
            "" => String::new(),
            reason => format!(" ({reason})"),
        };
        let is_awaited = self.until_undrain && self.phase != DrainPhase::Returning;
        let undrain = if is_awaited { format!("; {}", DrainRow::ends_with_undrain(host)) } else { String::new() };
        format!("{text}{end}{reason}{undrain}")
    }
}

impl PlannedStatus {
    /// Builds the status from the replicated state alone, without the leader's observations.
    pub fn recorded(state: &State, wall: Timestamp) -> Self {
        Self {
            planned_work: state.header().planned_work.at(wall),
            others: state.header().standing.others().map(str::to_owned),
            drains: drain_rows(state),
            failbacks: Vec::new(),
            balance: balance_row(state),
            redis_clusters: cluster_rows(state),
            splits: split_rows(state),
            unsure: Vec::new(),
            merges: merge_rows(state),
            groups: members_rows(state),
            copies_left_ms: None,
            unused: unused_rows(state),
        }
    }

    /// Carries the leader's observations in `self` over to the current state, in which work may
    /// have started or advanced since.
    #[must_use]
    pub fn updated(self, state: &State, wall: Timestamp) -> Self {
        let mut status = Self::recorded(state, wall);
        for row in &mut status.drains {
            if let Some(known) = self.drains.iter().find(|known| known.host == row.host) {
                row.waits.clone_from(&known.waits);
                (row.waits_ms, row.longest_pause_ms) = (known.waits_ms, known.longest_pause_ms);
                row.down = known.down;
            }
        }
        if let (Some(row), Some(known)) = (&mut status.balance, self.balance) {
            (row.waits, row.waits_ms) = (known.waits, known.waits_ms);
        }
        for row in &mut status.splits {
            // The state has no `Unsure` phase: a split that only waits for proxies is still recorded as cleaning.
            let phase = |known: &SplitRow| match known.phase {
                SplitPhase::Unsure => SplitPhase::Cleaning,
                phase => phase,
            };
            let is_same = |known: &&SplitRow| (&known.group, phase(known)) == (&row.group, row.phase);
            if let Some(known) = self.splits.iter().find(is_same) {
                *row = known.clone();
            }
        }
        status.unsure = status.splits.extract_if(.., |row| row.phase == SplitPhase::Unsure).collect();
        status.copies_left_ms = self.copies_left_ms;
        status.failbacks = self.failbacks;
        for row in &mut status.groups {
            let is_same = |known: &&MembersRow| (&known.group, known.revision) == (&row.group, row.revision);
            if let Some(known) = self.groups.iter().find(is_same) {
                *row = known.clone();
            }
        }
        // The state does not show whether an instance that has left is detached yet.
        let is_recorded = |known: &MembersRow| status.groups.iter().any(|row| row.group == known.group);
        let detaching = self.groups.into_iter().filter(|known| !is_recorded(known) && status.is_detaching(known));
        status.groups.extend(Vec::from_iter(detaching));
        status
    }

    /// Whether all that remains of a membership change is to detach the instances that have left.
    pub fn is_detaching(&self, row: &MembersRow) -> bool {
        let has_left = |instance: &String| self.unused.iter().any(|unused| unused.instance == *instance);
        row.phase == MembersPhase::Leaving && row.leaving.iter().all(has_left)
    }

    /// Adds the leader's observations of Redis Clusters.
    #[must_use]
    pub fn with_snapshots(mut self, state: &State, pictures: ClusterSnapshotLookup<'_>) -> Self {
        let rows = state.redis_clusters().map(|cluster| ClusterRow::of(cluster, pictures(&cluster.name).as_deref()));
        self.redis_clusters = rows.flatten().collect();
        self
    }

    /// Adds the leader's progress in merges.
    #[must_use]
    pub fn with_merges(mut self, tracker: &MergeTracker, now: Instant) -> Self {
        tracker.update(&mut self.merges, now);
        self
    }

    /// Returns a copy without the figures that change continuously. While that stays equal, no step
    /// has been taken.
    #[must_use]
    pub fn without_progress_counters(&self) -> Self {
        let mut steps = self.clone();
        steps.copies_left_ms = None;
        let drains = steps.drains.iter_mut().map(|row| row as &mut dyn PlannedRow);
        let balance = steps.balance.iter_mut().map(|row| row as &mut dyn PlannedRow);
        let splits = steps.splits.iter_mut().map(|row| row as &mut dyn PlannedRow);
        let clusters = steps.redis_clusters.iter_mut().map(|row| row as &mut dyn PlannedRow);
        let merges = steps.merges.iter_mut().map(|row| row as &mut dyn PlannedRow);
        let rows = drains.chain(balance).chain(clusters).chain(splits).chain(merges);
        rows.for_each(PlannedRow::without_progress);
        for row in &mut steps.groups {
            (row.waits_ms, row.copied_bytes, row.total_bytes, row.loaded_percent) = (0, 0, 0, None);
        }
        steps
    }

    /// Whether a joining instance is in a full resync, or a merge is copying keys.
    pub fn is_copying(&self) -> bool {
        let copies =
            |row: &MergeRow| ![MergePhase::Preparing, MergePhase::Queued].contains(&row.phase) && !row.is_held();
        self.groups.iter().any(|row| row.phase == MembersPhase::Copying) || self.merges.iter().any(copies)
    }

    pub fn is_done(&self) -> bool {
        self.rows().next().is_none() && self.groups.is_empty()
    }

    /// Returns all rows except membership changes, which are summarized separately.
    fn rows(&self) -> impl Iterator<Item = &dyn PlannedRow> {
        let drains = self.drains.iter().map(|row| row as &dyn PlannedRow);
        let balance = self.balance.iter().map(|row| row as &dyn PlannedRow);
        drains
            .chain(balance)
            .chain(self.redis_clusters.iter().map(|row| row as &dyn PlannedRow))
            .chain(self.splits.iter().map(|row| row as &dyn PlannedRow))
            .chain(self.merges.iter().map(|row| row as &dyn PlannedRow))
    }

    /// Formats the status as text, at wall-clock time `wall`.
    pub fn lines(&self, wall: Timestamp) -> Vec<String> {
        let mut lines: Vec<String> = pause_notice(self.planned_work, wall).into_iter().collect();
        if self.planned_work == PlannedWorkMode::Off {
            lines.push(WaitReason::Off.to_string());
        }
        for row in self.rows() {
            lines.push(row.line(wall));
            lines.extend(waiting_lines(row.waits()));
        }
        lines.extend(group_lines(&self.groups, self.copies_left_ms));
        lines.extend(self.unsure.iter().map(|row| row.line(wall)));
        if self.is_done() {
            lines.push("nothing is left to do".to_owned());
        }
        lines
    }
}

fn waiting_lines((waits, waits_ms): (&[String], DurationMs)) -> impl Iterator<Item = String> {
    let mark = match waits_ms >= STUCK_AFTER_MS {
        true => format!("HELD {}", format_duration(waits_ms)),
        false => "waiting".to_owned(),
    };
    waits.iter().map(move |why| format!("  {mark}: {why}"))
}

/// Builds the drains' rows from the replicated state, ordered by host.
pub(super) fn drain_rows(state: &State) -> Vec<DrainRow> {
    let rows = state.drains().map(|(host, drain)| {
        let phase = DrainPhase::of(state, *host, drain);
        let taken = drain.primaries.len() + state.shards_taken_from(*host);
        let left = match phase {
            DrainPhase::Moving | DrainPhase::Ready => {
                state.primaries_on(*host).count() + state.shard_primaries_on(*host)
            }
            DrainPhase::Returning => taken,
        };
        DrainRow {
            host: host.to_string(),
            phase,
            until_ms: drain.until,
            until_undrain: drain.until_undrain,
            reason: drain.reason.to_string(),
            primaries: (taken + if drain.is_active() { state.shard_primaries_on(*host) } else { 0 }) as u64,
            left: left as u64,
            ..DrainRow::default()
        }
    });
    rows.collect()
}

/// Formats a notice that planned work is paused, and how to resume it. `None` if it is not paused.
pub fn pause_notice(planned_work: PlannedWorkMode, wall: Timestamp) -> Option<String> {
    let end = match planned_work.at(wall) {
        PlannedWorkMode::Off | PlannedWorkMode::On => return None,
        PlannedWorkMode::Paused => String::new(),
        PlannedWorkMode::PausedUntil(end) => format!(" {}", until(end, wall)),
    };
    Some(format!("maintenance is paused{end}. Resume it with: cfgserver maintenance resume"))
}
