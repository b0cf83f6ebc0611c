//! Executes the leader engine's actions and feeds their results back to it.

use cfgserver_failover::planner::ResolvedHost;
use cfgserver_io::testing::fail_points::{self, FailPoint};
use cfgserver_leader::conversations::{self, JobDone, ScanConnection};
use cfgserver_leader::leadership::LeaderAction;
use cfgserver_maintenance::planned_work::{self, CleanupBatch, Visit};
use cfgserver_model::replies::QueryError;
use cfgserver_model::{Address, Group, GroupId, Host, InstanceInfo};
use cfgserver_protocol::{WriteError, WriteReply};
use cfgserver_state::{Command, CommandOutcome};

use crate::leader::leadership::Leader;
use crate::leader::operator_requests::OperatorResponder;
use crate::leader::plan_log;

/// Result of a Raft proposal.
pub(super) struct FinishedProposal {
    /// The affected group; `None` for a step of planned work.
    group: Option<GroupId>,
    result: Result<WriteReply, WriteError>,
}

/// Result of resolving a member's host name.
pub(super) struct FinishedHostLookup {
    group: GroupId,
    host: Host,
    port: u16,
    found: Result<ResolvedHost, String>,
}

/// Result of contacting an instance that is not a group member.
pub(super) struct FinishedVisit {
    address: Address,
    result: Result<InstanceInfo, QueryError>,
}

/// Result of one batch of key cleanup after a split, with the connection for the next batch.
pub(super) struct FinishedCleanupBatch {
    order: CleanupBatch,
    result: Result<planned_work::CleanupResult, String>,
    kept: ScanConnection,
}

impl Leader {
    /// Starts the engine's pending actions without waiting for them.
    pub(super) fn act(&mut self) {
        for action in self.engine.take_actions() {
            match action {
                LeaderAction::Propose { group, command } => self.propose(&group, command),
                LeaderAction::Commit(command) => self.commit(command),
                LeaderAction::Connect { id, group, may_borrow } => {
                    let (shared, term) = (self.shared.clone(), self.term);
                    self.jobs.push(Box::pin(async move {
                        conversations::open_for_orders(shared.as_ref(), term, id, &group, may_borrow).await
                    }));
                }
                LeaderAction::Run { id, job } => {
                    if let Some(connection) = self.idle.remove(&id) {
                        let (shared, term) = (self.shared.clone(), self.term);
                        self.jobs.push(Box::pin(async move {
                            conversations::run_job(shared.as_ref(), term, id, connection, job).await
                        }));
                    }
                }
                LeaderAction::Close(id) => _ = self.idle.remove(&id),
                LeaderAction::Look { group, host, port, known } => {
                    let shared = self.shared.clone();
                    self.lookups.push(Box::pin(async move {
                        let found = conversations::locate_host(shared.as_ref(), &group, (&host, port), known).await;
                        let group = group.id;
                        FinishedHostLookup { group, host, port, found }
                    }));
                }
                LeaderAction::Visit(visit) => self.visit(visit),
                LeaderAction::Clean(order) => self.clean(order),
                LeaderAction::RefreshInfo(group) => self.shared.board.request_info(group),
                LeaderAction::Answer { reply, result } => reply.send(result),
                LeaderAction::Refuse { reply, why } => self.refuse(reply, why),
                LeaderAction::Tell { reply, role } => self.reply_as_leader(reply, WriteReply::document(&role)),
            }
        }
    }

    /// Handles a finished job or connection attempt.
    pub(super) fn job_done(&mut self, done: JobDone) {
        let owner = done.owner();
        let JobDone { id, connection, event: news } = done;
        self.idle.extend(connection.map(|connection| (id, connection)));
        self.engine.on_job_done(id, news, owner, self.shared.now());
    }

    /// Rejects a request. Without the lease the error is `NoLeader` instead, because another node
    /// may have newer state.
    pub(super) fn refuse(&self, reply: OperatorResponder, why: WriteError) {
        self.reply_as_leader(reply, Err(why));
    }

    fn reply_as_leader(&self, reply: OperatorResponder, result: Result<WriteReply, WriteError>) {
        let holds = self.shared.proposals.holds_lease();
        reply.send(if holds { result } else { Err(WriteError::NoLeader) });
    }

