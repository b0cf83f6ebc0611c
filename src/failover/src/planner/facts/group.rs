//! What one planning run knows about a group.

use std::cell::OnceCell;
use std::sync::Arc;

use cfgserver_model::{
    Address, DataDir, DurationMs, Group, InstanceInfo, Instant, LinkState, Member, RunId, Sighting, Timestamp,
};

use crate::planner::durations::{CLIENT_CONNECT_MS, LATE_NODE_MS};
use crate::planner::facts::member::{Link, MemberFacts, Process, Surroundings};
use crate::planner::input::PlannerInput;
use crate::planner::state::{FailedCandidate, FailoverAttempt, PlannerState};

/// An instance that has left a PING unanswered for this long does not answer, whatever down-after is.
const SILENT_MS: DurationMs = 5_000;

/// One group at one moment: the planner's input, this leader's memory, and each member's classification.
pub(crate) struct Facts<'a> {
    pub(crate) input: &'a PlannerInput<'a>,
    pub(crate) group: &'a Group,
    pub(crate) state: &'a PlannerState,
    pub(crate) now: Instant,
    /// In the order of `group.members`. Filled on demand, because `status` builds this for every group.
    members: Vec<OnceCell<Option<MemberFacts<'a>>>>,
}

impl<'a> Facts<'a> {
    pub(crate) fn new(input: &'a PlannerInput<'a>, state: &'a PlannerState, now: Instant) -> Self {
        Self {
            input,
            group: input.group,
            state,
            now,
            members: input.group.members.keys().map(|_| OnceCell::new()).collect(),
        }
    }

