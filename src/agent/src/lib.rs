//! The sidecar for a proxy without Sentinel support: tracks groups through any node and keeps the
//! proxy's config file up to date.
//!
//! ```text
//! nodes --follow--> Table (newest version of each group, saved on disk) --deliver--> output: file, check, restart | hook
//! ```
//!
//! Pools in the proxy's config can track pools of the cluster. The cluster's topology then
//! determines their servers, and a restart for a planned change waits for the cluster's permit
//! (`report`).
//!
//! [`proxy_file`] parses and edits the config file. The agent must not depend on the crates of a running
//! node, or reconfigure an instance: it only closes its proxy's connections to a former primary.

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

pub use config::{Config, HookConfig, HostNamesConfig, PaceConfig, PoolMapping, ProxyConfig, RestartMethod};
pub use follow::TrackerStatus;
pub use output::{AddressChange, ApplyOutcome, OutputStatus, ProxyOutput};
pub use run::{Agent, Board, open_state};
pub use state::{SavedState, StateDir};
pub use table::{NeededGroups, ReadReplicas, Route, RouteUpdate, RoutingTable, TrackedTopology, WrongClusterError};

pub use crate::proxy_file::ProxyKind;
