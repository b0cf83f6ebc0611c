//! Status of membership changes, as shown by `CFG CHANGES`.

use cfgserver_model::text::{count_are, data_size, format_duration, format_size_progress, shell};
use cfgserver_model::{Address, DurationMs, Group, InstanceInfo, Membership, Revision, Role, Timestamp, is_default};
use cfgserver_state::State;
use serde::{Deserialize, Serialize};

/// Status of a group that has not reached its desired membership yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct MembersRow {
    /// The group's name.
    pub group: String,
    /// The revision of the last step.
    pub revision: Revision,
    pub phase: MembersPhase,
    /// The current primary.
    pub primary: String,
    /// The desired instances.
    pub wanted: Vec<String>,
    /// Instances that have yet to join.
    pub joining: Vec<String>,
    /// Instances that have yet to leave.
    pub leaving: Vec<String>,
    /// The members that are currently serving full resyncs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<String>,
    /// Bytes that the joining instances have received.
    #[serde(skip_serializing_if = "is_default")]
    pub copied_bytes: u64,
    /// Total bytes that the joining instances have to receive; 0 while unknown.
    #[serde(skip_serializing_if = "is_default")]
    pub total_bytes: u64,
    /// Loading progress of the slowest joining instance that is loading its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loaded_percent: Option<u8>,
    /// Reasons why the next step is waiting.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<String>,
    /// Time since the last progress.
    pub waits_ms: DurationMs,
}

/// Phase of a group's membership change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MembersPhase {
    /// The joining instances have yet to start their full resync.
    #[default]
    Waiting,
    /// Full resyncs are in progress.
    Copying,
    /// All joining instances are in sync. The switchover is next.
    Copied,
    /// The primary is in place, and the old instances are being removed.
    Leaving,
    /// Paused until an operator resumes the group.
    Held,
}

/// An instance that has left its group, and still uses memory until its owner stops it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct UnusedRow {
    /// The instance's address.
    pub instance: String,
    /// The group that the instance left.
    pub group: String,
    /// When the instance left, in milliseconds since the Unix epoch.
    pub since_ms: Timestamp,
}

fn texts<'a>(addresses: impl IntoIterator<Item = &'a Address>) -> Vec<String> {
    addresses.into_iter().map(ToString::to_string).collect()
}

impl MembersRow {
    fn new(group: &Group, membership: &Membership) -> Self {
        let stays = |address: &&Address| !membership.leaving.contains(address);
        let phase = if membership.held.is_some() {
            MembersPhase::Held
        } else if !membership.joining.is_empty() {
            MembersPhase::Waiting
        } else if membership.leaving.contains(&group.primary) {
            MembersPhase::Copied
        } else {
            MembersPhase::Leaving
        };
        Self {
            group: group.name.to_string(),
            revision: membership.version,
            phase,
            primary: group.primary.to_string(),
            wanted: texts(group.members.keys().filter(stays).chain(membership.joining.keys())),
            joining: texts(membership.joining.keys()),
            leaving: texts(&membership.leaving),
            waits: membership.held.iter().map(ToString::to_string).collect(),
            ..Self::default()
        }
    }

    /// Returns the number of bytes left to transfer.
    pub fn remaining_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.copied_bytes)
    }

    /// Adds the progress of one joining instance. `info` is its INFO, and `data` the size of the
    /// dataset.
    pub(crate) fn add_sync_progress(&mut self, info: Option<&InstanceInfo>, data: u64) {
        self.total_bytes += data;
        let Some(info) = info.filter(|info| info.role == Role::Replica) else {
            return;
        };
        let is_whole = info.primary_link_up;
        self.copied_bytes += if is_whole { data } else { info.sync_progress.estimate_transferred(data) };
        let loaded = [self.loaded_percent, info.loaded_percent];
        self.loaded_percent = loaded.into_iter().flatten().min();
    }

    /// Formats the progress, such as `: 10.6 of 12.1 GiB, 40 % loaded, 106 s`.
    fn progress(&self) -> String {
        let copied = match self.total_bytes {
            0 => String::new(),
            total => format!(": {}", format_size_progress(self.copied_bytes, total)),
        };
        let loaded = self.loaded_percent.map(|percent| format!(", {percent} % loaded"));
        format!("{copied}{}, {}", loaded.unwrap_or_default(), format_duration(self.waits_ms))
    }

    /// Formats the group's desired membership, current state and next steps.
    pub fn details(&self) -> Vec<String> {
        let mut now = vec![format!("{} primary", self.primary)];
        if !self.joining.is_empty() {
            let verb = if self.sources.is_empty() { "has yet to sync" } else { "is syncing from" };
            let sources = match self.sources.as_slice() {
                [] => "the data".to_owned(),
                some => some.join(", "),
            };
            now.extend(self.joining.iter().map(|address| format!("{address} {verb} {sources}")));
            if self.copied_bytes > 0 {
                now.push(format!("{} transferred", format_size_progress(self.copied_bytes, self.total_bytes)));
            }
        }
        let mut next = Vec::new();
        if !self.joining.is_empty() {
            next.push("wait until all replicas are in sync".to_owned());
        }
        if self.leaving.contains(&self.primary) {
            next.push("switch over, wait until the proxies are up to date".to_owned());
        }
        if !self.leaving.is_empty() {
            next.push(format!("detach {}", self.leaving.join(" and ")));
        }
        let mut lines = vec![
            format!("desired: {} (revision {})", self.wanted.join(", "), self.revision),
            format!("now: {}", now.join("; ")),
            format!("next: {}", next.join(", ")),
        ];
        lines.extend(self.waits.iter().map(|why| self.held_line(why)));
        lines.push(format!("to cancel: cfgserver maintenance cancel {}", shell::operand(&self.group)));
        lines
    }

    fn held_line(&self, why: &str) -> String {
        match self.phase {
            MembersPhase::Held => format!("HELD {}: {}: {why}", format_duration(self.waits_ms), self.group),
            _ => format!("waiting: {}: {why}", self.group),
        }
    }
}

