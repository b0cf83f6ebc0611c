//! A Redis instance: what a node observes of it, and what it needs to log in.

pub(crate) mod cached_info;
pub(crate) mod continuity;
pub(crate) mod dispute;
pub(crate) mod key_counts;
pub(crate) mod login;
pub(crate) mod missing_keys;
pub(crate) mod permission;
pub(crate) mod replication_trend;
pub(crate) mod server_release;
pub(crate) mod setup;
pub(crate) mod sighting;
pub(crate) mod sightings;
pub(crate) mod start;
pub(crate) mod storage;
pub(crate) mod users;
pub(crate) mod write_refusal;
pub(crate) mod write_trail;
