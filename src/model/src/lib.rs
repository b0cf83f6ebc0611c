//! The types and formats that all other crates share: groups, instances, nodes, failovers, events and time at the
//! top level, and these modules:
//!
//! - [`resp`]: the RESP codec
//! - [`ring`], [`pools`]: how proxies map keys to servers, and the topology document that they get
//! - [`settings`], [`runtime_settings`], [`redis_settings`]: settings of groups, of one node, and of Redis
//!   instances
//! - [`access`]: users and their permissions
//! - [`writes`]: what the commands of a replication stream do to keys
//! - [`text`]: file encodings, phrases and spelling suggestions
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
pub mod pools;
pub mod redis_settings;
pub mod release;
pub mod resp;
pub mod ring;
pub mod runtime_settings;
pub mod settings;
pub mod text;
pub mod writes;

mod address;
mod author;
mod automatic;
mod certificate_expiry;
mod chain;
mod cluster_answers;
mod cluster_picture;
mod complaints;
mod drain;
mod endpoint;
mod event;
mod group;
mod group_config;
mod histogram;
mod host_name;
mod host_port;
mod ids;
mod instance_login;
mod key_counts;
mod lineage;
mod logins;
mod lost_writes;
mod membership;
mod network;
mod node;
mod own_settings;
mod password;
mod permission;
mod planned_work;
mod primary_wish;
mod quarantine;
mod reads;
mod redis_cluster;
mod region;
mod server_release;
mod sighting;
mod sightings;
mod slot_sizes;
mod slot_work;
mod slots;
mod standing;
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
pub use author::{Author, By};
pub use automatic::Automatic;
pub use certificate_expiry::CertificateExpiry;
pub use cluster_answers::{
    ClusterInfo, ClusterSettings, ClusterView, Failing, Migration, NodeAnswers, NodeLine, SlotMark,
};
pub use cluster_picture::{ClusterPicture, PictureNode, Presence, Shard};
pub use complaints::Complaints;
pub use drain::{Drain, DrainStage, TakenPrimary};
pub use endpoint::{Endpoint, Naming};
pub use event::{Event, EventKind, InstanceRef};
pub use group::{
    Abort, Failover, FailoverKind, Fault, Group, Identity, Member, Mode, Monitored, OldCopy, Outage, ReconfStep, Stage,
    Twin,
};
pub use group_config::{GroupConfig, LeftAlone, Setting};
pub use histogram::Histogram;
pub use host_name::{Host, HostName, HostNameError};
pub use host_port::{HostPort, HostPortError, without_login};
pub use ids::{ClusterId, Epoch, GroupId, GroupName, MyId, NameError, NodeId, Revision, RunId, Term};
pub use instance_login::InstanceLogin;
pub use key_counts::{KeyCount, KeyCounts};
pub use lineage::Lineage;
pub use logins::Logins;
pub use lost_writes::{Fork, KeptWrites, Loss, LossCount, LostWrites, SavedWrites};
pub use membership::{FormerMember, Joining, Membership};
pub use network::{Network, NetworkError, Networks};
pub use node::{Node, NodeRole};
pub use own_settings::{GroupOwn, OwnSettings};
pub use password::Password;
pub use permission::{Permission, Reception};
pub use planned_work::PlannedWork;
pub use primary_wish::PrimaryWish;
pub use quarantine::{Quarantine, QuarantineKind};
pub use reads::ReadOverride;
pub use redis_cluster::{
    ClusterNodeId, ClusterWork, GivenUpMove, KnownNode, KnownNodes, PromotionKind, Recovery, RedisCluster,
    RedisClusterConfig, RedisClusterName, ReplaceAfter, Replacement, ShardMove, ShardNumber, ShardWish,
};
pub use region::{FailoverRegion, ReplicasListed, Takeover};
pub use server_release::{AtomicWay, ServerRelease};
pub use sighting::{
    Copied, InstanceInfo, LinkState, MemorySizes, NamedReplica, ReplicaLine, RequestCounts, Role, Sighting, Verdict,
    VoteKey,
};
pub use sightings::{Sightings, Work, sightings_of};
pub use slot_sizes::{NotableSlots, SlotSize, SlotSizes};
pub use slot_work::{
    ClusterShape, EarlyEnd, HaltedWork, JoiningNode, Measure, SlotBatch, SlotGoal, SlotMove, SlotPlan, SlotRoute,
    SlotWork,
};
pub use slots::Slots;
pub use standing::{NODE_CHARS, OwnCluster, Side, Standing};
pub use storage::{Aof, Loaded};
pub use stream_history::StreamHistory;
pub use switch::Switch;
pub use time::{Age, DAY_MS, Instant, Times, Timestamp, parse_time};
pub use timeline::{Position, Relation, Timelines};
pub use value_change::ValueChange;
pub use write_refusal::WriteRefusal;

/// Whether `value` is the default. Used with `skip_serializing_if` to omit default fields from
/// records.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
