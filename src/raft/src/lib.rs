//! Replicates the state between nodes: [`consensus`] (openraft), [`storage`] (RocksDB), and the connections to
//! [`peers`].
//!
//! No other crate depends on openraft or rocksdb. This one must not talk to Redis instances or interpret clients'
//! commands.

pub mod consensus;
pub mod peers;
pub mod storage;
