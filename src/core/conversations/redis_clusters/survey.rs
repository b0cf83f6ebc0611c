//! Keeps the largest and the hottest slot of each primary, for the status.

use std::collections::BTreeMap;

use super::calls::{Calls, KeptLinks};
use super::sizes::notable;
use crate::core::conversations::{LeaderContext, all};
use crate::core::model::{Age, ClusterNodeId, ClusterPicture, GroupConfig, Instant, NotableSlots, PictureNode};

/// How often a primary is asked: one with `CLUSTER SLOT-STATS`; one whose slots are counted one by one; that after a large change.
const STATS_EVERY_MS: Age = 30_000;
const COUNT_EVERY_MS: Age = 600_000;
const CHANGED_EVERY_MS: Age = 5_000;

struct Surveyed {
    at: Instant,
    slots: u64,
    keys: u64,
    found: Option<NotableSlots>,
}

#[derive(Default)]
pub(super) struct Survey(BTreeMap<ClusterNodeId, Surveyed>);

impl Survey {
    fn is_due(&self, id: &ClusterNodeId, node: &PictureNode, now: Instant) -> bool {
        let Some(facts) = node.facts() else { return false };
        let Some(last) = self.0.get(id) else { return true };
        let has_changed = last.slots != node.slots.count() || last.keys.abs_diff(facts.keys) > last.keys / 4;
        let every_ms = match facts.release.has_slot_stats() {
            _ if has_changed => CHANGED_EVERY_MS,
            true => STATS_EVERY_MS,
            false => COUNT_EVERY_MS,
        };
        now.since(last.at) >= every_ms
    }

    /// Asks the primaries that are due.
    pub(super) async fn renew(&mut self, context: &dyn LeaderContext, config: &GroupConfig, picture: &ClusterPicture) {
        let kept = &KeptLinks::default();
        let calls = Calls { context, config, kept };
        let due = picture
            .primaries()
            .filter(|(_, id, node)| self.is_due(id, node, picture.at));
        let asked = due.filter_map(|(_, id, node)| {
            let facts = node.facts()?;
            Some(async move {
                let found = match facts.keys {
                    0 => None,
                    _ => notable(calls, node.address, &node.slots, facts.release.has_slot_stats()).await,
                };
                let (at, slots, keys) = (picture.at, node.slots.count(), facts.keys);
                (id.clone(), Surveyed { at, slots, keys, found })
            })
        });
        let asked: Vec<(ClusterNodeId, Surveyed)> = all(asked).await;
        self.0.extend(asked);
        self.0.retain(|id, _| picture.is_primary(id));
    }

    pub(super) fn found(&self) -> BTreeMap<ClusterNodeId, NotableSlots> {
        let all = self.0.iter();
        all.filter_map(|(id, surveyed)| Some((id.clone(), surveyed.found?)))
            .collect()
    }
}
