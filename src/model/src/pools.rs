//! Pools: what proxies route by. A pool is a keyspace that proxies shard over servers; a server has a fixed name, its place
//! in the [ring](crate::ring), and a group.
//!
//! Not here: how pools change (`cfgserver_state`), and how operators describe them.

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
