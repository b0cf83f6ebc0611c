//! Reasons why a reachable primary rejects writes.

/// A reason, visible in INFO, why a primary rejects writes. `OOM`, `MISCONF` and `NOREPLICAS` are
/// the error prefixes that clients receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum WriteRefusal {
    /// `OOM`: `maxmemory` is reached, and nothing can be evicted.
    Memory {
        /// Bytes that count against the limit.
        used: u64,
        /// `maxmemory`.
        limit: u64,
    },
    /// `MISCONF`: the append-only file cannot be written.
    AppendOnlyFile,
    /// `MISCONF`: the last snapshot failed.
    Snapshot,
    /// `NOREPLICAS`: fewer replicas are in sync than `min-replicas-to-write`.
    Replicas {
        /// Number of replicas in sync.
        in_sync: u64,
    },
    /// `maxclients` is reached: new connections are refused, open ones work.
    Connections {
        /// `maxclients`.
        limit: u64,
    },
}
