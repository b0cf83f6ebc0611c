//! Why a primary that replies refuses writes.

/// A reason that INFO shows. `NOREPLICAS` and the like begin the error replies that clients get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteRefusal {
    /// `OOM`: `maxmemory` is reached, and nothing can be evicted.
    Memory {
        /// Bytes that count.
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
        /// How many are.
        in_sync: u64,
    },
    /// `maxclients` is reached: new connections are refused, open ones work.
    Connections {
        /// `maxclients`.
        limit: u64,
    },
}
