//! Detects replicas that would reject writes, evict keys or protect no confirmed write once promoted. These problems stay
//! hidden on a replica, which ignores `maxmemory`, failed saves and `min-replicas-to-write`.

use std::fmt;

use cfgserver_model::text::{count, data_size};
use cfgserver_model::{Address, InstanceInfo, MemorySizes, ORDINARY_PART};

use crate::planner::input::PlannerInput;

/// Free memory below 1/N of `maxmemory` counts as full, because writes soon use it up.
const HEADROOM_PART: u64 = 16;

/// Why a replica would refuse writes, drop keys or protect no confirmed write as the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PromotionRisk {
    /// The data nearly fills or exceeds the replica's `maxmemory`.
    Memory {
        /// Used memory in bytes.
        used: u64,
        /// `maxmemory` in bytes.
        limit: u64,
    },
    /// The replica cannot write its append-only file.
    AofFailed,
    /// The replica's last RDB save failed. This matters only if it saves automatically (`save`,
    /// `stop-writes-on-bgsave-error`).
    SnapshotFailed,
    /// The group has `confirming-replicas`, and the replica denies the commands with which the leader keeps it in force.
    DeniesConfig,
}

impl PromotionRisk {
    /// Whether the risk is proven without checking the configuration.
    pub fn is_certain(self) -> bool {
        self != Self::SnapshotFailed
    }
}

impl fmt::Display for PromotionRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory { used, limit } => write!(
                f,
                "has a maxmemory of {}, which is less than the primary has, and uses {}",
                data_size(*limit),
                data_size(*used)
            ),
            Self::DeniesConfig => f.write_str(
                "denies CONFIG GET or CONFIG SET, so its promotion would end the protection of confirming-replicas: permit them there",
            ),
            Self::AofFailed => {
                f.write_str("cannot write its append-only file, so it would refuse writes: its log says why")
            }
            Self::SnapshotFailed => {
                f.write_str("could not save its last snapshot, so it would refuse writes: its log says why")
            }
        }
    }
}

/// A replica whose keys exceed its `maxmemory`: once promoted, it would evict some immediately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLittleMemory {
    /// The replica's `maxmemory` in bytes.
    pub limit: u64,
    /// The replica's key count.
    pub keys: u64,
}

impl fmt::Display for TooLittleMemory {
    /// Omits the used memory, so that the text stays the same between polls.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "would drop some of its {} as the primary: they do not fit into its maxmemory of {} (CONFIG SET maxmemory there)",
            count(self.keys, "key"),
            data_size(self.limit)
        )
    }
}

pub(crate) fn is_full(memory: MemorySizes) -> bool {
    memory.limit > 0 && memory.used > memory.limit - memory.limit / HEADROOM_PART
}

/// Checks whether a promoted replica would evict keys that the current primary keeps.
pub(crate) fn too_little_memory(replica: &InstanceInfo, primary: Option<&InstanceInfo>) -> Option<TooLittleMemory> {
    let memory = replica.memory;
    let evicts = memory.evicts && memory.limit > 0 && replica.keys > 0;
    let over = memory.used.saturating_sub(memory.uncounted).saturating_sub(memory.limit);
    // A primary that evicts is always full, and its replicas use slightly more or less memory, so allow a margin.
    let tolerated = match primary.map(|primary| primary.memory) {
        Some(its) if its.limit > 0 && its.limit <= memory.limit => return None,
        Some(its) if its.evicts && is_full(its) => memory.limit / HEADROOM_PART,
        Some(_) => 0,
        // Without the primary's INFO, only a large excess shows that the primary had a higher limit than the replica.
        None => memory.limit / ORDINARY_PART,
    };
    (evicts && over > tolerated).then_some(TooLittleMemory { limit: memory.limit, keys: replica.keys })
}

