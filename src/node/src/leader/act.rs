//! Executes the leader engine's actions and feeds their results back to it.

use cfgserver_failover::detection::AskError;
use cfgserver_failover::planner::FoundHost;
use cfgserver_io::testing::fail_points::{self, FailPoint};
use cfgserver_leader::conversations::{self, JobDone, KeptScan};
use cfgserver_leader::leadership::LeaderAction;
use cfgserver_leader::messages::{WriteError, WriteReply};
use cfgserver_leader::planned_work::{self, CleanOrder, Visit};
use cfgserver_model::{Address, Group, GroupId, Host, InstanceInfo};
use cfgserver_state::{Command, Outcome};

use crate::leader::leadership::Leader;
use crate::leader::operator_requests::Reply;
use crate::leader::plan_log;

/// Result of a Raft proposal.
pub(super) struct Proposed {
    /// The affected group; `None` for a step of planned work.
    group: Option<GroupId>,
    result: Result<WriteReply, WriteError>,
}

/// Result of resolving a member's host name.
pub(super) struct Looked {
    group: GroupId,
    host: Host,
    port: u16,
    found: Result<FoundHost, String>,
}

/// Result of contacting an instance that is not a group member.
pub(super) struct Visited {
    address: Address,
    result: Result<InstanceInfo, AskError>,
}

/// Result of one batch of key cleanup after a split, with the connection for the next batch.
pub(super) struct Cleaned {
    order: CleanOrder,
    result: Result<planned_work::Cleaned, String>,
    kept: KeptScan,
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
                            conversations::do_job(shared.as_ref(), term, id, connection, job).await
                        }));
                    }
                }
                LeaderAction::Close(id) => _ = self.idle.remove(&id),
                LeaderAction::Look {
                    group,
                    host,
                    port,
                    known,
                } => {
                    let shared = self.shared.clone();
                    self.lookups.push(Box::pin(async move {
                        let found = conversations::look_for_host(shared.as_ref(), &group, (&host, port), known).await;
                        let group = group.id;
                        Looked {
                            group,
                            host,
                            port,
                            found,
                        }
                    }));
                }
                LeaderAction::Visit(visit) => self.visit(visit),
                LeaderAction::Clean(order) => self.clean(order),
                LeaderAction::RefreshInfo(group) => self.shared.board.request_info(group),
                LeaderAction::Answer { reply, result } => reply.send(result),
                LeaderAction::Refuse { reply, why } => self.refuse(reply, why),
            }
        }
    }

    /// Handles a finished job or connection attempt.
    pub(super) fn job_done(&mut self, done: JobDone) {
        let owner = done.owner();
        let JobDone { id, connection, news } = done;
        self.idle.extend(connection.map(|connection| (id, connection)));
        self.engine.done(id, news, owner, self.shared.now());
    }

    /// Rejects a request. Without the lease the error is `NoLeader` instead, because another node
    /// may have newer state.
    pub(super) fn refuse(&self, reply: Reply, why: WriteError) {
        let holds = self.shared.proposals.holds_lease();
        reply.send(Err(if holds { why } else { WriteError::NoLeader }));
    }

    fn propose(&self, group: &Group, command: Command) {
        if let Some((before, _)) = points(&command) {
            fail_points::here(before);
        }
        let by = self.engine.requester(group.id).and_then(Reply::by);
        let state = self.shared.board.state();
        plan_log::proposal(group, &command, state.times(self.shared.clock.times()));
        let proposing = self.shared.proposals.propose(command, by);
        let group = Some(group.id);
        self.proposals.push(Box::pin(async move {
            let result = proposing.await;
            Proposed { group, result }
        }));
    }

    /// Handles a host name lookup. Logs once when the name stops resolving, and once when it
    /// recovers.
    pub(super) fn looked(&mut self, looked: Looked) {
        let Looked {
            group,
            host,
            port,
            found,
        } = looked;
        let error = found.as_ref().err().cloned();
        if self.engine.looked(group, &host, port, found.ok(), self.shared.now()) {
            match error {
                Some(error) => tracing::warn!(
                    target: "cfgserver::control", %group, %host, %error,
                    "a host name does not resolve, its last good address stays"
                ),
                None => tracing::info!(target: "cfgserver::control", %group, %host, "a host name resolves again"),
            }
        }
    }

    /// Starts an operation on an instance that is not a group member.
    fn visit(&self, visit: Visit) {
        let (shared, term) = (self.shared.clone(), self.term);
        self.visits.push(Box::pin(async move {
            let result = conversations::visit(shared.as_ref(), term, &visit).await;
            let address = visit.address;
            Visited { address, result }
        }));
    }

    pub(super) fn visited(&mut self, Visited { address, result }: Visited) {
        self.engine.visited(address, result, self.shared.now());
    }

    /// Starts the next batch of key cleanup for a split group.
    fn clean(&mut self, order: CleanOrder) {
        let (shared, term) = (self.shared.clone(), self.term);
        let mut kept = self.cleaners.remove(&order.group).flatten();
        self.cleaning.push(Box::pin(async move {
            let result = conversations::clean(shared.as_ref(), term, &order, &mut kept).await;
            Cleaned { order, result, kept }
        }));
    }

    pub(super) fn cleaned(&mut self, Cleaned { order, result, kept }: Cleaned) {
        if matches!(&result, Ok(part) if part.next.is_some()) {
            self.cleaners.insert(order.group, kept);
        }
        self.engine.cleaned(&order, result, self.shared.now());
    }

    /// Commits a step of planned work.
    fn commit(&self, command: Command) {
        tracing::info!(target: "cfgserver::control", ?command, "planned work");
        let proposing = self.shared.proposals.propose(command, None);
        self.proposals.push(Box::pin(async move {
            let result = proposing.await;
            Proposed { group: None, result }
        }));
    }

    /// Passes the result of a proposal to the engine.
    pub(super) fn proposed(&mut self, proposed: Proposed) {
        let Proposed { group, result } = proposed;
        let Some(group) = group else { return };
        if let Some(command) = self.engine.proposing(group) {
            plan_log::proposed(group, command, &result);
            self.stop_after(command, &result);
        }
        let applied = self.shared.board.state().revision();
        self.engine.proposed(group, result, applied, self.shared.now());
    }

    fn stop_after(&self, command: &Command, result: &Result<WriteReply, WriteError>) {
        if let Ok(WriteReply::Outcome {
            outcome: Outcome::Done { .. } | Outcome::Count(_),
            ..
        }) = result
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
