//! Tests of popular client libraries, unmodified, with three real nodes and real Redis.
//!
//! For each library, a small program (`programs/`, `redis-rs/`) writes continuously like an application, and reports its writes
//! and connections as lines of JSON (`program`). `scripts/lib/clients` installs the libraries in the versions of
//! `requirements.txt`, `package-lock.json` and `redis-rs/Cargo.lock` (`installed`). All programs run at the same time, each with
//! a group of its own, through the same failovers (`fleet`, `scenario`). `wait` runs the manual's forms of `WAIT` through a crash,
//! and `connect` its connection examples through a power cut.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod ansible;
mod connect;
mod door;
mod fleet;
mod haproxy;
mod installed;
mod page;
mod program;
mod redis_cli;
mod relay;
mod scenario;
mod sentinel;
mod sentinel_parity;
mod wait;
