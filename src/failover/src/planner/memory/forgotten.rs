//! Instances that were members until a moment ago. An INFO from before that still lists them as replicas.

use cfgserver_model::{Address, Age, Instant};

use super::Memory;
use crate::planner::Scene;

impl Memory {
    /// How long it may take until an instance that has left is detached.
    pub(crate) const DETACHED_MS: Age = 5_000;

    /// Notes when a member was removed (RESET), or an instance that had left was forgotten. The order that detaches the latter
    /// may be on its way: until then it looks like a replica that an operator has attached.
    pub(super) fn observe_forgotten(&mut self, scene: &Scene<'_>, now: Instant) {
        let outsiders = scene.elsewhere.outsiders(scene.group.id);
        let is_known = |address: &Address| outsiders.contains(address) || scene.group.has_address(*address);
        let until = if !self.outsiders.iter().all(is_known) {
            Some(now.plus(Self::DETACHED_MS))
        } else if !self.members.iter().all(is_known) {
            Some(now)
        } else {
            None
        };
        self.forgotten_until = self.forgotten_until.max(until);
        self.members = scene.group.addresses().copied().collect();
        self.outsiders = outsiders;
    }
}