/// Builds the rows of groups with membership changes from the replicated state.
pub(crate) fn members_rows(state: &State) -> Vec<MembersRow> {
    let active = state.memberships().filter(|(_, membership)| membership.is_active());
    let rows = active.filter_map(|(id, membership)| Some(MembersRow::new(state.group(*id)?, membership)));
    rows.collect()
}

pub(crate) fn unused_rows(state: &State) -> Vec<UnusedRow> {
    let rows = state.memberships().flat_map(|(id, membership)| {
        let group = state.group(*id).map(|group| group.name.to_string()).unwrap_or_default();
        let left = membership.left.iter().filter(|(_, left)| left.was_member);
        left.map(move |(address, left)| UnusedRow {
            instance: address.to_string(),
            group: group.clone(),
            since_ms: left.at,
        })
    });
    rows.collect()
}

/// Formats an estimated duration, rounded up to whole minutes, or to seconds below one minute.
fn about(ms: DurationMs) -> String {
    let unit = if ms < 60_000 { 1_000 } else { 60_000 };
    format_duration(ms.div_ceil(unit) * unit)
}

/// Formats the membership changes as text: worst first, with identical items merged into one line.
pub(crate) fn group_lines(rows: &[MembersRow], left_ms: Option<DurationMs>) -> Vec<String> {
    if rows.is_empty() {
        return Vec::new();
    }
    let of = |phase: MembersPhase| rows.iter().filter(move |row| row.phase == phase);
    let counts = [
        (MembersPhase::Copying, "syncing"),
        (MembersPhase::Copied, "synced"),
        (MembersPhase::Leaving, "leaving the old instances"),
        (MembersPhase::Waiting, "waiting"),
        (MembersPhase::Held, "held"),
    ];
    let counts = counts.map(|(phase, word)| (of(phase).count(), word));
    let counts: Vec<String> =
        counts.iter().filter(|(number, _)| *number > 0).map(|(number, word)| format!("{number} {word}")).collect();
    let groups_are = count_are(rows.len() as u64, "group");
    let lacked = match rows.iter().map(MembersRow::remaining_bytes).sum() {
        0 => String::new(),
        bytes => format!("; {} left to sync", data_size(bytes)),
    };
    let left = left_ms.map(|ms| format!(", about {} left", about(ms))).unwrap_or_default();
    let counts = counts.join(", ");
    let mut lines = vec![format!("{groups_are} not yet in the desired state: {counts}{lacked}{left}")];
    lines.extend(of(MembersPhase::Held).flat_map(|row| row.waits.iter().map(|why| row.held_line(why))));
    lines.extend(of(MembersPhase::Copying).map(|row| {
        let (sources, targets) = (row.sources.join(", "), row.joining.join(", "));
        format!("syncing: {}: {sources} -> {targets}{}", row.group, row.progress())
    }));
    let copied: Vec<&str> = of(MembersPhase::Copied).map(|row| row.group.as_str()).collect();
    if !copied.is_empty() {
        lines.push(format!("synced, next to switch over: {}", copied.join(", ")));
    }
    // Print one line per reason, because many groups often wait for the same one.
    let mut reasons: std::collections::BTreeMap<&str, Vec<&str>> = std::collections::BTreeMap::new();
    for row in rows.iter().filter(|row| row.phase != MembersPhase::Held) {
        for why in &row.waits {
            reasons.entry(why).or_default().push(&row.group);
        }
    }
    lines.extend(reasons.into_iter().map(|(why, groups)| match groups.as_slice() {
        [one] => format!("waiting: {one}: {why}"),
        several => format!("waiting: {} groups: {why}", several.len()),
    }));
    lines
}
