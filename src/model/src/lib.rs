//! The types and formats that all other crates share: groups, instances, nodes, failovers, events and time at the
//! top level, and these modules:
//!
//! - [`resp`]: the RESP codec
//! - [`replies`]: what Redis instances reply, parsed
//! - [`ring`], [`pools`]: how proxies map keys to servers, and the topology document that they get
//! - [`settings`], [`runtime_settings`], [`redis_settings`]: settings of groups, of one node, and of Redis
//!   instances
//! - [`access`]: users and their permissions
//! - [`writes`]: what the commands of a replication stream do to keys
//! - [`text`]: file encodings, phrases and spelling suggestions
//! - [`locks`]: locks whose order debug builds check
//! - [`release`]: versions of the program
//! - [`defects`]: seeded defects, which only test builds have
//!
//! Pure code: no clock, socket, disk, task or random number. It decides nothing about a fleet, and depends on no
//! other crate of the workspace.
#![warn(clippy::float_arithmetic)] // rounding may differ between machines

#[macro_use]
pub mod macros;

pub mod access;
pub mod defects;
pub mod locks;
pub mod pools;
pub mod redis_settings;
pub mod release;
pub mod replies;
pub mod resp;
pub mod ring;
pub mod runtime_settings;
pub mod settings;
pub mod text;
pub mod writes;

mod address;
mod author;
mod automatic;
mod cached_info;
mod certificate_expiry;
mod chain;
mod cluster_answers;
mod cluster_snapshot;
mod complaints;
mod continuity;
mod desired_primary;
mod drain;
mod durability;
mod endpoint;
mod event;
mod group;
mod group_config;
mod histogram;
mod host_name;
mod host_port;
mod http_target;
mod ids;
mod instance_login;
mod key_counts;
mod lineage;
mod logins;
mod lost_writes;
mod members;
mod membership;
mod missing_keys;
mod network;
mod node;
mod ordering;
mod password;
mod permission;
mod planned_work;
mod protection;
mod quarantine;
mod reads;
mod redis_cluster;
mod region;
mod server_release;
mod setting_overrides;
mod sighting;
mod sightings;
mod slot_sizes;
mod slot_work;
mod slots;
mod standing;
mod start;
mod storage;
mod stream_history;
mod switch;
#[cfg(any(test, feature = "test-support"))]
#[allow(clippy::unwrap_used)]
pub mod testing;
mod time;
mod timeline;
mod value_change;
mod write_refusal;

pub use address::{Address, AddressError};
pub use author::{Author, RequestedBy};
pub use automatic::AutoFailover;
pub use cached_info::{CachedInfo, InfoLayouts};
pub use certificate_expiry::CertificateExpiry;
pub use cluster_answers::{
    AtomicMigration, ClusterInfo, ClusterNodeReport, ClusterSettings, ClusterView, FailureFlag, NodeLine, SlotMark,
};
pub use cluster_snapshot::{NodeReachability, ObservedClusterNode, RedisClusterSnapshot, RestartLoss, Shard};
pub use complaints::NodeWarnings;
pub use continuity::Continuity;
pub use desired_primary::DesiredPrimary;
pub use drain::{Drain, DrainStage, DrainedPrimary};
pub use durability::{AckingReplicas, Durability, DurabilityCheck, MinimumProblem, WriteMinimum};
pub use endpoint::{AnnounceMode, Endpoint};
pub use event::{Event, EventKind, InstanceRef};
pub use group::{
    AbortedFailover, Failover, FailoverAbortReason, FailoverKind, FailoverStage, Group, GroupMode, IdentityPolicy,
    Member, OriginalMonitorArgs, Outage, ReconfStep, SplitCandidate, StaleReason,
};
pub use group_config::{GroupConfig, Setting, UnmanagedReason};
pub use histogram::Histogram;
pub use host_name::{Host, HostName, HostNameError};
pub use host_port::{HostPort, HostPortError, redact_credentials};
pub use http_target::split_http_target;
pub use ids::{ClusterId, Epoch, GroupId, GroupName, GroupNameError, MyId, NodeId, Revision, RunId, Term};
pub use instance_login::InstanceConnectInfo;
pub use key_counts::{KeyCount, KeyCounts};
pub use lineage::Lineage;
pub use logins::InstanceUsers;
pub use lost_writes::{Fork, KeeperLostWritesFile, LossCount, LostWrites, NodeLostWritesFile, WriteLoss};
pub use members::GroupMembers;
pub use membership::{FormerMember, JoiningInstance, Membership};
pub use missing_keys::{MissingKeys, ORDINARY_PART, has_dropped_keys};
pub use network::{Network, NetworkError, Networks};
pub use node::{Node, NodeRole};
pub use ordering::{CollectMap, OrderBy};
pub use password::Password;
pub use permission::{InstanceAccess, RequiredCommand};
pub use planned_work::PlannedWorkMode;
pub use protection::{NodeProtection, ProtectionWish};
pub use quarantine::{Quarantine, QuarantineKind};
pub use reads::ReadOverride;
pub use redis_cluster::{
    ClusterNodeId, ClusterWork, DesiredShardPrimary, KnownNode, KnownNodes, NodeReplacement, PromotionKind,
    RedisCluster, RedisClusterConfig, RedisClusterName, RedisClusterRecovery, ReplaceAfter, ShardLoss, ShardMove,
    ShardMoveBackoff, ShardNumber,
};
pub use region::{FailoverRegion, RegionTakeover, ReplicasListed};
pub use server_release::{AtomicMigrationProtocol, ServerRelease};
pub use setting_overrides::{GroupOverrides, SettingOverrides};
pub use sighting::{
    FullSyncProgress, InstanceInfo, LinkState, MemorySizes, NamedReplica, ReplicaLine, RequestCounts, Role, Sighting,
    Verdict, VoteKey,
};
pub use sightings::{ReplyJob, Sightings, sightings_of};
pub use slot_sizes::{NotableSlots, SlotSize, SlotSizes};
pub use slot_work::{
    AbortedSlotWork, BalanceMetric, ClusterShape, JoiningNode, MigrationOptions, MigrationRate, SlotBatch, SlotGoal,
    SlotMove, SlotOptions, SlotPlan, SlotRoute, SlotWork, SlotWorkAbort,
};
pub use slots::Slots;
pub use standing::{ClusterTag, NODE_CHARS, OrderAuthority, OwnCluster};
pub use start::{StartReport, StartRole};
pub use storage::{AofState, DataDir, InstanceFiles, LoadedKeys};
pub use stream_history::StreamHistory;
pub use switch::Switch;
pub use time::{ClockReading, DAY_MS, DurationMs, Instant, Timestamp, parse_duration};
pub use timeline::{Relation, ReplicationPosition, Timelines};
pub use value_change::ValueChange;
pub use write_refusal::WriteRefusal;

/// Whether `value` is the default. Used with `skip_serializing_if` to omit default fields from
/// records.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
