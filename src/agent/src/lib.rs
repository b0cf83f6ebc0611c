//! The agent of a proxy without Sentinel support: follows the groups on any node, and keeps the proxy's file up to date.
//!
//! ```text
//! nodes --follow--> Table (newest version of each group, saved on disk) --deliver--> output: file, check, restart | hook
//! ```
//!
//! Pools of the file follow the cluster's: the topology of a pool decides about its servers, and a restart for a planned change
//! waits until the cluster permits it (`report`).
//!
//! [`proxy_file`] reads and edits that file. The agent must not give orders to Redis instances, or depend on the crates of a running node.

pub mod config;
pub mod deliver;
pub mod follow;
pub mod output;
pub mod pace;
pub mod proxy_file;
mod run;
pub mod state;
pub mod status;
pub mod table;

pub use config::{Config, Hook, Names, Pace, PoolNames, Process, Proxy};
pub use follow::FollowStatus;
pub use output::{Move, Outcome, OutputStatus, ProxyOutput};
pub use run::{Agent, Board, open_state};
pub use state::{SavedState, StateDir};
pub use table::{ForeignCluster, Learned, NeededGroups, PoolDocument, ReadReplicas, Route, Table};

pub use crate::proxy_file::ProxyKind;