/// Returns a risk that the replica has and the current primary, if known, does not.
pub fn promotion_risk(replica: &InstanceInfo, primary: Option<&InstanceInfo>) -> Option<PromotionRisk> {
    let (used, limit) = (replica.memory.used, replica.memory.limit);
    // A cache is always full, so a full replica is a risk only if the primary may have a higher limit.
    let has_less = primary.is_none_or(|primary| primary.memory.limit == 0 || primary.memory.limit > limit);
    if is_full(replica.memory) && has_less {
        return Some(PromotionRisk::Memory { used, limit });
    }
    let is_worse = |failed: fn(&InstanceInfo) -> bool| failed(replica) && !primary.is_some_and(failed);
    if is_worse(|info| info.aof_write_failed) {
        return Some(PromotionRisk::AofFailed);
    }
    is_worse(|info| info.snapshot_failed).then_some(PromotionRisk::SnapshotFailed)
}

/// Whether the promotion of this replica would end a protection of confirmed writes that the current primary can have.
pub fn ends_protection(input: &PlannerInput<'_>, replica: Address) -> bool {
    let denies = |address| input.sightings.get(&address).is_some_and(|seen| seen.denies_config);
    input.group.manages_minimum() && denies(replica) && !denies(input.group.primary)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
    use cfgserver_model::{Instant, Role};

    use super::*;
    use crate::planner::rules::purpose::SelectionPurpose;
    use crate::planner::rules::selection::select;
    use crate::planner::state::PlannerState;
    use crate::planner::testing::scene;

    const NOW: Instant = Instant(100_000);

    #[test]
    fn a_replica_is_hindered_by_what_the_primary_does_not_have() {
        let with = |role, limit, used, snapshot_failed| {
            let mut info = healthy_info("a", role);
            info.memory = MemorySizes { used, limit, ..MemorySizes::default() };
            info.snapshot_failed = snapshot_failed;
            info
        };
        let small = with(Role::Replica, 100, 98, false);
        let memory = Some(PromotionRisk::Memory { used: 98, limit: 100 });
        assert_eq!(promotion_risk(&small, None), memory);
        for (limit, expected) in [(0, memory), (200, memory), (100, None), (50, None)] {
            assert_eq!(promotion_risk(&small, Some(&with(Role::Primary, limit, 98, false))), expected, "{limit}");
        }
        assert_eq!(promotion_risk(&with(Role::Replica, 100, 90, false), None), None);
        let unsaved = with(Role::Replica, 0, 98, true);
        let primary = |snapshot_failed| with(Role::Primary, 0, 98, snapshot_failed);
        assert_eq!(promotion_risk(&unsaved, Some(&primary(false))), Some(PromotionRisk::SnapshotFailed));
        assert_eq!(promotion_risk(&unsaved, Some(&primary(true))), None);
    }

    #[test]
    fn of_equally_good_replicas_one_that_would_refuse_writes_is_the_last() {
        let mut group = group();
        group.members = ADDRESSES.into_iter().zip(["a", "b", "c"].map(member)).collect();
        let faults: [fn(&mut InstanceInfo); 3] = [
            |info| (info.memory.limit, info.memory.used) = (100, 101),
            |info| info.snapshot_failed = true,
            |info| info.needs_replicas = true,
        ];
        let last = |fault: fn(&mut InstanceInfo), at: Address, written: u64, purpose| {
            let seen = |run_id: &str, address: Address| {
                let mut info = healthy_info(run_id, Role::Replica);
                if address == at {
                    fault(&mut info);
                    info.replica_offset += written;
                }
                (address, up_sighting(info, NOW))
            };
            let sightings = BTreeMap::from([seen("b", ADDRESSES[1]), seen("c", ADDRESSES[2])]);
            let mut input: PlannerInput<'_> = scene();
            (input.group, input.sightings) = (&group, &sightings);
            select(&input, &PlannerState::new(NOW), purpose, NOW).eligible[1]
        };
        for at in [ADDRESSES[1], ADDRESSES[2]] {
            for fault in faults {
                assert_eq!(last(fault, at, 0, SelectionPurpose::Outage), at);
            }
            // In an outage, the most data wins. A switchover loses no writes, so there the risk decides.
            assert_ne!(last(faults[0], at, 50, SelectionPurpose::Outage), at);
            assert_eq!(last(faults[0], at, 50, SelectionPurpose::Standby), at);
        }
    }
}
