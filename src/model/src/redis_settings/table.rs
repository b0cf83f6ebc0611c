//! The table of supported Redis settings, with their names, value ranges and first versions.

use crate::redis_settings::{RedisSetting, RedisValueKind, SettingSideEffect};

/// Largest number where Redis has an `int`.
const INT: i64 = i32::MAX as i64;
/// Largest number where Redis has a `long`.
const LONG: i64 = i64::MAX;
const MIB: u64 = 1 << 20;
/// The minimum backlog size that Redis enforces, whatever is configured.
const BACKLOG_MIN: u64 = 16 << 10;

const fn row(name: &'static str, kind: RedisValueKind, since: &'static str) -> RedisSetting {
    RedisSetting { name, wire_name: name, kind, since, effect: SettingSideEffect::Plain }
}

impl RedisSetting {
    /// Sets the setting's original name, by which old versions know it.
    const fn was(self, first_name: &'static str) -> Self {
        Self { wire_name: first_name, ..self }
    }

    const fn deletes_keys(self) -> Self {
        let effect = SettingSideEffect::DeletesKeys;
        Self { effect, ..self }
    }
}

const fn number(min: i64, max: i64) -> RedisValueKind {
    RedisValueKind::Number { min, max }
}

const fn size(min: u64) -> RedisValueKind {
    RedisValueKind::Size { min }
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
    row("activedefrag", RedisValueKind::Switch, "4.0"),
    row("activerehashing", RedisValueKind::Switch, "2.8"),
    row("aof-load-truncated", RedisValueKind::Switch, "3.0"),
    row("aof-rewrite-incremental-fsync", RedisValueKind::Switch, "2.8"),
    row("aof-use-rdb-preamble", RedisValueKind::Switch, "4.0"),
    row("appendfsync", RedisValueKind::Choice(&["always", "everysec", "no"]), "2.8"),
    row("auto-aof-rewrite-min-size", size(0), "2.8"),
    row("auto-aof-rewrite-percentage", number(0, INT), "2.8"),
    row("busy-reply-threshold", number(0, LONG), "2.8").was("lua-time-limit"),
    row("client-output-buffer-limit", RedisValueKind::BufferLimits, "2.8"),
    row("client-query-buffer-limit", size(MIB), "4.0"),
    row("dynamic-hz", RedisValueKind::Switch, "5.0"),
    row("hash-max-listpack-entries", number(0, LONG), "2.8").was("hash-max-ziplist-entries"),
    row("hash-max-listpack-value", size(0), "2.8").was("hash-max-ziplist-value"),
    row("hll-sparse-max-bytes", size(0), "3.0"),
    row("hz", number(1, 500), "2.8"),
    row("jemalloc-bg-thread", RedisValueKind::Switch, "6.0"),
    row("latency-monitor-threshold", number(0, LONG), "3.0"),
    row("latency-tracking", RedisValueKind::Switch, "7.0"),
    row("lazyfree-lazy-eviction", RedisValueKind::Switch, "4.0"),
    row("lazyfree-lazy-expire", RedisValueKind::Switch, "4.0"),
    row("lazyfree-lazy-server-del", RedisValueKind::Switch, "4.0"),
    row("lazyfree-lazy-user-del", RedisValueKind::Switch, "6.0"),
    row("lazyfree-lazy-user-flush", RedisValueKind::Switch, "6.2"),
    row("lfu-decay-time", number(0, INT), "4.0"),
    row("lfu-log-factor", number(0, INT), "4.0"),
    row("list-compress-depth", number(0, INT), "3.2"),
    row("list-max-listpack-size", number(-5, INT), "3.2").was("list-max-ziplist-size"),
    row("loglevel", RedisValueKind::Choice(&["debug", "verbose", "notice", "warning"]), "2.8"),
    row("maxclients", number(1, INT), "2.8"),
    row("maxmemory", RedisValueKind::Memory, "2.8").deletes_keys(),
    row("maxmemory-clients", RedisValueKind::SizeOrShare, "7.0"),
    row("maxmemory-eviction-tenacity", number(0, 100), "6.2"),
    row(
        "maxmemory-policy",
        RedisValueKind::Choice(&[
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
    row("no-appendfsync-on-rewrite", RedisValueKind::Switch, "2.8"),
    row("notify-keyspace-events", RedisValueKind::KeyspaceEvents, "2.8"),
    row("proto-max-bulk-len", size(MIB), "4.0"),
    row("rdb-save-incremental-fsync", RedisValueKind::Switch, "5.0"),
    row("rdbcompression", RedisValueKind::Switch, "2.8"),
    row("repl-backlog-size", size(BACKLOG_MIN), "2.8"),
    row("repl-backlog-ttl", number(0, LONG), "2.8"),
    row("repl-disable-tcp-nodelay", RedisValueKind::Switch, "2.8"),
    row("repl-diskless-load", RedisValueKind::Choice(&["disabled", "on-empty-db", "swapdb"]), "6.0"),
    row("repl-diskless-sync", RedisValueKind::Switch, "3.0"),
    row("repl-diskless-sync-delay", number(0, INT), "3.0"),
    row("repl-diskless-sync-max-replicas", number(0, INT), "7.0"),
    row("repl-ping-replica-period", number(1, INT), "2.8").was("repl-ping-slave-period"),
    row("repl-timeout", number(1, INT), "2.8"),
    row("replica-ignore-maxmemory", RedisValueKind::Switch, "5.0").was("slave-ignore-maxmemory"),
    row("replica-lazy-flush", RedisValueKind::Switch, "4.0").was("slave-lazy-flush"),
    row("replica-serve-stale-data", RedisValueKind::Switch, "2.8").was("slave-serve-stale-data"),
    row("save", RedisValueKind::SavePoints, "2.8"),
    row("set-max-intset-entries", number(0, LONG), "2.8"),
    row("shutdown-timeout", number(0, INT), "7.0"),
    row("slowlog-log-slower-than", number(-1, LONG), "2.8"),
    row("slowlog-max-len", number(0, LONG), "2.8"),
    row("stop-writes-on-bgsave-error", RedisValueKind::Switch, "2.8"),
    row("stream-node-max-bytes", size(0), "5.0"),
    row("stream-node-max-entries", number(0, LONG), "5.0"),
    row("tcp-keepalive", number(0, INT), "2.8"),
    row("timeout", number(0, INT), "2.8"),
    row("tracking-table-max-keys", number(0, LONG), "6.0"),
    row("zset-max-listpack-entries", number(0, LONG), "2.8").was("zset-max-ziplist-entries"),
    row("zset-max-listpack-value", size(0), "2.8").was("zset-max-ziplist-value"),
];

/// The settings that only the nodes of a Redis Cluster can have, sorted by name.
#[rustfmt::skip]
pub const CLUSTER_TABLE: &[RedisSetting] = &[
    row("cluster-allow-pubsubshard-when-down", RedisValueKind::Switch, "7.0"),
    row("cluster-allow-reads-when-down", RedisValueKind::Switch, "6.0"),
    row("cluster-allow-replica-migration", RedisValueKind::Switch, "6.2"),
    row("cluster-link-sendbuf-limit", size(0), "7.0"),
    row("cluster-migration-barrier", number(0, INT), "3.0"),
    // With a timeout below 100 ms, the nodes constantly mark each other as failed.
    row("cluster-node-timeout", number(100, LONG), "3.0"),
    row("cluster-replica-validity-factor", number(0, INT), "3.0").was("cluster-slave-validity-factor"),
    row("cluster-require-full-coverage", RedisValueKind::Switch, "3.0"),
];
