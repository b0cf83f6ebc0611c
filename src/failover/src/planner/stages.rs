//! The stages of a failover, one file each: the next actions while a failover is open, or none is.

pub(super) mod coordinated;
pub(super) mod no_failover;
pub(super) mod promote;
pub(super) mod reconfigure;
mod twin;
pub(super) mod undo;
