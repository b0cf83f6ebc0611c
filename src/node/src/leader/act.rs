//! Carries out what the engine wants, and gives it the results of proposals.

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

/// What came of a proposal.
pub(super) struct Proposed {
    /// `None`: it was about planned work.
    group: Option<GroupId>,
    result: Result<WriteReply, WriteError>,
}

/// What came of looking for a host name.
pub(super) struct Looked {
    group: GroupId,
    host: Host,
    port: u16,
    found: Result<FoundHost, String>,
}

/// What came of a visit.
pub(super) struct Visited {
    address: Address,
    result: Result<InstanceInfo, AskError>,
}

/// What came of an order to look through keys, and the connection for the next part.
pub(super) struct Cleaned {
    order: CleanOrder,
    result: Result<planned_work::Cleaned, String>,
    kept: KeptScan,
}

impl Leader {
    /// Starts what the engine wants. Nothing of it is waited for here.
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

    /// A job is done, or a connection was opened.
    pub(super) fn job_done(&mut self, done: JobDone) {
        let owner = done.owner();
        let JobDone { id, connection, news } = done;
        self.idle.extend(connection.map(|connection| (id, connection)));
        self.engine.done(id, news, owner, self.shared.now());
    }

    /// Refuses a request. Without the lease another node may know better.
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

    /// A host name was looked up. Logs once that it cannot be resolved any more, and once that it can again.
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

    /// Does something at an instance that is no member.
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

    /// Has a part of the keys of a group looked through.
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

    /// A proposal came back.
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

/// The stop points before and after a commit.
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
