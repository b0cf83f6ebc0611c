//! When the primary and the other members were lost, and when they came back.

use cfgserver_model::{Address, Age, Group, GroupConfig, Instant, Verdict};

use super::Memory;
use crate::planner::Scene;
use crate::planner::data::estimate::TOGETHER_MS;

impl Memory {
    /// How long a replica that is away may still replace a primary that is back with less. The primary serves meanwhile, but gets no
    /// new replicas, so this wait always ends.
    pub(crate) fn back_within_ms(group: &Group) -> Age {
        let wait_ms = group.config.accept_loss_after_ms;
        wait_ms.unwrap_or(GroupConfig::ACCEPT_LOSS_AFTER_MS)
    }

    pub(super) fn observe_loss(&mut self, scene: &Scene<'_>) {
        match scene.sightings.get(&scene.group.primary).map(|seen| seen.verdict) {
            Some(Verdict::Down { since }) => self.lost_at = Some(since),
            _ if self.returned.is_none() => self.lost_at = None,
            _ => {}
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
    pub(crate) fn came_back_at(&self, address: Address) -> Option<Instant> {
        *self.back_at.get(&address)?
    }

    /// Whether an instance that is down may be back soon after the primary, which came back at `returned_at`: it was lost with the
    /// primary, for example in a power cut, or later. One that went away before is not waited for.
    pub(crate) fn was_lost_with_primary(&self, scene: &Scene<'_>, address: Address, returned_at: Instant) -> bool {
        let lost_at = self.lost_at.map_or(returned_at, |lost_at| lost_at.min(returned_at));
        match scene.sightings.get(&address).map(|seen| seen.verdict) {
            Some(Verdict::Down { since }) => since.plus(TOGETHER_MS) >= lost_at,
            _ => true,
        }
    }
}
