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
    EventLevel, READS_CHANNEL, RenderedEvent, SWITCH_CHANNEL, StateTransition, TOPOLOGY_CHANNEL, is_extension_channel,
    render_event, render_event_with_hosts, render_outside_events,
};
pub use flags::{node_flags, primary_flags, replica_flags};
pub use info::{GroupLines, InfoLayout, InfoText, SentinelSection, is_safe_for_sentinel_aware_proxies};
pub use instance::{
    ENTRY_BYTES, FailoverHold, FieldSelection, NodeEntry, PrimaryEntry, RenderTime, ReplicaEntry, node_role_name,
};
pub use warnings::{MISSING_USERS, config_denied, unsupervised_instance, warnings, warnings_without_users};

/// The Redis version whose Sentinel is emulated.
pub const REDIS_VERSION: &str = "7.0.15";
