//! Storage, and Raft among nodes in one process.
#![allow(clippy::unwrap_used, clippy::expect_used)]
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests use real time, sockets and files")]

mod raft;
mod store;
mod store_damage;
mod store_process;
mod store_ruin;
