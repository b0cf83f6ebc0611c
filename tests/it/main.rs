//! The tests with real nodes: one binary, because every extra link is expensive. `scripts/test --changed` selects by folder.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod containers;
mod core;
mod proxies;
mod redis_cluster;
mod regions;
mod tools;
