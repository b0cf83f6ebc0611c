//! Detects from INFO why a responsive primary rejects writes.
//!
//! Some states reject every write, and INFO shows them directly. Others show only as a rising error
//! counter (since Redis 6.2). A counter that has stopped rising still counts for a minute while
//! INFO shows the cause, because rejected clients retry later.

use cfgserver_model::replies::error_count;
use cfgserver_model::resp::info_fields;
use cfgserver_model::{DurationMs, Instant, WriteRefusal};

/// How long after the last rejection it still counts, provided that its cause persists.
const HELD_MS: DurationMs = 60_000;
/// A limit counts as reached when at most 1/N of it is left, because the rejected request did not
/// fit.
const LEFT_PART: u64 = 16;
/// Prefix of the eviction policies that can evict any key. The others may have nothing to evict.
const EVICTS: &str = "allkeys-";

/// The INFO fields that indicate rejected writes.
#[derive(Clone, Copy, Debug, Default)]
struct RefusalInfo {
    counts: RefusalCounters,
    /// `min_slaves_good_slaves`, which INFO has only while a minimum is configured.
    in_sync: Option<u64>,
    used: u64,
    /// Memory that does not count towards `maxmemory`.
    uncounted: u64,
    limit: u64,
    never_evicts: bool,
    evicts_any_key: bool,
    snapshot_failed: bool,
    has_log: bool,
    log_failed: bool,
    clients: u64,
    replicas: u64,
    clients_max: u64,
}

/// Error replies and refused connections since the process was started.
#[derive(Clone, Copy, Debug, Default)]
struct RefusalCounters {
    memory: u64,
    saving: u64,
    replicas: u64,
    connections: u64,
}

/// Compares successive INFO replies of a primary to detect that it rejects writes.
#[derive(Clone, Debug, Default)]
pub struct WriteRefusalDetector {
    last: Option<RefusalCounters>,
    memory_at: Option<Instant>,
    saving_at: Option<Instant>,
    connections_at: Option<Instant>,
    /// Number of consecutive INFO replies in which the `NOREPLICAS` counter rose.
    replicas_rose: u8,
    /// Number of consecutive INFO replies in which the `OOM` counter rose.
    memory_rose: u8,
}

impl WriteRefusalDetector {
    /// Processes a primary's INFO reply. Returns the reasons why it rejects writes; empty if it
    /// accepts them.
    pub fn on_info(&mut self, info: &[u8], now: Instant) -> Vec<WriteRefusal> {
        let shown = RefusalInfo::read(info);
        let counts = shown.counts;
        let last = self.last.replace(counts).unwrap_or(counts);
        let note = |at: &mut Option<Instant>, last, count| {
            if rose(last, count) {
                *at = Some(now);
            }
            at.is_some_and(|at| now.since(at) < HELD_MS)
        };
        let memory = note(&mut self.memory_at, last.memory, counts.memory);
        let saving = note(&mut self.saving_at, last.saving, counts.saving);
        let connections = note(&mut self.connections_at, last.connections, counts.connections);
        let again = |times: u8, last, count| if rose(last, count) { times.saturating_add(1) } else { 0 };
        self.replicas_rose = again(self.replicas_rose, last.replicas, counts.replicas);
        self.memory_rose = again(self.memory_rose, last.memory, counts.memory);
        let all = [
            shown.memory(memory, self.memory_rose > 1),
            shown.log_failed.then_some(WriteRefusal::AppendOnlyFile).filter(|_| shown.has_log),
            (shown.snapshot_failed && saving).then_some(WriteRefusal::Snapshot),
            shown.replicas(self.replicas_rose),
            shown.connections(connections),
        ];
        all.into_iter().flatten().collect()
    }

    /// Clears the history. Called when the instance is not a primary, since earlier rejections no
    /// longer count.
    pub fn reset(&mut self) {
        *self = Self::default();
    }
}

/// Whether a counter rose. A smaller non-zero count also qualifies: the process restarted or its
/// statistics were reset.
fn rose(last: u64, count: u64) -> bool {
    count > last || (count < last && count > 0)
}

/// Whether less than a sixteenth of a limit is left.
fn is_near(used: u64, limit: u64) -> bool {
    limit > 0 && limit.saturating_sub(used) <= limit / LEFT_PART
}

impl RefusalInfo {
    fn read(info: &[u8]) -> Self {
        let mut shown = Self::default();
        for (name, value) in info_fields(info) {
            shown.take(name, value);
        }
        shown
    }

    fn take(&mut self, name: &str, value: &str) {
        let number = || value.parse::<u64>().unwrap_or_default();
        let count = || error_count(value);
        match name {
            "errorstat_OOM" => self.counts.memory = count(),
            "errorstat_MISCONF" => self.counts.saving = count(),
            "errorstat_NOREPLICAS" => self.counts.replicas = count(),
            "rejected_connections" => self.counts.connections = number(),
            "min_slaves_good_slaves" => self.in_sync = value.parse().ok(),
            "used_memory" => self.used = number(),
            "mem_not_counted_for_evict" => self.uncounted = number(),
            "maxmemory" => self.limit = number(),
            "maxmemory_policy" => {
                self.never_evicts = value == "noeviction";
                self.evicts_any_key = value.starts_with(EVICTS);
            }
            "rdb_last_bgsave_status" => self.snapshot_failed = value == "err",
            "aof_enabled" => self.has_log = value == "1",
            "aof_last_write_status" => self.log_failed = value == "err",
            "connected_clients" => self.clients = number(),
            "connected_slaves" => self.replicas = number(),
            "maxclients" => self.clients_max = number(),
            _ => {}
        }
    }

    fn memory(&self, was_refused: bool, is_refused: bool) -> Option<WriteRefusal> {
        let used = self.used.saturating_sub(self.uncounted);
        let is_full = self.never_evicts && self.limit > 0 && used > self.limit;
        // Redis also rejects a write that does not fit below the limit. A cache normally evicts keys to make room, so
        // it counts only while rejections continue: its replication backlog alone may exceed the limit.
        let refuses = if self.evicts_any_key { is_refused } else { was_refused };
        let has_refused = refuses && is_near(used, self.limit);
        let limit = self.limit;
        (is_full || has_refused).then_some(WriteRefusal::Memory { used, limit })
    }

    /// Detects rejections due to `min-replicas-to-write`. INFO does not show the minimum, but it is
    /// at least one. With some replicas in sync, the counter must have risen twice in a row,
    /// because the rejections may have ended since the last INFO.
    fn replicas(&self, rose: u8) -> Option<WriteRefusal> {
        let in_sync = self.in_sync?;
        (in_sync == 0 || rose > 1).then_some(WriteRefusal::Replicas { in_sync })
    }

    fn connections(&self, was_refused: bool) -> Option<WriteRefusal> {
        let limit = self.clients_max;
        let is_full = is_near(self.clients + self.replicas, limit);
        (was_refused && is_full).then_some(WriteRefusal::Connections { limit })
    }
}

#[cfg(test)]
mod tests;
