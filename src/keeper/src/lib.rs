//! A keeper: stands between the region of a primary and another one, and keeps the replication history of its groups on disk.
//! After a cut of hours the other region goes on from there, and needs no copy of all data.
//!
//! ```text
//! nodes --cluster--> groups   which ones, with their passwords
//!
//! instance --source--> History --server--> replicas in other regions
//!     |                   |                    ^
//!     |                  disk --> Log          |
//!     \----------------- copy ----------------/    a copy of all data is passed on, and not kept
//! ```
//!
//! It also runs the relays of joined pools: `process/joined`.
//!
//! A keeper has no state that matters: an empty one begins with what an instance still has in memory. It must not decide
//! which replicas get their data through it: the leader does.

mod process;

use std::net::SocketAddr;
use std::path::PathBuf;

use cfgserver_client::login::Nodes;
use cfgserver_io::tls::Tls;
use cfgserver_model::{Address, Age};
pub use process::Keeper;

#[derive(Clone, Debug)]
pub struct KeeperConfig {
    pub listen: SocketAddr,
    /// Where replicas connect.
    pub address: Address,
    pub dir: PathBuf,
    /// For how long the history is kept.
    pub keep_ms: Age,
    /// Most bytes of all groups on disk.
    pub disk_bytes: u64,
    pub nodes: Nodes,
    /// For the groups that speak TLS.
    pub tls: Tls,
}
