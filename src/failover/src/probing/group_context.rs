//! What the probes of one group have in common.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::{Address, Age, Group, Instant, Sighting};

use crate::detection::ProbeLevels;

/// How long a group is watched closely after a request for its INFO.
const ALERT_MS: Age = 3_000;

/// What the probes of a group go by.
#[derive(Clone, Debug)]
pub struct GroupContext {
    pub group: Arc<Group>,
    /// How closely this node watches while nothing is going on.
    pub levels: ProbeLevels,
    /// The probe of the primary finds it down, or silent for half of the time.
    pub(super) suspect: bool,
    /// Watch closely until then.
    alert_until: Instant,
    /// Counts the requests for fresh INFO.
    info_requests: u64,
    /// The last sightings of members that have moved, by their new addresses.
    pub(super) moved: BTreeMap<Address, Arc<Sighting>>,
}

/// What the probe of a primary thinks of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspicion {
    /// It is down, or silent for half of the time.
    pub suspect: bool,
    /// It has just been found down: fresh INFO of the replicas is wanted.
    pub newly_down: bool,
}

impl GroupContext {
    /// A group of which nothing is known yet.
    pub fn new(group: Arc<Group>, levels: ProbeLevels) -> Self {
        Self {
            group,
            levels,
            suspect: false,
            alert_until: Instant::default(),
            info_requests: 0,
            moved: BTreeMap::new(),
        }
    }

    /// Passes on to the probes at their new addresses what was seen of members that move: only that shows how old a replica's data is.
    pub fn hand_over(&mut self, moves: &[(Address, Address)], seen: &BTreeMap<Address, Sighting>) {
        let last = |from| {
            seen.get(from)
                .cloned()
                .map(Arc::new)
                .or_else(|| self.moved.get(from).cloned())
        };
        let handed = Vec::from_iter(moves.iter().filter_map(|(from, to)| Some((*to, last(from)?))));
        let stays =
            |address: &Address| self.group.has_address(*address) && moves.iter().all(|(from, _)| from != address);
        self.moved.retain(|address, _| stays(address));
        self.moved.extend(handed);
    }

    /// Fresh INFO of all instances is wanted.
    pub fn request_info(&mut self, now: Instant) {
        self.info_requests += 1;
        self.alert_until = self.alert_until.max(now.plus(ALERT_MS));
    }

    /// Takes over what the probe of the primary thinks. Returns whether that is new to the other probes.
    pub fn take_suspicion(&mut self, suspicion: Suspicion) -> bool {
        let changed = self.suspect != suspicion.suspect || suspicion.newly_down;
        self.suspect = suspicion.suspect;
        self.info_requests += u64::from(suspicion.newly_down);
        changed
    }

    /// Something is going on in the group: watch all of it closely.
    pub(super) fn is_alert(&self, now: Instant) -> bool {
        self.suspect || self.group.outage.is_some() || self.group.failover.is_some() || now < self.alert_until
    }

    /// Fresh INFO was requested since an earlier context.
    pub(super) fn wants_info_since(&self, before: &Self) -> bool {
        self.info_requests != before.info_requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probing::sighting_builder::SightingBuilder;
    use crate::probing::testing::{address, group};

    #[test]
    fn what_was_seen_of_a_member_follows_it_over_addresses_without_a_probe() {
        let mut context = GroupContext::new(group(&[]), ProbeLevels::ALL);
        let seen = Sighting {
            in_sync_at: Some(Instant(7)),
            ..Sighting::default()
        };
        context.hand_over(&[(address(2), address(3))], &BTreeMap::from([(address(2), seen)]));
        context.hand_over(&[(address(3), address(4))], &BTreeMap::new());
        assert_eq!(Vec::from_iter(context.moved.keys()), [&address(4)]);

        let moved = context.moved.get(&address(4));
        let inherited = |known| {
            let mut probe = SightingBuilder::new(Instant(9));
            probe.inherit(moved, known);
            probe.unpublished().and_then(|(sighting, _)| sighting.in_sync_at)
        };
        assert_eq!(inherited(None), Some(Instant(7)));
        assert_eq!(inherited(moved), None, "each move is inherited once");
    }
}