    /// Returns what is known about a member; `None` until it has reported its INFO.
    pub(crate) fn member(&self, address: Address) -> Option<&MemberFacts<'a>> {
        let mut members = self.group.members.iter().zip(&self.members);
        let ((_, record), known) = members.find(|((member, _), _)| **member == address)?;
        let classify = || {
            let (info, read_at) = self.info(address)?;
            Some(self.classify(address, record, info, read_at))
        };
        known.get_or_init(classify).as_ref()
    }

    pub(crate) fn classify(
        &self,
        address: Address,
        record: &'a Member,
        info: Arc<InstanceInfo>,
        read_at: Instant,
    ) -> MemberFacts<'a> {
        let primary = self.group.primary;
        let around = Surroundings {
            input: self.input,
            dir: self.dir(address, &info),
            primary: self.info(primary).map(|(info, _)| info),
            primary_answers: self.is_connected(primary) && self.sees_up(primary),
            primary_is_suspect: self.state.suspect_primary.is_some(),
        };
        MemberFacts::classify(&around, address, record, info, read_at)
    }

    pub(crate) fn primary(&self) -> Option<&MemberFacts<'a>> {
        self.member(self.group.primary)
    }

    /// Returns the replicas that have reported their INFO.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = &MemberFacts<'a>> {
        self.group.replicas().filter_map(|(address, _)| self.member(*address))
    }

    /// Returns the members that are not quarantined.
    pub(crate) fn unquarantined(&self) -> impl Iterator<Item = Address> + use<'a> {
        let members = self.group.members.iter();
        members.filter(|(_, member)| member.quarantine.is_none()).map(|(address, _)| *address)
    }

    /// Returns the latest INFO of an instance that answers and is not loading.
    pub(crate) fn answer(&self, address: Address) -> Option<Arc<InstanceInfo>> {
        let asked_at = self.sighting(address)?.ping_sent_at;
        let is_silent = asked_at.is_some_and(|at| self.now.since(at) > SILENT_MS);
        let is_connected = self.is_connected(address) || self.state.link_is_open(address);
        if is_silent || !is_connected || !self.accepts_commands(address) {
            return None;
        }
        let (info, _) = self.info(address)?;
        (!info.loading).then_some(info)
    }

    /// Returns a member if it answers and is not loading.
    pub(crate) fn answering(&self, address: Address) -> Option<&MemberFacts<'a>> {
        self.answer(address)?;
        self.member(address)
    }

    /// Returns the recorded primary if it reports `role:slave`. Before its promotion it was a replica of the former primary, so
    /// INFO from then does not count.
    pub(crate) fn demoted_primary(&self) -> Option<&MemberFacts<'a>> {
        let primary = self.primary()?;
        let is_current = self.is_connected(primary.address) && self.is_read_since_last_switch(primary);
        (is_current && primary.link != Link::Master).then_some(primary)
    }

    pub(crate) fn is_read_since_last_switch(&self, member: &MemberFacts<'_>) -> bool {
        self.state.switch_known.is_none_or(|(_, switched_at)| member.read_at >= switched_at)
    }

    /// Whether a member is a master that serves, as its recorded process.
    pub(crate) fn is_healthy_master(&self, member: &MemberFacts<'_>) -> bool {
        let is_known = member.process == Process::Recorded && member.record.quarantine.is_none();
        is_known && member.link == Link::Master && !member.info.loading && self.sees_up(member.address)
    }

    /// Returns a member's recorded run id, unless a different one was observed or the member is quarantined.
    pub(crate) fn recorded_process(&self, address: Address) -> Option<RunId> {
        let record = self.group.members.get(&address)?;
        let is_other = self.member(address).is_some_and(|member| member.process == Process::Restarted);
        if is_other || record.quarantine.is_some() {
            return None;
        }
        record.run_id.clone()
    }

    /// Whether a member has no persistence. If that is unknown, it counts as persistent.
    pub(crate) fn is_ephemeral(&self, address: Address) -> bool {
        match self.sighting(address).and_then(Sighting::is_ephemeral) {
            Some(is_ephemeral) => is_ephemeral,
            None => self.group.members.get(&address).is_some_and(|record| record.ephemeral),
        }
    }

    /// Whether the process is known to have ended, and has left nothing on disk.
    pub(crate) fn is_gone_with_its_data(&self, address: Address) -> bool {
        self.sighting(address).is_some_and(|seen| seen.refused) && self.is_ephemeral(address)
    }

    /// Whether the probe of a former primary may have been disconnected along with its clients a moment ago. A switchover back to it must
    /// not be refused for that.
    pub(crate) fn may_have_closed_probe(&self, address: Address) -> bool {
        let last = self.group.switches_from(address).next_back();
        last.zip(self.sighting(address)).is_some_and(|(switch, seen)| {
            let switched_at = self.instant_of(switch.at);
            let has_survived = seen.reply_at >= switched_at && !seen.refused;
            has_survived && self.now.since(switched_at) <= LATE_NODE_MS + CLIENT_CONNECT_MS
        })
    }

    /// Returns this leader's state for the open failover. [`PlannerState::observe`] must have run
    /// for its stage.
    pub(crate) fn attempt(&self) -> FailoverAttempt {
        let attempt = self.state.attempt;
        assert!(attempt.is_some(), "a stage is planned only after it was observed");
        attempt.unwrap_or(FailoverAttempt {
            epoch: self.group.epoch,
            promoting: true,
            entered_at: self.now,
            mine: false,
            promote_sent: false,
            sent_before: false,
        })
    }

    pub(crate) fn sighting(&self, address: Address) -> Option<&'a Sighting> {
        self.input.sightings.get(&address)
    }

    pub(crate) fn sees_up(&self, address: Address) -> bool {
        self.sighting(address).is_some_and(|sighting| sighting.verdict == cfgserver_model::Verdict::Up)
    }

    /// Whether the instance responds to commands, even if its verdict is Down.
    pub(crate) fn accepts_commands(&self, address: Address) -> bool {
        self.input.accepts_commands(address, self.now)
    }

    /// Whether this node sees the instance Down and it does not respond to commands.
    pub(crate) fn is_unreachable(&self, address: Address) -> bool {
        self.sees_down(address) && !self.accepts_commands(address)
    }

    pub(crate) fn sees_down(&self, address: Address) -> bool {
        self.sighting(address).is_some_and(|sighting| sighting.verdict.is_down())
    }

    /// Returns the recent failed promotion that temporarily excludes this process as a candidate.
    pub(crate) fn excluded_candidate(&self, address: Address, run_id: &RunId) -> Option<&'a FailedCandidate> {
        let failed = self.state.failed_candidates.get(&address);
        failed.filter(|failed| failed.run_id == *run_id && self.now < failed.until)
    }

    /// Whether the probe is connected, which implies that the process of the last INFO is still
    /// running.
    pub(crate) fn is_connected(&self, address: Address) -> bool {
        self.sighting(address).is_some_and(|sighting| sighting.link == LinkState::Connected)
    }

    /// Returns an instance's latest INFO and when it was read.
    pub(crate) fn info(&self, address: Address) -> Option<(Arc<InstanceInfo>, Instant)> {
        self.state.latest_info(self.input, address)
    }

    /// Returns the folder of the process in `info`.
    pub(crate) fn dir(&self, address: Address, info: &InstanceInfo) -> &'a DataDir {
        self.sighting(address).map_or(&DataDir::Unknown, |seen| seen.dir_of(info))
    }

    /// Converts a time of the log to this node's clock.
    pub(crate) fn instant_of(&self, at: Timestamp) -> Instant {
        self.now.minus(self.input.times.log.0.saturating_sub(at.0))
    }
}
