//! The input of the planner.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::{
    Address, ClockReading, DurationMs, Group, InstanceInfo, Instant, LinkState, NodeId, Sighting, Verdict,
};

use crate::detection::Tally;
use crate::planner::fleet_lookup::FleetLookup;

/// A Down instance counts as still responding if it replied within this time. It gets a request
/// every second.
const ANSWERS_MS: DurationMs = 2_500;

/// One group, as the leader sees it at one moment.
pub struct PlannerInput<'a> {
    pub group: &'a Group,
    /// This node's sightings of the members.
    pub sightings: &'a BTreeMap<Address, Sighting>,
    /// The votes for [`Group::vote_key`].
    pub tally: &'a Tally,
    /// Access to other groups and fleet-wide settings.
    pub fleet: &'a dyn FleetLookup,
    pub node: NodeId,
    /// The time by both clocks: the brake on flapping uses the cluster's time, the end of maintenance the wall clock.
    pub times: ClockReading,
}

impl PlannerInput<'_> {
    /// Whether enough nodes vote Down, and no majority sees the same primary Up.
    pub(crate) fn outage_agreed(&self) -> bool {
        let is_agreed = self.tally.down >= self.group.config.quorum;
        let is_outvoted = || self.tally.down.saturating_mul(2) > self.tally.electorate && self.is_taken_over();
        (is_agreed || is_outvoted()) && !self.seen_up_by_majority()
    }

    /// Whether the quorum, and at least a majority, sees the primary Down or its process ended. A node that sees only the end
    /// counts here, but not for [`Self::outage_agreed`]: its down-after has not passed yet.
    pub(crate) fn end_agreed(&self) -> bool {
        let votes = self.tally.failing();
        votes >= self.group.config.quorum && votes.saturating_mul(2) > self.tally.electorate
    }

    /// Whether operators have declared the primary's region lost. After losing most nodes, fewer
    /// than the quorum may be left.
    pub(crate) fn is_taken_over(&self) -> bool {
        let primary = self.group.primary;
        self.fleet.taken_over_by(primary, self.times.log).is_some()
    }

    /// Returns the time since this node's last sign of life from the primary, if it is overdue or its process has ended.
    pub(crate) fn silent_ms(&self, now: Instant) -> Option<DurationMs> {
        let seen = self.sightings.get(&self.group.primary)?;
        let served_at = seen.continuity.served_at.filter(|_| self.primary_is_vacant());
        // The other nodes may give up on a busy primary a moment before this one.
        let is_overdue =
            seen.verdict == Verdict::Up && now.since(seen.ok_reply_at) >= self.group.config.effective_down_after_ms();
        let last_sign = seen.last_alive_at().or(served_at).or(is_overdue.then_some(seen.ok_reply_at))?;
        Some(now.since(last_sign))
    }

    /// Whether the process of the primary is known to have ended: its port is closed, or another process has it.
    pub(crate) fn primary_is_gone(&self) -> bool {
        let (seen, member) = (self.sightings.get(&self.group.primary), self.group.primary_member());
        seen.zip(member).is_some_and(|(seen, member)| seen.shows_end_of(member))
    }

    /// Whether the process of the primary has ended, and no other one serves at its address yet.
    pub(crate) fn primary_is_vacant(&self) -> bool {
        let (seen, member) = (self.sightings.get(&self.group.primary), self.group.primary_member());
        seen.zip(member).is_some_and(|(seen, member)| seen.is_vacant(member))
    }

    /// Whether a majority sees the primary Up, or has not missed it for down-after yet.
    pub(crate) fn seen_up_by_majority(&self) -> bool {
        self.tally.not_down().saturating_mul(2) > self.tally.electorate
    }

    /// Whether an instance can be reconfigured: it replies to INFO, whatever it replies to PING. A
    /// primary that cannot save its data fails PING and is therefore Down, but clients keep writing
    /// to it until it is made a replica.
    pub(crate) fn accepts_commands(&self, address: Address, now: Instant) -> bool {
        self.sightings.get(&address).is_some_and(|seen| match seen.verdict {
            Verdict::Up => true,
            Verdict::Unknown => false,
            Verdict::Down { since } => {
                let informed = seen.last_info_at.is_some_and(|at| at >= since);
                let answers = now.since(seen.reply_at) <= ANSWERS_MS;
                seen.link == LinkState::Connected && informed && answers
            }
        })
    }

    /// Returns an instance's INFO with the host names of members replaced by their addresses.
    pub(crate) fn with_resolved_names(&self, info: Arc<InstanceInfo>) -> Arc<InstanceInfo> {
        self.group.canonicalize_info(&info).map_or(info, Arc::new)
    }

    /// Whether automatic failover is off now.
    pub(crate) fn is_failover_off(&self) -> bool {
        self.group.config.automatic.is_off(self.times.wall)
    }

    /// Whether any node sees the primary Down. Rejected credentials of this node do not count.
    pub(crate) fn any_node_sees_down(&self) -> bool {
        let own = self.sightings.get(&self.group.primary);
        self.tally.down > 0 || own.is_some_and(|sighting| sighting.verdict.is_down() && !sighting.locked_out)
    }
}