    fn propose(&self, group: &Group, command: Command) {
        if let Some((before, _)) = points(&command) {
            fail_points::here(before);
        }
        let by = self.engine.requester(group.id).and_then(OperatorResponder::by);
        let state = self.shared.board.state();
        plan_log::proposal(group, &command, state.times(self.shared.clock.times()));
        let proposing = self.shared.proposals.propose(command, by);
        let group = Some(group.id);
        self.proposals.push(Box::pin(async move {
            let result = proposing.await;
            FinishedProposal { group, result }
        }));
    }

    /// Handles a host name lookup. Logs once when the name stops resolving, and once when it
    /// recovers.
    pub(super) fn host_lookup_done(&mut self, looked: FinishedHostLookup) {
        let FinishedHostLookup { group, host, port, found } = looked;
        let error = found.as_ref().err().cloned();
        if self.engine.on_host_resolved(group, &host, port, found.ok(), self.shared.now()) {
            match error {
                Some(error) => tracing::warn!(
                    target: "cfgserver::control", %group, %host, %error,
                    "cannot resolve host name, keeping its last known address"
                ),
                None => tracing::info!(target: "cfgserver::control", %group, %host, "host name resolves again"),
            }
        }
    }

    /// Starts an operation on an instance that is not a group member.
    fn visit(&self, visit: Visit) {
        let (shared, term) = (self.shared.clone(), self.term);
        self.visits.push(Box::pin(async move {
            let result = conversations::visit(shared.as_ref(), term, &visit).await;
            let address = visit.address;
            FinishedVisit { address, result }
        }));
    }

    pub(super) fn visit_done(&mut self, FinishedVisit { address, result }: FinishedVisit) {
        self.engine.on_visit_result(address, result, self.shared.now());
    }

    /// Starts the next batch of key cleanup for a split group.
    fn clean(&mut self, order: CleanupBatch) {
        let (shared, term) = (self.shared.clone(), self.term);
        let mut kept = self.cleaners.remove(&order.group).flatten();
        self.cleaning.push(Box::pin(async move {
            let result = conversations::clean_up_batch(shared.as_ref(), term, &order, &mut kept).await;
            FinishedCleanupBatch { order, result, kept }
        }));
    }

    pub(super) fn cleanup_batch_done(&mut self, FinishedCleanupBatch { order, result, kept }: FinishedCleanupBatch) {
        if matches!(&result, Ok(part) if part.next.is_some()) {
            self.cleaners.insert(order.group, kept);
        }
        self.engine.on_cleanup_result(&order, result, self.shared.now());
    }

    /// Commits a step of planned work.
    fn commit(&self, command: Command) {
        let before = self.shared.board.state();
        let proposing = self.shared.proposals.propose(command.clone(), None);
        self.proposals.push(Box::pin(async move {
            let result = proposing.await;
            if result.as_ref().is_ok_and(|reply| reply.rejection().is_none()) {
                plan_log::maintenance_step(&before, &command);
            }
            FinishedProposal { group: None, result }
        }));
    }

    /// Passes the result of a proposal to the engine.
    pub(super) fn proposal_done(&mut self, proposed: FinishedProposal) {
        let FinishedProposal { group, result } = proposed;
        let Some(group) = group else { return };
        if let Some(command) = self.engine.proposing(group) {
            plan_log::proposed(group, command, &result);
            self.stop_after(command, &result);
        }
        let applied = self.shared.board.state().revision();
        self.engine.on_proposal_result(group, result, applied, self.shared.now());
    }

    fn stop_after(&self, command: &Command, result: &Result<WriteReply, WriteError>) {
        if let Ok(WriteReply::Outcome { outcome: CommandOutcome::Done { .. } | CommandOutcome::Count(_), .. }) = result
            && let Some((_, after)) = points(command)
        {
            self.shared.stop_at(after);
        }
    }
}

/// Returns the fail points before and after committing this command.
fn points(command: &Command) -> Option<(FailPoint, FailPoint)> {
    match command {
        Command::OpenFailover { .. } | Command::OpenSplit { .. } => Some((FailPoint::BeforeOpen, FailPoint::AfterOpen)),
        Command::CompletePromotion { .. } | Command::CompleteSplit { .. } => {
            Some((FailPoint::BeforeComplete, FailPoint::AfterComplete))
        }
        Command::UndoFailover { .. } => Some((FailPoint::BeforeUndo, FailPoint::AfterUndo)),
        Command::EndFailover { .. } => Some((FailPoint::BeforeEnd, FailPoint::AfterEnd)),
        _ => None,
    }
}
