//! When the primary was lost, and what its replicas had then. One that is restarted later and still has that lacks nothing.

use super::Memory;
use crate::core::failover_planner::Scene;
use crate::core::model::{Address, Age, Instant, Verdict};

/// Instances of one rack lose power, or are judged down, within this time.
const TOGETHER_MS: Age = 30_000;

impl Memory {
    /// After a power cut, hosts need so much longer than others to start. From then on a replica that is away is given up, and the
    /// primary that is back is settled on.
    pub(in crate::core::failover_planner) const BACK_WITHIN_MS: Age = 120_000;

    pub(super) fn observe_survivors(&mut self, scene: &Scene<'_>) {
        let group = scene.group;
        let verdict = scene.sightings.get(&group.primary).map(|seen| seen.verdict);
        let Some(Verdict::Down { since }) = verdict else {
            if self.returned.is_none() && self.emptied_at.is_none() {
                self.lost_at = None;
            }
            return self.survivors.clear();
        };
        self.lost_at = Some(since);
        for (address, member) in group.replicas() {
            let seen = scene.sightings.get(address);
            let Some((facts, at)) = seen.and_then(|seen| seen.facts.as_ref().zip(seen.facts_at)) else {
                continue;
            };
            // While it is connected, the primary lives for it and goes on writing.
            let has_lost_it = at >= since && !facts.primary_link_up;
            if has_lost_it && member.run_id.as_ref() == Some(&facts.run_id) {
                self.survivors.insert(*address, facts.clone());
            }
        }
    }

    pub(super) fn observe_down(&mut self, scene: &Scene<'_>, now: Instant) {
        let is_down = |address: &Address| scene.sightings.get(address).is_some_and(|seen| seen.verdict.is_down());
        let members = &scene.group.members;
        self.back_at.retain(|address, _| members.contains_key(address));
        for back_at in self.back_at.values_mut() {
            back_at.get_or_insert(now);
        }
        let down = members.keys().filter(|address| is_down(address));
        self.back_at.extend(down.map(|address| (*address, None)));
    }

    /// When a member came back into sight; `None` if it is Down, or never was.
    pub(in crate::core::failover_planner) fn came_back_at(&self, address: Address) -> Option<Instant> {
        *self.back_at.get(&address)?
    }

    /// Whether an instance that is down may be back soon after the primary, which came back at `returned_at`: it was lost with the
    /// primary, for example in a power cut, or later. One that went away before is not waited for.
    pub(in crate::core::failover_planner) fn was_lost_with_primary(
        &self,
        scene: &Scene<'_>,
        address: Address,
        returned_at: Instant,
    ) -> bool {
        let lost_at = self.lost_at.map_or(returned_at, |lost_at| lost_at.min(returned_at));
        match scene.sightings.get(&address).map(|seen| seen.verdict) {
            Some(Verdict::Down { since }) => since.plus(TOGETHER_MS) >= lost_at,
            _ => true,
        }
    }
}
