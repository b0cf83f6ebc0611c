//! Pools: the routing configuration of proxies. A pool is a keyspace that proxies shard across
//! servers. Each server has a fixed name, which determines its position in the [ring](crate::ring),
//! and is backed by a group.
//!
//! Changes to pools are applied in `cfgserver_state`.

mod clients;
mod differences;
mod fitness;
mod joined;
mod lazy;
mod name;
mod pool;
mod readable;
mod split;
mod topology;

pub use clients::{ClientRange, ClientRangeError, Clients, ClientsFault, Rights};
pub use differences::differences;
pub use fitness::{Fitness, fitness};
pub use joined::{Joined, Joins, StreamCheck};
pub use lazy::Lazy;
pub use name::{PoolName, PoolNameError, ServerName, ServerNameError};
pub use pool::{KeyOwner, Pool, PoolConfig, PoolFault, PoolServer, ReadRules};
pub use readable::Readable;
pub use split::{Split, SplitStage};
pub use topology::{ReadReplica, RegionNetworks, Sides, Topology, TopologyReads, TopologyServer};
