//! The table of supported Redis settings, with their names, value ranges and first versions.

use crate::redis_settings::{Effect, Kind, RedisSetting};

/// Largest number where Redis has an `int`.
const INT: i64 = i32::MAX as i64;
/// Largest number where Redis has a `long`.
const LONG: i64 = i64::MAX;
const MIB: u64 = 1 << 20;
/// The minimum backlog size that Redis enforces, whatever is configured.
const BACKLOG_MIN: u64 = 16 << 10;

const fn row(name: &'static str, kind: Kind, since: &'static str) -> RedisSetting {
    RedisSetting {
        name,
        first_name: name,
        kind,
        since,
        effect: Effect::Plain,
    }
}

impl RedisSetting {
    /// Sets the setting's original name, by which old versions know it.
    const fn was(self, first_name: &'static str) -> Self {
        Self { first_name, ..self }
    }

    const fn deletes_keys(self) -> Self {
        let effect = Effect::DeletesKeys;
        Self { effect, ..self }
    }
}

const fn number(min: i64, max: i64) -> Kind {
    Kind::Number { min, max }
}

const fn size(min: u64) -> Kind {
    Kind::Size { min }
}

pub const TABLE: &[RedisSetting] = &[
    row("acllog-max-len", number(0, LONG), "6.0"),
    row("active-defrag-cycle-max", number(1, 99), "4.0"),
    row("active-defrag-cycle-min", number(1, 99), "4.0"),
    row("active-defrag-ignore-bytes", size(1), "4.0"),
    row("active-defrag-max-scan-fields", number(1, LONG), "5.0"),
    row("active-defrag-threshold-lower", number(0, 1_000), "4.0"),
    row("active-defrag-threshold-upper", number(0, 1_000), "4.0"),
    row("active-expire-effort", number(1, 10), "6.0"),
    row("activedefrag", Kind::Switch, "4.0"),
    row("activerehashing", Kind::Switch, "2.8"),
    row("aof-load-truncated", Kind::Switch, "3.0"),
    row("aof-rewrite-incremental-fsync", Kind::Switch, "2.8"),
    row("aof-use-rdb-preamble", Kind::Switch, "4.0"),
    row("appendfsync", Kind::Choice(&["always", "everysec", "no"]), "2.8"),
    row("auto-aof-rewrite-min-size", size(0), "2.8"),
    row("auto-aof-rewrite-percentage", number(0, INT), "2.8"),
    row("busy-reply-threshold", number(0, LONG), "2.8").was("lua-time-limit"),
    row("client-output-buffer-limit", Kind::BufferLimits, "2.8"),
    row("client-query-buffer-limit", size(MIB), "4.0"),
    row("dynamic-hz", Kind::Switch, "5.0"),
    row("hash-max-listpack-entries", number(0, LONG), "2.8").was("hash-max-ziplist-entries"),
    row("hash-max-listpack-value", size(0), "2.8").was("hash-max-ziplist-value"),
    row("hll-sparse-max-bytes", size(0), "3.0"),
    row("hz", number(1, 500), "2.8"),
    row("jemalloc-bg-thread", Kind::Switch, "6.0"),
    row("latency-monitor-threshold", number(0, LONG), "3.0"),
    row("latency-tracking", Kind::Switch, "7.0"),
    row("lazyfree-lazy-eviction", Kind::Switch, "4.0"),
    row("lazyfree-lazy-expire", Kind::Switch, "4.0"),
    row("lazyfree-lazy-server-del", Kind::Switch, "4.0"),
    row("lazyfree-lazy-user-del", Kind::Switch, "6.0"),
    row("lazyfree-lazy-user-flush", Kind::Switch, "6.2"),
    row("lfu-decay-time", number(0, INT), "4.0"),
    row("lfu-log-factor", number(0, INT), "4.0"),
    row("list-compress-depth", number(0, INT), "3.2"),
    row("list-max-listpack-size", number(-5, INT), "3.2").was("list-max-ziplist-size"),
    row(
        "loglevel",
        Kind::Choice(&["debug", "verbose", "notice", "warning"]),
        "2.8",
    ),
    row("maxclients", number(1, INT), "2.8"),
    row("maxmemory", Kind::Memory, "2.8").deletes_keys(),
    row("maxmemory-clients", Kind::SizeOrShare, "7.0"),
    row("maxmemory-eviction-tenacity", number(0, 100), "6.2"),
    row(
        "maxmemory-policy",
        Kind::Choice(&[
            "noeviction",
            "allkeys-lru",
            "allkeys-lfu",
            "allkeys-random",
            "volatile-lru",
            "volatile-lfu",
            "volatile-random",
            "volatile-ttl",
        ]),
        "2.8",
    )
    .deletes_keys(),
    row("maxmemory-samples", number(1, INT), "2.8"),
    row("min-replicas-max-lag", number(0, INT), "2.8").was("min-slaves-max-lag"),
    row("min-replicas-to-write", number(0, INT), "2.8").was("min-slaves-to-write"),
    row("no-appendfsync-on-rewrite", Kind::Switch, "2.8"),
    row("notify-keyspace-events", Kind::KeyspaceEvents, "2.8"),
    row("proto-max-bulk-len", size(MIB), "4.0"),
    row("rdb-save-incremental-fsync", Kind::Switch, "5.0"),
    row("rdbcompression", Kind::Switch, "2.8"),
    row("repl-backlog-size", size(BACKLOG_MIN), "2.8"),
    row("repl-backlog-ttl", number(0, LONG), "2.8"),
    row("repl-disable-tcp-nodelay", Kind::Switch, "2.8"),
    row(
        "repl-diskless-load",
        Kind::Choice(&["disabled", "on-empty-db", "swapdb"]),
        "6.0",
    ),
    row("repl-diskless-sync", Kind::Switch, "3.0"),
    row("repl-diskless-sync-delay", number(0, INT), "3.0"),
    row("repl-diskless-sync-max-replicas", number(0, INT), "7.0"),
    row("repl-ping-replica-period", number(1, INT), "2.8").was("repl-ping-slave-period"),
    row("repl-timeout", number(1, INT), "2.8"),
    row("replica-ignore-maxmemory", Kind::Switch, "5.0").was("slave-ignore-maxmemory"),
    row("replica-lazy-flush", Kind::Switch, "4.0").was("slave-lazy-flush"),
    row("replica-serve-stale-data", Kind::Switch, "2.8").was("slave-serve-stale-data"),
    row("save", Kind::SavePoints, "2.8"),
    row("set-max-intset-entries", number(0, LONG), "2.8"),
    row("shutdown-timeout", number(0, INT), "7.0"),
    row("slowlog-log-slower-than", number(-1, LONG), "2.8"),
    row("slowlog-max-len", number(0, LONG), "2.8"),
    row("stop-writes-on-bgsave-error", Kind::Switch, "2.8"),
    row("stream-node-max-bytes", size(0), "5.0"),
    row("stream-node-max-entries", number(0, LONG), "5.0"),
    row("tcp-keepalive", number(0, INT), "2.8"),
    row("timeout", number(0, INT), "2.8"),
    row("tracking-table-max-keys", number(0, LONG), "6.0"),
    row("zset-max-listpack-entries", number(0, LONG), "2.8").was("zset-max-ziplist-entries"),
    row("zset-max-listpack-value", size(0), "2.8").was("zset-max-ziplist-value"),
];
