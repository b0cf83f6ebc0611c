//! The services of a node in one process, against real and scripted Redis servers.
#![allow(clippy::unwrap_used, clippy::expect_used)]
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests use real time, sockets and files")]

mod control;
mod diverged_writes;
mod fake_redis;
mod probe;
mod redis_link;
mod server;
mod servers;
