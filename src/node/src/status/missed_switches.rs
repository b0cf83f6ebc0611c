//! Finds the switches that happen while this node has no leader, so that it does not keep its clients on a former primary.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_failover::planner::shows_replaced_primary;
use cfgserver_model::{DurationMs, GroupId, Instant, Sightings};
use cfgserver_protocol::MissedSwitch;
use cfgserver_state::State;
use tracing::warn;

/// Longer than an election. The next leader completes a promotion and publishes it, which costs subscribers less than a reconnect.
const ELECTION_MS: DurationMs = 2_000;
/// How long a missed switch still counts once the node has a leader again, because it must first catch up.
const CATCH_UP_MS: DurationMs = 2_000;
/// Interval between two looks at all groups.
const LOOK_EVERY_MS: DurationMs = 200;

#[derive(Default)]
pub(super) struct MissedSwitches {
    pub(super) found: Arc<BTreeMap<GroupId, MissedSwitch>>,
    cut_off_since: Option<Instant>,
    looked_at: Instant,
}

impl MissedSwitches {
    pub(super) fn note_contact(&mut self, now: Instant) {
        self.cut_off_since = None;
        if !self.found.is_empty() && now.since(self.looked_at) >= CATCH_UP_MS {
            self.found = Arc::default();
        }
    }

    pub(super) fn look(&mut self, state: &State, sightings: &dyn Sightings, now: Instant) {
        let since = *self.cut_off_since.get_or_insert(now);
        if now.since(since) < ELECTION_MS || now.since(self.looked_at) < LOOK_EVERY_MS {
            return;
        }
        self.looked_at = now;
        let mut found = BTreeMap::new();
        for group in state.groups() {
            if !shows_replaced_primary(group, &sightings.of_members(group)) {
                continue;
            }
            let known = self.found.get(&group.id).filter(|known| known.from == group.primary);
            if known.is_none() {
                let (name, primary) = (group.name.as_str(), group.primary);
                warn!(target: "cfgserver::app", group = name, %primary, "no leader, and the primary was replaced: withholding its address");
            }
            let new = MissedSwitch {
                from: group.primary,
                noticed_at: now,
            };
            found.insert(group.id, known.copied().unwrap_or(new));
        }
        if found != *self.found {
            self.found = Arc::new(found);
        }
    }
}
