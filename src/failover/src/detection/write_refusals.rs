//! Why a primary that replies refuses writes, by its INFO.
//!
//! Some states refuse every write, and INFO shows them. Others show only by a counter of error replies (since Redis 6.2) that
//! has risen. A counter that stands still is no present refusal; for a minute it counts as long as INFO still shows its cause,
//! because clients that were refused try again later.

use cfgserver_model::resp::info_fields;
use cfgserver_model::{Age, Instant, WriteRefusal};

/// For so long a refusal counts while its cause lasts.
const HELD_MS: Age = 60_000;
/// A limit counts as reached when less than this part of it is left: what is refused did not fit.
const LEFT_PART: u64 = 16;
/// How the policies begin that evict any key. The others may have nothing to evict.
const EVICTS: &str = "allkeys-";

#[derive(Clone, Copy, Debug, Default)]
struct Shown {
    counts: Counts,
    /// `min_slaves_good_slaves`, which is there only while a minimum is in force.
    in_sync: Option<u64>,
    used: u64,
    /// What `maxmemory` does not concern.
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
struct Counts {
    memory: u64,
    saving: u64,
    replicas: u64,
    connections: u64,
}

/// What is remembered of the last INFO of an instance.
#[derive(Clone, Debug, Default)]
pub struct WriteRefusals {
    last: Option<Counts>,
    memory_at: Option<Instant>,
    saving_at: Option<Instant>,
    connections_at: Option<Instant>,
    /// The counter of `NOREPLICAS` has risen so many times in a row.
    replicas_rose: u8,
    /// The same for that of `OOM`.
    memory_rose: u8,
}

impl WriteRefusals {
    /// Reads the INFO of a primary. Returns why it refuses writes; nothing if it takes them.
    pub fn informed(&mut self, info: &[u8], now: Instant) -> Vec<WriteRefusal> {
        let shown = Shown::read(info);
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
            shown
                .log_failed
                .then_some(WriteRefusal::AppendOnlyFile)
                .filter(|_| shown.has_log),
            (shown.snapshot_failed && saving).then_some(WriteRefusal::Snapshot),
            shown.replicas(self.replicas_rose),
            shown.connections(connections),
        ];
        all.into_iter().flatten().collect()
    }

    /// The instance is no primary: what was refused before does not count any more.
    pub fn forget(&mut self) {
        *self = Self::default();
    }
}

/// A smaller count is that of a new process, or of one whose statistics were reset.
fn rose(last: u64, count: u64) -> bool {
    count > last || (count < last && count > 0)
}

/// Whether less than a sixteenth of a limit is left.
fn is_near(used: u64, limit: u64) -> bool {
    limit > 0 && limit.saturating_sub(used) <= limit / LEFT_PART
}

impl Shown {
    fn read(info: &[u8]) -> Self {
        let mut shown = Self::default();
        for (name, value) in info_fields(info) {
            shown.take(name, value);
        }
        shown
    }

    fn take(&mut self, name: &str, value: &str) {
        let number = || value.parse::<u64>().unwrap_or_default();
        let count = || {
            let count = value.strip_prefix("count=").and_then(|rest| rest.split(',').next());
            count.and_then(|count| count.parse::<u64>().ok()).unwrap_or_default()
        };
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
        // What does not fit is refused below the limit too. A cache evicts keys for it, while it has enough: the replication backlog
        // counts, and may be larger than the limit.
        let refuses = if self.evicts_any_key { is_refused } else { was_refused };
        let has_refused = refuses && is_near(used, self.limit);
        let limit = self.limit;
        (is_full || has_refused).then_some(WriteRefusal::Memory { used, limit })
    }

    /// How many are wanted is not shown, but at least one is. With some in sync, refusals may have ended since the last INFO: so
    /// they count when there were some before that, too.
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
