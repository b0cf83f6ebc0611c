//! Replicates the state between nodes: [`consensus`] (openraft), [`storage`] (RocksDB), and the connections to
//! [`peers`].
//!
//! No other crate depends on openraft or rocksdb. This one must not talk to Redis instances or plan anything: it checks
//! the preconditions of a write, and then commits it or passes it to the leader's services.

pub mod consensus;
pub mod peers;
pub mod storage;
