//! The engine's side of planned work: requests switchovers as an operator would, and commits
//! progress.

use std::sync::Arc;

use cfgserver_failover::detection::QueryError;
use cfgserver_failover::planner::FailoverOptions;
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, ClockReading, GroupId, InstanceInfo, Instant};
use cfgserver_state::{Command, State};

use super::{LeaderEngine, LeadershipTransfer};
use crate::leadership::LeaderAction;
use crate::leadership::requests::FailoverRequest;
use crate::messages::WriteReply;
use crate::planned_work::{CleanupBatch, CleanupResult, FleetObservations, PlannedStatus, PlannedStep};

impl<R> LeaderEngine<R> {
    /// Takes the next steps of planned work if a poll is due, and returns whether it was. Call this
    /// before planning the due groups, so that its requests are planned against the same state or
    /// not at all.
    pub fn plan_work(
        &mut self,
        state: &Arc<State>,
        seen: &dyn FleetObservations,
        times: ClockReading,
        now: Instant,
    ) -> bool {
        self.requests.retain(|_, requests| {
            requests.retain(|request| request.reply.is_some());
            !requests.is_empty()
        });
        if self.hand_over != LeadershipTransfer::No || state.is_observe_only() || !self.work.is_due(state, now) {
            return false;
        }
        let (requests, proposing, awaited) = (&self.requests, &self.proposing, &self.awaited);
        let is_busy =
            |id: GroupId| requests.contains_key(&id) || proposing.contains_key(&id) || awaited.contains_key(&id);
        let steps = self.work.poll(state, seen, &is_busy, times, now);
        for step in steps {
            match step {
                PlannedStep::Part { group, to, twin } => self.ask_for(group, true, to, Some(twin)),
                PlannedStep::Move { group, to, write_loss } => {
                    let coordinated = !write_loss && !defects::is_on(Mutation::PlannedMoveLosesWrites);
                    self.ask_for(group, coordinated, to, None);
                }
                PlannedStep::Clean(order) => self.actions.push(LeaderAction::Clean(order)),
                PlannedStep::Commit(command) => self.actions.push(LeaderAction::Commit(command)),
                PlannedStep::Visit(visit) => self.actions.push(LeaderAction::Visit(visit)),
                PlannedStep::Refresh(group) => self.actions.push(LeaderAction::RefreshInfo(group)),
            }
        }
        true
    }

    fn ask_for(&mut self, group: GroupId, coordinated: bool, to: Address, twin: Option<Address>) {
        let options = FailoverOptions {
            coordinated,
            to: Some(to),
            twin,
            allow_old_data: false,
        };
        let request = FailoverRequest { options, reply: None };
        self.requests.entry(group).or_default().push_back(request);
        self.dirty.insert(group);
    }

    /// Handles the result of one key cleanup batch after a split.
    pub fn on_cleanup_result(&mut self, order: &CleanupBatch, result: Result<CleanupResult, String>, now: Instant) {
        self.work.on_cleanup_result(order, result, now);
    }

    /// Handles the result of a visit to a non-member instance: its INFO, or the error.
    pub fn on_visit_result(&mut self, address: Address, result: Result<InstanceInfo, QueryError>, now: Instant) {
        self.work.on_visit_result(address, result, now);
    }

    /// Notifies the engine that an operator has resumed a group's planned work.
    pub fn on_work_resumed(&mut self, state: &State, group: GroupId) {
        self.work.on_resumed(state, group);
    }

    /// Returns the status of the remaining planned work.
    pub fn planned_status(&self, state: &State) -> PlannedStatus {
        self.work.status(state)
    }

    /// Records how long writes were paused, if `command` completed a switchover or split.
    pub(super) fn note_pause(&mut self, id: GroupId, command: &Command, reply: &WriteReply, now: Instant) {
        let moves = matches!(
            command,
            Command::CompletePromotion { .. } | Command::CompleteSplit { .. }
        );
        let memory = self.planner_states.get(&id).filter(|_| moves && reply.is_done());
        if let Some(since) = memory.and_then(|memory| memory.writes_paused_since()) {
            self.work.on_moved(id, now.since(since));
        }
    }
}
