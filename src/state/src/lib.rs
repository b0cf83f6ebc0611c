//! The replicated state machine: `apply(&mut State, Entry) -> Applied`.
//!
//! ```text
//! Entry { command, at, by } -> apply -> State', Applied { outcome, events, touched }
//! ```
//!
//! Applying an entry is deterministic and cannot fail: it reads no clock (time comes with the entry
//! and never goes backwards) and produces the same bytes on every node. A rejected command or a
//! violated invariant is returned as a value. This crate must not touch the log or the disk, or
//! decide what to do next.
//!
//! The public modules cover data that is derived from the state or reported alongside it:
//! [`sentinel`] (the exact bytes of Sentinel's replies and events), [`backup`], [`scripts`], and
//! the registries of [`proxies`], [`keepers`] and [`foreign_sentinels`]. They are pure too.
#![warn(clippy::float_arithmetic)] // rounding may differ between machines

pub mod backup;
pub mod foreign_sentinels;
pub mod keepers;
pub mod logins;
pub mod migration;
pub mod proxies;
pub mod scripts;
pub mod sentinel;

mod aliases;
mod apply;
mod bridges;
mod cluster_orders;
mod command;
mod config_files;
mod credentials;
mod diff;
mod durability;
mod failover;
mod fleet;
mod groups;
mod halves;
mod history;
mod hosts;
mod inherit;
mod instance_owner;
mod invariants;
mod joined;
mod lost_writes;
mod members;
mod merges;
mod message_pack;
mod nodes;
mod order_authority;
mod other_addresses;
mod outcome;
mod outside;
mod planned;
mod reads;
mod record;
mod redis_clusters;
mod regions;
mod relocate;
mod replicated;
mod restored;
mod rollout;
mod shared_settings;
mod splits;
#[cfg(feature = "test-support")]
pub mod testing;
mod topology;
mod users;
mod zones;

pub use apply::apply;
pub use command::{
    BASE_LEVEL, CLOSING_LEVEL, CUTOFFS_LEVEL, Command, Entry, INITIAL_DEFAULTS_LEVEL, IneligibleReason, LEVEL,
    ReconfProgress, ReplicatedMember, ResetGroup, SwitchProof,
};
use command::{CLOCK_SKEW_MS_MAX, EVIDENCE_LEVEL, FILES_LEVEL, FORKS_LEVEL, HISTORIES_LEVEL, REASONS_LEVEL};
pub use credentials::{CREDENTIALS_LEVEL, CredentialsUpdate, CredentialsUpdates};
pub use diff::catch_up_events;
use fleet::BEGUN_SPLITS_LEVEL;
pub use fleet::{AppliedFile, AppliedGroup, FleetChange, NewGroup, OwnSettingsChange, PoolChange};
pub use halves::HalfData;
pub use history::{
    ChangeKind, ChangedValue, HISTORY_LEVEL, History, HistoryEvent, HistoryRecord, NewGroupPrimary, ObjectKind,
    OperatorChange, SwitchKind, SwitchRecord, TimedValue,
};
pub use inherit::SettingSource;
pub use instance_owner::{ClusterClaim, InstanceOwner};
pub use invariants::check;
pub use joined::{AppliedJoined, JoinedChange};
pub use members::{DesiredMembers, MembersChange};
pub use merges::{MERGES_LEVEL, MergeStep};
pub use message_pack::{decode_exact, encode_after, pack};
pub use outcome::{ApplyOutput, CommandOutcome, DirtyRecords, Rejection};
pub use planned::{NewDrain, PlannedWorkChange, UNTIL_UNDRAIN_LEVEL};
pub use record::{RecordError, StateRecord};
pub use redis_clusters::{AppliedRedisCluster, MIGRATION_SAFETY_LEVEL, RedisClusterChange, ShardGoalUpdates};
pub use regions::Regions;
use relocate::NAMES_LEVEL;
pub use relocate::Relocation;
pub use replicated::{State, StateHeader};
pub use restored::LostRevisions;
pub use rollout::{CanaryGroup, Rollout, RolloutOptions, RolloutStage, RolloutUpdate};
pub use shared_settings::{AnnouncedAddress, SharedSetting, SharedSettings};
pub use splits::{SplitChange, kept_settings};
pub use zones::{ZoneCache, Zones};
