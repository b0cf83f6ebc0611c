//! Planning per failover stage: one module for each stage, and one for when no failover is open.

pub(super) mod coordinated;
pub(super) mod no_failover;
pub(super) mod promote;
pub(super) mod reconfigure;
mod twin;
pub(super) mod undo;
