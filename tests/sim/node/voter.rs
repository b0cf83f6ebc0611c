//! Sends a node's votes to the leader when the real `probing::VoteReporter` says so; and the leader's vote table, which
//! takes them.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_failover::probing::VoteReporter;
use cfgserver_model::{GroupId, Instant, NodeId};
use cfgserver_protocol::{VoteAck, VoteReport};

use super::Node;
use crate::core::Core;
use crate::event::Event;

/// A message that is lost ends its connection: that is noticed before the limit for the answer.
const LOST_MS: u64 = 500;
/// It is looked so often whether a report is due.
const LOOK_MS: u64 = 100;

pub(super) struct Voter {
    real: VoteReporter,
    /// The groups about which this node may think something else than before.
    changed: BTreeSet<GroupId>,
    /// The report whose answer is awaited, and until when.
    awaited: Option<(u64, u64)>,
    woken_at: Option<u64>,
}

impl Voter {
    pub(super) fn new(sequence: u64) -> Self {
        Self { real: VoteReporter::new(sequence), changed: BTreeSet::new(), awaited: None, woken_at: None }
    }

    /// When something is due if nothing happens.
    fn due(&self, now: u64) -> Option<u64> {
        if self.real.reports_changes() && !self.changed.is_empty() {
            return Some(now);
        }
        let limit = self.awaited.map(|(_, until)| until);
        limit.or(self.real.due().map(|due| due.0))
    }
}

impl Node {
    pub(super) fn voter_mark(&mut self, core: &mut Core, group: GroupId) {
        if self.voter.changed.insert(group) {
            self.voter_plan(core);
        }
    }

    pub(super) fn voter_leadership_changed(&mut self, core: &mut Core) {
        let led = self.view.leader.is_some();
        self.voter.real.leadership_changed(led, Instant(core.now));
        self.voter.awaited = None;
        self.voter_plan(core);
    }

    fn voter_plan(&mut self, core: &mut Core) {
        let Some(due) = self.voter.due(core.now) else { return };
        // An answer comes long before its limit, and then the next report is due no sooner.
        let at = due.clamp(core.now, core.now + LOOK_MS);
        if self.voter.woken_at.is_none_or(|known| at < known) {
            self.voter.woken_at = Some(at);
            let (node, life) = (self.id, self.life);
            core.push(at, Event::VoterDue { node, life });
        }
    }

    /// A report may be due, or the answer to one did not come.
    pub(crate) fn voter_due(&mut self, core: &mut Core) {
        if self.voter.woken_at.is_none_or(|at| at > core.now) {
            return;
        }
        self.voter.woken_at = None;
        let is_due = self.voter.due(core.now).is_some_and(|due| due <= core.now);
        match self.view.leader {
            _ if is_due && self.voter.awaited.is_some() => self.voter_answered(core, None),
            Some(leader) if is_due => self.voter_report(core, leader),
            _ => self.voter_plan(core),
        }
    }

    fn voter_report(&mut self, core: &mut Core, leader: NodeId) {
        let none = BTreeMap::new();
        let moment = (self.times(core), Instant(core.now));
        let changed = std::mem::take(&mut self.voter.changed);
        let seen = |group| self.seen.0.get(&group).unwrap_or(&none);
        self.voter.real.set_isolation(core.net.last_isolation(self.id, core.now));
        let report = self.voter.real.report(changed, &self.state, seen, moment);
        if leader == self.id {
            let ack = self.receive(core, self.id, &report);
            return self.voter_answered(core, Some(ack));
        }
        let serial = core.serial();
        self.voter.awaited = Some((serial, core.now + LOST_MS));
        self.voter_plan(core);
        if core.net.goes(self.id, leader) && !core.chance.permille(core.settings.loss_permille) {
            let ms = core.delay();
            let report = Event::Report { to: leader, from: self.id, life: self.life, serial, report: Box::new(report) };
            core.after(ms, report);
        }
    }

    pub(crate) fn voter_acked(&mut self, core: &mut Core, serial: u64, ack: Option<VoteAck>) {
        if self.voter.awaited.is_some_and(|(awaited, _)| awaited == serial) {
            self.voter_answered(core, ack);
        }
    }

    fn voter_answered(&mut self, core: &mut Core, ack: Option<VoteAck>) {
        if ack != Some(VoteAck::Taken) {
            core.coverage.mark("votes: a report was not taken");
        }
        self.voter.awaited = None;
        self.voter.real.on_ack(ack.as_ref(), Instant(core.now));
        self.voter_plan(core);
    }
}

/// The leader's side.
impl Node {
    /// A report of another node arrives.
    pub(crate) fn report(&mut self, core: &mut Core, from: NodeId, life: u32, serial: u64, report: &VoteReport) {
        let ack = self.receive(core, from, report);
        if core.net.goes(self.id, from) && !core.chance.permille(core.settings.loss_permille) {
            let ms = core.delay();
            core.after(ms, Event::Acked { node: from, life, serial, ack: Some(ack) });
        }
    }

    /// As the leader's desk.
    fn receive(&mut self, core: &mut Core, from: NodeId, report: &VoteReport) -> VoteAck {
        if !self.view.is_leader {
            return VoteAck::NotLeader;
        }
        let votes = self.votes.of(self.view.term);
        let (ack, changed) = votes.receive(from, report, Instant(core.now));
        for group in changed {
            self.leader_dirty(core, group);
        }
        ack
    }
}
