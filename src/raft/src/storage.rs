//! A node's persistent storage: Raft log, vote, applied state and identity, all as opaque bytes.
//!
//! There is one database with one write-ahead log, so writes become durable in order, and after a
//! crash the state is never ahead of the log. Only this module uses rocksdb.

mod bounds;
#[cfg(any(test, feature = "test-support"))]
pub mod memory;
#[cfg(feature = "rocksdb")]
mod rocks;

use std::io;

pub use bounds::{LogBounds, take_bytes};
use cfgserver_model::macros::listed_enum;
use cfgserver_state::StateRecord;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use memory::MemoryStore;
#[cfg(feature = "rocksdb")]
pub use rocks::{OpenError, RocksStore};

/// Maximum number of table files that the database keeps open. It usually has one or two dozen, and
/// opens others on demand.
pub const OPEN_TABLES_MAX: u16 = 48;

/// Called once, when a write is durable or has failed. A store calls its callbacks in the order of the writes, one at a
/// time. A callback must not write to the store: it can run on the thread that makes writes durable, and would wait for
/// itself.
pub type OnDurable = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A node's persistent storage: `RocksStore` in production, `MemoryStore` in tests.
///
/// Every method may block for a short disk write. Errors are fatal: the caller must exit the
/// process.
pub trait Store: Send + Sync + 'static {
    /// Appends log entries, in ascending order without gaps. They can be read when this returns; `done` is called when
    /// they are durable.
    fn append(&self, entries: Vec<(u64, Vec<u8>)>, done: OnDurable) -> io::Result<()>;

    /// The existing entries with `from <= index < until`, in ascending order. Returns up to `bytes_max` bytes, but at
    /// least one entry.
    fn read(&self, from: u64, until: u64, bytes_max: usize) -> io::Result<Vec<(u64, Vec<u8>)>>;

    /// Returns the last log entry with its index.
    fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>>;

    /// Removes the entries from `index` on. Becomes durable with the next durable write.
    fn truncate(&self, index: u64) -> io::Result<()>;

    /// Removes the entries up to and including `index`, and stores `marker` under [`MetaKey::Purged`], as one write.
    fn purge(&self, index: u64, marker: Vec<u8>) -> io::Result<()>;

    /// Stores a value. Becomes durable with the next durable write.
    fn put(&self, key: MetaKey, value: Vec<u8>) -> io::Result<()>;

    /// Stores a value; `done` is called when it is durable.
    fn put_durable(&self, key: MetaKey, value: Vec<u8>, done: OnDurable) -> io::Result<()>;

    fn get(&self, key: MetaKey) -> io::Result<Option<Vec<u8>>>;

    /// Writes changed state records and their metadata as one write. Becomes durable with the next durable write.
    fn write_state(&self, records: &[StateRecord], meta: Vec<(MetaKey, Vec<u8>)>) -> io::Result<()>;

    /// Replaces the whole state and its metadata as one write, which is durable when this returns.
    fn replace_state(&self, records: &[StateRecord], meta: Vec<(MetaKey, Vec<u8>)>) -> io::Result<()>;

    /// Returns all state records as key-value pairs.
    fn state(&self) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>>;

    /// Returns whether the disk has enough free space, is low, or is full.
    fn room(&self) -> DiskSpace {
        DiskSpace::Enough
    }

    /// Returns the free disk space in bytes, if known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// Level of free disk space. The store only reports it; the caller decides which writes to reject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpace {
    /// Enough for all writes.
    #[default]
    Enough,
    /// Client writes must be rejected.
    Low,
    /// Only votes may be written.
    Full,
}

listed_enum! {
    /// Keys of the values that are stored besides log and state.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum MetaKey {
        Vote,
        Committed,
        Purged,
        /// The last applied log id and the membership, written together with the state.
        Applied,
        Snapshot,
        /// The node, cluster and incarnation to which this directory belongs.
        Identity,
    }
}
