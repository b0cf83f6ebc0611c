//! Tracks the largest and the hottest slot of each primary, for the status.

use std::collections::BTreeMap;

use cfgserver_model::{
    ClusterNodeId, DurationMs, GroupConfig, Instant, NotableSlots, ObservedClusterNode, RedisClusterSnapshot,
};

use super::calls::{SlotClient, SlotConnectionCache};
use super::sizes::notable;
use crate::conversations::{LeaderContext, all};

/// Polling interval for a primary that supports `CLUSTER SLOT-STATS`.
const STATS_EVERY_MS: DurationMs = 30_000;
/// Polling interval for a primary whose slots must be counted one by one.
const COUNT_EVERY_MS: DurationMs = 600_000;
/// Polling interval for a primary whose slot count changed, or whose key count changed by more than
/// a quarter.
const CHANGED_EVERY_MS: DurationMs = 5_000;

struct PrimarySlotStats {
    at: Instant,
    slots: u64,
    keys: u64,
    found: Option<NotableSlots>,
}

/// The last known largest and hottest slot of each primary of one Redis Cluster.
#[derive(Default)]
pub(super) struct SlotSurvey {
    primaries: BTreeMap<ClusterNodeId, PrimarySlotStats>,
    /// The time reserved for this Redis Cluster to count keys slot by slot.
    turn: Option<Instant>,
}

/// Whether the slots of a primary must be counted one by one.
fn is_counted(node: &ObservedClusterNode) -> bool {
    node.info().is_some_and(|info| info.keys > 0 && !info.release.has_slot_stats())
}

impl SlotSurvey {
    fn is_due(&self, id: &ClusterNodeId, node: &ObservedClusterNode, now: Instant) -> bool {
        let Some(info) = node.info() else { return false };
        let Some(last) = self.primaries.get(id) else {
            return true;
        };
        let has_changed = last.slots != node.slots.count() || last.keys.abs_diff(info.keys) > last.keys / 4;
        let every_ms = match info.release.has_slot_stats() {
            _ if has_changed => CHANGED_EVERY_MS,
            true => STATS_EVERY_MS,
            false => COUNT_EVERY_MS,
        };
        now.since(last.at) >= every_ms
    }

    /// Queries the primaries that are due.
    pub(super) async fn refresh(
        &mut self,
        context: &dyn LeaderContext,
        config: &GroupConfig,
        picture: &RedisClusterSnapshot,
    ) {
        let kept = &SlotConnectionCache::default();
        let calls = SlotClient { context, config, kept };
        let due = picture.primaries();
        let mut due = Vec::from_iter(due.filter(|(_, id, node)| self.is_due(id, node, picture.at)));
        let reserved = self.turn.take();
        if due.iter().any(|(.., node)| is_counted(node)) {
            let turn = reserved.unwrap_or_else(|| context.redis_clusters().turn_to_count(picture.at));
            if picture.at < turn {
                self.turn = Some(turn);
                due.retain(|(.., node)| !is_counted(node));
            }
        }
        let asked = due.into_iter().filter_map(|(_, id, node)| {
            let info = node.info()?;
            Some(async move {
                let found = match info.keys {
                    0 => None,
                    _ => notable(calls, node.address, &node.slots, info.release.has_slot_stats()).await,
                };
                let (at, slots, keys) = (picture.at, node.slots.count(), info.keys);
                (id.clone(), PrimarySlotStats { at, slots, keys, found })
            })
        });
        let asked: Vec<(ClusterNodeId, PrimarySlotStats)> = all(asked).await;
        self.primaries.extend(asked);
        self.primaries.retain(|id, _| picture.is_primary(id));
    }

    pub(super) fn found(&self) -> BTreeMap<ClusterNodeId, NotableSlots> {
        let all = self.primaries.iter();
        all.filter_map(|(id, surveyed)| Some((id.clone(), surveyed.found?))).collect()
    }
}
