//! Redis Cluster management: builds a topology snapshot from the nodes' replies, and plans the next
//! step towards the desired state.
//!
//! ```text
//! replies of all nodes -> sightings -> snapshot -> next_step -> a change of the record, and orders
//!                                                    restarts   a primary has restarted with less data
//!                                                    recovery   a shard or the majority is lost, or all addresses are new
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
mod input;
mod join_timeouts;
mod losses;
mod next_step;
mod primary;
mod recent_sizes;
mod recovery;
mod replace;
mod requests;
mod restarts;
mod sightings;
mod slots;
mod snapshot;
mod spares;
#[cfg(any(test, feature = "test-support"))]
#[allow(clippy::unwrap_used)]
pub mod testing;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

pub use hosts::{ClusterSnapshotLookup, HostShards};
pub use input::ClusterInput;
pub use losses::{dropped_keys, record_migration_loss};
pub use next_step::{ClusterDecision, ClusterOrder, ClusterStep, OrderKind, next_step};
pub use primary::{ShardMovePurpose, describe_blockers, ranked_candidates, stays_away};
pub use recent_sizes::RecentSizes;
pub use recovery::{UnreachableReports, misdirected_replicas, readdressed_nodes};
pub use requests::{ClusterPlan, check_request, way_out};
pub use sightings::{ClusterSightings, NodePollError, ObservedClusters};
pub use slots::{
    BIG_KEY_BYTES, NodeSlotView, PlannedSlots, SetSlot, SlotFindings, SlotIntent, SlotJob, SlotStep, adopt_slot_plan,
    big_key_bytes, eventual_owner, eviction_blocker, format_blocker, free_memory, memory_blocker, needs_sizes,
    next_slot_step, plan_bootstrap, plan_slots, primary_for, record_batch_failure, renewed_pause, roll_back_batch,
    unsettled_slots,
};
pub use snapshot::{NODE_QUERY_TIMEOUT_MS, build_snapshot, known_nodes};
pub use spares::{UNREAD_USERS, choose_spare, settings_warning, spare_blocker};
