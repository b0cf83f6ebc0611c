//! Size and load of a Redis Cluster's slots. Volatile and local; never written to the Raft log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotSize {
    pub keys: u64,
    pub bytes: u64,
    /// Size in bytes of the largest key that was inspected.
    pub largest_key: u64,
    /// CPU time spent on the slot's commands, if the server measures it.
    pub cpu_us: Option<u64>,
}

/// Sizes by slot number. A missing slot is empty.
pub type SlotSizes = BTreeMap<u16, SlotSize>;

/// The largest and the hottest slot of a primary. The fields are machine-readable output, so their
/// names and meanings are stable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct NotableSlots {
    /// By bytes where the server measures them, else by keys.
    pub largest_slot: Option<u16>,
    pub largest_slot_keys: u64,
    /// 0 where the server does not measure them.
    pub largest_slot_bytes: u64,
    /// `None` where the server does not measure the time of each slot.
    pub hottest_slot: Option<u16>,
    /// CPU time of the slot's commands since the server's statistics were reset.
    pub hottest_slot_cpu_ms: u64,
}
