//! The keeper: an on-disk replication backlog between a primary's region and the other regions.
//!
//! After a partition of hours, remote replicas resume with a partial resync instead of a full one.
//!
//! ```text
//! nodes --cluster--> groups   the assigned groups, with their credentials
//!
//! instance --source--> history --server--> replicas in other regions
//!     |                   |                    ^
//!     |                  disk --> log          |
//!     \----------------- copy ----------------/    a full resync is forwarded, not stored
//! ```
//!
//! The keeper also runs the relays of joined pools (`process/joined`).
//!
//! A keeper holds no essential state: an empty one starts from an instance's in-memory backlog. It
//! must not decide which replicas replicate through it; the leader does.

mod process;

use std::net::SocketAddr;
use std::path::PathBuf;

use cfgserver_client::login::ClusterClient;
use cfgserver_io::tls::Tls;
use cfgserver_model::{Address, DurationMs};
pub use process::Keeper;

/// The settings of a keeper process.
#[derive(Clone, Debug)]
pub struct KeeperConfig {
    pub listen: SocketAddr,
    /// The advertised address that replicas connect to.
    pub address: Address,
    pub dir: PathBuf,
    /// How long replication history is retained.
    pub retention_ms: DurationMs,
    /// Maximum total size of all groups' histories on disk.
    pub disk_bytes: u64,
    pub nodes: ClusterClient,
    /// TLS settings for groups that use TLS.
    pub tls: Tls,
}
