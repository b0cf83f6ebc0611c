//! Redis Cluster management: builds a topology snapshot from the nodes' replies, and plans the next
//! step towards the desired state.
//!
//! ```text
//! replies of all nodes -> sightings -> snapshot -> next_step -> a change of the record, and orders
//!                                                    recovery   the majority is lost, or all addresses are new
//!                                                    primary    a primary moves
//!                                                    replace    a spare replaces a node
//!                                                    slots      slots move; shards and replicas are added or removed
//! ```
//!
//! Redis keeps its own failover. There are no long-running tasks: resuming under a new leader and
//! repairing are both just the next step. This crate must not send commands to nodes
//! (`cfgserver_leader::conversations`), or format status (`cfgserver_api::status`).
//!
//! Pure code: no clock, socket, disk, task or random number.
#![warn(clippy::float_arithmetic)] // rounding may differ between machines

mod hosts;
mod next_step;
mod picture;
mod primary;
mod recovery;
mod replace;
mod requests;
mod scene;
mod sightings;
mod slots;
mod spares;
#[cfg(any(test, feature = "test-support"))]
#[allow(clippy::unwrap_used)]
pub mod testing;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

pub use hosts::{HostShards, Pictures};
pub use next_step::{ClusterOrder, ClusterStep, Next, OrderKind, next_step};
pub use picture::{draw, known_nodes};
pub use primary::{Purpose, reasons, successors};
pub use recovery::{Witnesses, lost_nodes, strayed_replicas};
pub use requests::{ClusterAction, ClusterPlan, ClusterRequest, MissingReport, check_request};
pub use scene::ClusterScene;
pub use sightings::{ClusterSightings, KnownClusters, NoAnswer};
pub use slots::{
    PlannedSlots, SetSlot, SlotAt, SlotFindings, SlotJob, SlotStep, SlotWish, adopt, big_key_bytes, destination,
    needs_sizes, next_slot_step, note_fault, plan_founding, plan_slots, primary_for, turn_back, unsettled,
};
pub use spares::{choose_spare, spare_fault};
