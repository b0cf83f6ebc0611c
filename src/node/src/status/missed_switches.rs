//! Finds the switches that happen while this node has no leader, so that it does not keep its clients on a former primary.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_failover::planner::{proven_primary, shows_replaced_primary};
use cfgserver_model::{Address, DurationMs, Group, GroupId, Instant, Sightings};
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
    /// Returns to the record, now that the node has a leader.
    pub(super) fn note_contact(&mut self, state: &State, sightings: &dyn Sightings, now: Instant) {
        self.cut_off_since = None;
        if self.found.is_empty() || now.since(self.looked_at) < CATCH_UP_MS {
            return;
        }
        let remaining = |(id, known): (&GroupId, &MissedSwitch)| {
            let group = state.group(*id).filter(|group| group.primary == known.from)?;
            if known.to? == known.from {
                return (now.since(known.noticed_at) < CATCH_UP_MS).then_some((*id, *known));
            }
            // The leader has yet to adopt a promotion by hand. If it keeps the recorded primary, subscribers must look it up again.
            let seen = sightings.of_members(group);
            let is_down = seen.get(&group.primary).is_some_and(|primary| primary.verdict.is_down());
            if is_down && proven_primary(group, &seen) == known.to {
                return Some((*id, *known));
            }
            Some((*id, MissedSwitch { to: Some(known.from), noticed_at: now, ..*known }))
        };
        self.found = Arc::new(self.found.iter().filter_map(remaining).collect());
    }

    pub(super) fn look(&mut self, state: &State, sightings: &dyn Sightings, now: Instant) {
        let since = *self.cut_off_since.get_or_insert(now);
        if now.since(since) < ELECTION_MS || now.since(self.looked_at) < LOOK_EVERY_MS {
            return;
        }
        self.looked_at = now;
        let mut found = BTreeMap::new();
        for group in state.groups() {
            let seen = sightings.of_members(group);
            let known = self.found.get(&group.id).filter(|known| known.from == group.primary);
            // A switch still counts when its evidence is gone: the old primary may have restarted as a master.
            let has_switched = known.is_some_and(|known| known.to != Some(known.from));
            if has_switched || shows_replaced_primary(group, &seen) {
                let to = proven_primary(group, &seen);
                let unchanged = known.filter(|known| known.to == to).copied();
                found.insert(group.id, unchanged.unwrap_or_else(|| notice(group, to, now)));
            } else if let Some(undone) = known {
                found.insert(group.id, *undone);
            }
        }
        if found != *self.found {
            self.found = Arc::new(found);
        }
    }
}

fn notice(group: &Group, to: Option<Address>, now: Instant) -> MissedSwitch {
    let from = group.primary;
    let group = group.name.as_str();
    match to {
        Some(primary) => {
            warn!(target: "cfgserver::app", group, %primary, "no leader: answering with the primary that this node sees")
        }
        None => {
            warn!(target: "cfgserver::app", group, primary = %from, "no leader, and the primary may have been replaced: withholding its address")
        }
    }
    MissedSwitch { from, to, noticed_at: now }
}
