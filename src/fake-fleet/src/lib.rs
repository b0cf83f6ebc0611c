//! A simulated fleet: one process that replies like thousands of Redis instances on loopback addresses.
//!
//! ```text
//! Layout (addresses) -> FleetState (processes, roles, data) <- requests of monitors   (listener, answer)
//!                                                           <- KILL, HANG, REVIVE     (control)
//! ```
//!
//! For capacity planning and benchmarks. The instances support what monitors use (PING, INFO, ROLE, replication links,
//! SLAVEOF, MULTI, CLIENT, CLUSTER, hello messages of Sentinels) as Redis 7 does, and a replication stream of PINGs. They have no keys to
//! read or write. The crate must not know the nodes: it replies to any monitor alike.

mod answer;
mod cluster;
mod control;
mod info;
mod layout;
mod listener;
mod state;
mod stream;

pub use layout::FakeFleetLayout;
pub use listener::{FakeFleetConfig, start};
