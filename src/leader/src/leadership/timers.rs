//! Per-group timers for replanning.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{GroupId, Instant};

#[derive(Debug, Default)]
pub(super) struct Timers {
    queue: BTreeSet<(Instant, GroupId)>,
    at: BTreeMap<GroupId, Instant>,
}

impl Timers {
    pub(super) fn set(&mut self, group: GroupId, at: Option<Instant>) {
        if let Some(known) = self.at.remove(&group) {
            self.queue.remove(&(known, group));
        }
        if let Some(at) = at {
            self.at.insert(group, at);
            self.queue.insert((at, group));
        }
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.queue.first().map(|(at, _)| *at)
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Vec<GroupId> {
        let mut due = Vec::new();
        while let Some((at, group)) = self.queue.first().copied().filter(|(at, _)| *at <= now) {
            self.queue.remove(&(at, group));
            self.at.remove(&group);
            due.push(group);
        }
        due
    }
}
