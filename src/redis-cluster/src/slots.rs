//! Slot operations: closing open slots, rebalancing shards, and adding or removing shards and
//! replicas.
//!
//! ```text
//! goal -> plan -> nodes join -> batch after batch -> nodes leave -> another plan, until one is empty
//!         places  members       batches              members        progress
//!         level                 one_slot, targets, epochs, stale_imports
//! ```
//!
//! The conversations that measure slots and move keys are in `conversations/redis_clusters`.

mod batches;
mod epochs;
mod level;
mod members;
mod one_slot;
mod places;
mod plan;
mod progress;
mod requests;
mod stale_imports;
mod targets;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

pub use batches::{BIG_KEY_BYTES, SlotJob, big_key_bytes, record_batch_failure, renewed_pause, roll_back_batch};
pub(super) use batches::{continue_batch, holding_work};
pub(super) use epochs::raise_epoch;
pub use one_slot::{NodeSlotView, SetSlot, SlotIntent, SlotStep, eventual_owner, next_slot_step};
pub use plan::{PlannedSlots, needs_sizes, plan_bootstrap, plan_slots};
pub use progress::{adopt_slot_plan, primary_for};
pub(super) use progress::{drop_ended, next};
pub use requests::{SlotFindings, unsettled_slots};
pub(super) use requests::{close, reshard};
pub use targets::{eviction_blocker, format_blocker, free_memory, memory_blocker};
