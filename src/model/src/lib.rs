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
//! Pure code: no clock, socket, disk, task or random number. It plans no change to a fleet, and depends on no
//! other crate of the workspace.
#![warn(clippy::float_arithmetic)] // rounding may differ between machines

#[macro_use]
pub mod macros;

pub mod access;
pub mod defects;
pub mod locks;
pub mod partition;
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

mod author;
mod credentials;
mod drain;
mod event;
mod group;
mod histogram;
mod history;
mod ids;
mod instance;
mod net;
mod node;
mod password;
mod planned_work;
mod redis_cluster;
#[cfg(any(test, feature = "test-support"))]
#[allow(clippy::unwrap_used)]
pub mod testing;
mod time;
mod value_change;

pub use author::{Author, RequestedBy};
pub use credentials::{Credentials, KnownPassword, ManagedUser, user_or_default};
pub use drain::{Drain, DrainStage, DrainedPrimary};
pub use event::{Event, EventKind, InstanceRef};
pub use group::absence::Cutoff;
pub use group::auto_failover::AutoFailover;
pub use group::config::{GroupConfig, Setting, UnmanagedReason};
pub use group::desired_primary::DesiredPrimary;
pub use group::durability::{
    AckingReplicas, Durability, DurabilityCheck, MinimumProblem, Saving, StartFence, WriteMinimum,
};
pub use group::initial_defaults::InitialDefaults;
pub use group::instance_notes::{InstanceNotes, RunState};
pub use group::members::GroupMembers;
pub use group::membership::{FormerMember, JoiningInstance, Membership};
pub use group::noticed_line::{NoticedLine, NoticedLines};
pub use group::quarantine::{Quarantine, QuarantineKind};
pub use group::reads::ReadOverride;
pub use group::region::{FailoverRegion, RegionTakeover, ReplicasListed};
pub use group::setting_overrides::{GroupOverrides, SettingOverrides};
pub use group::{
    AbortedFailover, Failover, FailoverAbortReason, FailoverKind, FailoverStage, Group, GroupMode, IdentityPolicy,
    Member, OriginalMonitorArgs, Outage, ReconfStep, SplitCandidate, StaleReason,
};
pub use histogram::Histogram;
pub use history::lineage::Lineage;
pub use history::lost_writes::{
    ConfirmedLoss, Fork, GETACK_BYTES, KeeperLostWritesFile, LossCount, LostWrites, NodeLostWritesFile, PING_BYTES,
    WriteLoss, may_be_idle,
};
pub use history::stream::StreamHistory;
pub use history::switch::{Switch, SwitchReason};
pub use history::timeline::{Relation, ReplicationPosition, Timelines, has_writes_between};
pub use ids::{ClusterId, Epoch, GroupId, GroupName, GroupNameError, MyId, NodeId, Revision, RunId, Term};
pub use instance::cached_info::{CachedInfo, InfoLayouts};
pub use instance::continuity::{AofSample, AofSize, Continuity};
pub use instance::dispute::{Dispute, Disputes, InstanceKey};
pub use instance::key_counts::{KeyCount, KeyCounts};
pub use instance::login::InstanceConnectInfo;
pub use instance::missing_keys::{MissingKeys, ORDINARY_PART, has_dropped_keys};
pub use instance::permission::{InstanceAccess, RequiredCommand};
pub use instance::replication_trend::{FullSyncRequest, ReplicationCounts, ReplicationTrend, Unlinked};
pub use instance::server_release::{AtomicMigrationProtocol, ServerRelease};
pub use instance::setup::{FullSyncSettings, InstanceSetup, InstanceSetups, LoginFault, ReplicationLogin, SetupFault};
pub use instance::sighting::{
    Capacity, FullSyncProgress, InstanceInfo, LinkState, MemorySizes, NamedReplica, ReplicaLine, RequestCounts, Role,
    Sighting, UnresponsiveReplica, Verdict, VoteKey,
};
pub use instance::sightings::{ReplyJob, Sightings, sightings_of};
pub use instance::start::{StartReport, StartRole};
pub use instance::storage::{AofState, DataDir, InstanceFiles, LoadedKeys, Snapshots};
pub use instance::users::{InstanceUsers, RightsDifference};
pub use instance::write_refusal::WriteRefusal;
pub use instance::write_trail::{SeenWrite, WriteTrail};
pub use net::address::{Address, AddressError, means_own_host};
pub use net::certificate_expiry::CertificateExpiry;
pub use net::endpoint::{AnnounceMode, Endpoint};
pub use net::host_name::{Host, HostName, HostNameError};
pub use net::host_port::{HostPort, HostPortError, redact_credentials};
pub use net::http_target::split_http_target;
pub use net::network::{Network, NetworkError, Networks};
pub use net::outside::{OutsideAddresses, parse_outside_address};
pub use node::isolation::{Isolation, MajorityContact};
pub use node::options::{NodeOptions, ScriptPolicy};
pub use node::order_authority::{ClusterTag, NODE_CHARS, OrderAuthority, OwnCluster};
pub use node::protection::{NodeProtection, ProtectionWish};
pub use node::warnings::NodeWarnings;
pub use node::{DISK_RESERVE_BYTES, Node, NodeRole};
pub use password::Password;
pub use planned_work::PlannedWorkMode;
pub use redis_cluster::answers::{
    AtomicMigration, ClusterInfo, ClusterNodeReport, ClusterSettings, ClusterView, FailureFlag, NodeLine, SlotMark,
};
pub use redis_cluster::slot_sizes::{NotableSlots, SlotSize, SlotSizes};
pub use redis_cluster::slot_work::{
    AbortedSlotWork, BalanceMetric, ClusterShape, JoiningNode, MigrationOptions, MigrationRate, SlotBatch, SlotGoal,
    SlotMove, SlotOptions, SlotPlan, SlotRoute, SlotWork, SlotWorkAbort,
};
pub use redis_cluster::slots::Slots;
pub use redis_cluster::snapshot::{NodeReachability, ObservedClusterNode, PrimaryRestart, RedisClusterSnapshot, Shard};
pub use redis_cluster::{
    ClusterNodeId, ClusterWork, DesiredShardPrimary, KnownNode, KnownNodes, NodeReplacement, PromotionKind,
    RedisCluster, RedisClusterConfig, RedisClusterName, RedisClusterRecovery, ReplaceAfter, ShardLoss, ShardMove,
    ShardMoveBackoff, ShardNumber, StaleImport,
};
pub use time::{ClockReading, DAY_MS, DurationMs, Instant, Timestamp, parse_duration};
pub use value_change::ValueChange;

/// Whether `value` is the default. Used with `skip_serializing_if` to omit default fields from
/// records.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
