//! Pools: the routing configuration of proxies. A pool is a keyspace that proxies shard across
//! servers. Each server has a fixed name, which determines its position in the [ring](crate::ring),
//! and is backed by a group.
//!
//! Changes to pools are applied in `cfgserver_state`.

mod clients;
mod differences;
mod joined;
mod lazy;
mod merge;
mod name;
mod pool;
mod read_eligibility;
mod readable;
mod relay_needs;
mod split;
mod topology;
mod unsupported;

pub use clients::{AllowlistError, ClientRange, ClientRangeError, ClientRights, PoolAllowlist};
pub use differences::differences;
pub use joined::{JoinedPair, JoinedPoolsRecord, StreamCheck};
pub use lazy::Lazy;
pub use merge::{DesiredMerge, GroupAlias, Merge, MergeStage, MergeWriter};
pub use name::{PoolName, PoolNameError, ServerName, ServerNameError};
pub use pool::{KeyOwner, Pool, PoolConfig, PoolConfigError, PoolServer, ReadRules};
pub use read_eligibility::{ReadEligibility, read_eligibility};
pub use readable::ReadReplicaSet;
pub use relay_needs::{
    MARK_PREFIX, PERMISSIONS_SCRIPT, UNSETTLED_SET_KEY, has_expired_events, is_relay_key, with_key_events,
};
pub use split::{Split, SplitStage};
pub use topology::{JoinedPoolRouting, ReadReplica, RegionNetworks, Topology, TopologyReads, TopologyServer};
pub use unsupported::UnsupportedWrite;
