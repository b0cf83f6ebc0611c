//! The replication history of a group: its timelines, its switches, and the writes that they lost.

pub(crate) mod lineage;
pub(crate) mod lost_writes;
pub(crate) mod stream;
pub(crate) mod switch;
pub(crate) mod timeline;
