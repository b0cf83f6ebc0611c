//! The Sentinel-compatible wire format, byte for byte: field order of instance maps, the `INFO`
//! section, event channels and payloads, and error texts.
//!
//! The behaviour is that of Redis Sentinel 7.0. Fields and lines specific to cfgserver come after
//! the last of Sentinel's. This module only formats; it neither interprets requests nor makes
//! decisions.

pub mod errors;
mod events;
mod flags;
mod info;
mod instance;
mod warnings;

pub use events::{
    Around, Level, Published, READS_CHANNEL, SWITCH_CHANNEL, TOPOLOGY_CHANNEL, is_own_channel, publish, publish_around,
};
pub use flags::{node_flags, primary_flags, replica_flags};
pub use info::{GroupLines, InfoText, Layout, SentinelSection, is_safe_for_old_proxies};
pub use instance::{ENTRY_BYTES, Extent, Held, Moment, NodeEntry, PrimaryEntry, ReplicaEntry, node_role_name};
pub use warnings::warnings;

/// The Redis version whose Sentinel is emulated.
pub const REDIS_VERSION: &str = "7.0.15";
