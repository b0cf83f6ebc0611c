//! Fleet files, their plans, and the output of `status`, without a process.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod fleet_file;
mod status;
