//! Tests of the state machine through its public interface.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod machine;
mod machine_random;
