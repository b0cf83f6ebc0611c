//! This node's own stalls. The task that looks for them is not played: what it would have done is made up for.

use cfgserver_failover::probing::{NodeHealth, ProbeSettings};
use cfgserver_model::Instant;

use super::Node;
use crate::core::Core;

/// Without a turn of a probe, it ran at least so often.
const STEP_MS: u64 = 500;

pub(super) struct Stalls {
    pub(super) health: NodeHealth,
    ticked_at: u64,
    /// What really happened: from, to.
    stood: Vec<(u64, u64)>,
}

impl Stalls {
    pub(super) fn new(now: u64) -> Self {
        Self {
            health: NodeHealth::new(ProbeSettings::default().stall_ms, Instant(now)),
            ticked_at: now,
            stood: Vec::new(),
        }
    }

    /// How long the node has really stood still since that moment.
    pub(super) fn since(&self, at: u64) -> u64 {
        let parts = self.stood.iter().filter(|(_, to)| *to > at);
        parts.map(|(from, to)| to - at.max(*from)).sum()
    }

    /// The node ran up to this moment.
    pub(super) fn ran_until(&mut self, now: u64) {
        while self.ticked_at + STEP_MS <= now {
            self.ticked_at += STEP_MS;
            self.tick(self.ticked_at);
        }
    }

    /// Returns whether a stall ends now.
    fn tick(&mut self, now: u64) -> bool {
        let mut seen = self.health.stall_count();
        !self.health.observe(&mut seen, Instant(now)).is_empty()
    }
}

impl Node {
    /// For how long it has stood still in its life.
    pub(crate) fn paused_ms(&self, now: u64) -> u64 {
        self.stalls.since(now.saturating_sub(60_000))
    }

    /// How long the stalls were that ended within the last three seconds.
    pub(crate) fn just_paused_ms(&self, now: u64) -> u64 {
        let ended = self.stalls.stood.iter().filter(|(_, to)| *to + 3_000 > now);
        ended.map(|(from, to)| to - from).sum()
    }

    /// The node stands still until then.
    pub(crate) fn pause(&mut self, core: &mut Core, until: u64) {
        let ms = until - core.now;
        core.tell_node(self.id, || format!("stands still for {ms} ms"));
        self.stalls.ran_until(core.now);
        self.paused_until = until;
        self.stalls.stood.push((core.now, until));
        core.net.paused.insert(self.id);
        core.topology_changed();
    }

    pub(crate) fn resume(&mut self, core: &mut Core) {
        if self.paused_until == 0 || self.paused_until > core.now {
            return;
        }
        core.tell_node(self.id, || "goes on".to_owned());
        if let Some(last) = self.stalls.stood.last_mut() {
            last.1 = core.now;
        }
        self.paused_until = 0;
        core.net.paused.remove(&self.id);
        if self.stalls.tick(core.now) {
            core.coverage.mark("probe: stall excused");
        }
        self.stalls.ticked_at = core.now;
        for event in std::mem::take(&mut self.missed) {
            core.push(core.now, event);
        }
        core.topology_changed();
    }
}
