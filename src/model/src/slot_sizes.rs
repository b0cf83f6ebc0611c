//! How large and how busy the slots of a Redis Cluster are. Volatile and local, never in the log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotSize {
    pub keys: u64,
    pub bytes: u64,
    /// The bytes of the largest key that was looked at.
    pub largest_key: u64,
    /// The time of its commands, where the server measures that.
    pub cpu_us: Option<u64>,
}

/// A slot that is missing is empty.
pub type SlotSizes = BTreeMap<u16, SlotSize>;

/// The largest and the hottest slot of a primary. Programs read the fields: they keep their names and meanings.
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
    /// The time of its commands since the statistics of the server were reset.
    pub hottest_slot_cpu_ms: u64,
}
