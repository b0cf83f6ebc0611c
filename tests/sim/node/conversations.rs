//! Drives the real conversations of a leader: `node::leader::context` without sockets, tasks and clocks.
//!
//! ```text
//! request, action of the engine -> task -> Wish -> event -> answer -> the task goes on
//! ```
//!
//! A task is polled when something that it waits for has happened, with the node as it is then.

mod context;
mod sockets;
mod wires;

use std::sync::Arc;
use std::task::{Poll, Waker};

use cfgserver_failover::planner::{OrderFailure, ResolvedHost};
use cfgserver_leader::conversations::{self, JobDone, ScanConnection};
use cfgserver_leader::leadership::{ConnectionEvent, ConnectionId, ConnectionJob};
use cfgserver_maintenance::planned_work::{CleanupBatch, CleanupResult, Visit, VisitOrder};
use cfgserver_model::replies::QueryError;
use cfgserver_model::{Address, Group, GroupId, Host, InstanceInfo, Instant, NodeId, Term};
use cfgserver_protocol::{FleetRequest, PlannedRequest, WriteError, WriteReply};
pub(super) use context::Waiting;
use context::Wish;
pub(crate) use context::{Answer, Context};
use futures_util::future::BoxFuture;
pub(crate) use sockets::Sent;
pub(super) use sockets::Sockets;

use super::{Node, Waiter};
use crate::core::Core;
use crate::event::Event;

/// A conversation that is under way.
pub(super) struct Task {
    work: BoxFuture<'static, Done>,
    /// The operator who waits for it: the request, and the node that it came from.
    operator: Option<(u64, NodeId)>,
    purpose: Purpose,
}

/// The purpose of a conversation, for the invariants.
#[derive(Clone, Debug)]
pub(super) enum Purpose {
    /// Orders to a member, and what comes before them.
    Orders(ConnectionId),
    /// Something at an instance that is no member.
    Visit(Visit),
    /// To look through the keys of a group.
    Cleaning(GroupId),
    /// To copy the keys of groups that are merged, and to close those groups.
    Merges,
    Other,
}

/// What came of one.
enum Done {
    Replied(Result<WriteReply, WriteError>),
    Worked(JobDone),
    Visited(Address, Result<InstanceInfo, QueryError>),
    Looked(GroupId, (Host, u16), Option<ResolvedHost>),
    Cleaned(CleanupBatch, Result<CleanupResult, String>, ScanConnection),
    Over,
}

/// One task of a leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TaskId {
    pub(crate) node: NodeId,
    pub(crate) life: u32,
    pub(crate) term: Term,
    pub(crate) number: u64,
}

impl Node {
    /// Opens an order connection.
    pub(super) fn open_for_orders(&mut self, core: &mut Core, id: ConnectionId, group: Arc<Group>, may_borrow: bool) {
        let Some(leader) = &self.leader else { return };
        let is_same = |other: &ConnectionId| (other.group, other.address) == (id.group, id.address);
        let mut purposes = leader.tasks.values().map(|task| &task.purpose);
        if purposes.any(|purpose| matches!(purpose, Purpose::Orders(other) if is_same(other))) {
            core.coverage.mark("order: its link was replaced");
        }
        let term = self.view.term;
        self.converse(core, None, Purpose::Orders(id), |context| {
            Box::pin(async move {
                Done::Worked(conversations::open_for_orders(&*context, term, id, &group, may_borrow).await)
            })
        });
    }

    /// Does a job on an order connection.
    pub(super) fn do_job(&mut self, core: &mut Core, id: ConnectionId, job: ConnectionJob) {
        let term = self.view.term;
        let connection = self.leader.as_mut().and_then(|leader| leader.idle.remove(&id));
        let Some(connection) = connection else { return };
        self.converse(core, None, Purpose::Orders(id), |context| {
            Box::pin(async move { Done::Worked(conversations::run_job(&*context, term, id, connection, job).await) })
        });
    }

    /// Carries out `CFG PLAN` and `CFG APPLY`.
    pub(super) fn apply_fleet(&mut self, core: &mut Core, operator: (u64, NodeId), request: FleetRequest) {
        core.coverage.mark("operator: fleet file");
        self.converse(core, Some(operator), Purpose::Other, |context| {
            Box::pin(async move { Done::Replied(conversations::apply_fleet(&*context, &request, None).await) })
        });
    }

    pub(super) fn planned(&mut self, core: &mut Core, operator: (u64, NodeId), request: PlannedRequest) {
        core.coverage.mark(match &request {
            PlannedRequest::Drain(_) => "operator: drain",
            PlannedRequest::Balance(_) => "operator: balance",
            PlannedRequest::RegionSwitch(_) => "operator: region switch",
            PlannedRequest::RegionTakeover(_) => "operator: region takeover",
            PlannedRequest::Members(_) | PlannedRequest::CheckMembers(_) => "operator: instances of a group",
            PlannedRequest::Joined(_) => "operator: joined pools",
            PlannedRequest::Status => "operator: status",
            PlannedRequest::RedisCluster(_) | PlannedRequest::Missing(_) => "operator: Redis Cluster",
        });
        self.converse(core, Some(operator), Purpose::Other, |context| {
            Box::pin(
                async move { Done::Replied(conversations::handle_planned_request(&*context, &request, None).await) },
            )
        });
    }

    pub(super) fn visit(&mut self, core: &mut Core, visit: Visit) {
        match visit.order {
            VisitOrder::Look => {}
            VisitOrder::Copy { .. } => core.coverage.mark("visit: copy"),
            VisitOrder::Detach { .. } => core.coverage.mark("visit: detach"),
        }
        let term = self.view.term;
        self.converse(core, None, Purpose::Visit(visit.clone()), |context| {
            Box::pin(async move {
                let result = conversations::visit(&*context, term, &visit).await;
                Done::Visited(visit.address, result)
            })
        });
    }

    pub(super) fn look_for_host(
        &mut self,
        core: &mut Core,
        group: Arc<Group>,
        place: (Host, u16),
        known: Option<Address>,
    ) {
        self.converse(core, None, Purpose::Other, |context| {
            Box::pin(async move {
                let found = conversations::locate_host(&*context, &group, (&place.0, place.1), known).await;
                Done::Looked(group.id, place, found.ok())
            })
        });
    }

    /// Looks through the keys of a group, and deletes those that another one has.
    pub(super) fn clean(&mut self, core: &mut Core, order: CleanupBatch) {
        let term = self.view.term;
        let Some(leader) = &mut self.leader else { return };
        let mut kept = leader.cleaners.remove(&order.group).flatten();
        self.converse(core, None, Purpose::Cleaning(order.group), |context| {
            Box::pin(async move {
                let result = conversations::clean_up_batch(&*context, term, &order, &mut kept).await;
                Done::Cleaned(order, result, kept)
            })
        });
    }

    /// Gives instances the settings that are wanted of them, until leadership ends.
    pub(super) fn roll_out(&mut self, core: &mut Core) {
        let term = self.view.term;
        self.converse(core, None, Purpose::Other, |context| {
            Box::pin(async move {
                conversations::roll_out(&*context, term).await;
                Done::Over
            })
        });
    }

    /// Runs the merges of pools, until leadership ends.
    pub(super) fn run_merges(&mut self, core: &mut Core) {
        let term = self.view.term;
        self.converse(core, None, Purpose::Merges, |context| {
            Box::pin(async move {
                conversations::run_merges(&*context, term).await;
                Done::Over
            })
        });
    }

    /// Looks at what keepers have reported, until leadership ends.
    pub(super) fn watch_keepers(&mut self, core: &mut Core) {
        let term = self.view.term;
        self.converse(core, None, Purpose::Other, |context| {
            Box::pin(async move {
                conversations::watch_keepers(&*context, term).await;
                Done::Over
            })
        });
    }

    fn converse(
        &mut self,
        core: &mut Core,
        operator: Option<(u64, NodeId)>,
        purpose: Purpose,
        begin: impl FnOnce(Arc<Context>) -> BoxFuture<'static, Done>,
    ) {
        let number = core.serial();
        let Some(leader) = &mut self.leader else { return };
        let work = begin(leader.context.clone());
        let task = Task { work, operator, purpose };
        leader.tasks.insert(number, task);
        let (node, life, term) = (self.id, self.life, self.view.term);
        let id = TaskId { node, life, term, number };
        self.task_goes_on(core, id, None);
    }

    /// Something that a task waits for has happened.
    pub(crate) fn task_goes_on(&mut self, core: &mut Core, id: TaskId, answer: Option<Answer>) {
        if let Some(answer) = answer {
            answer.give();
        }
        if !self.leads(id.term) {
            return;
        }
        self.show(core);
        let Some(leader) = &mut self.leader else { return };
        let Some(task) = leader.tasks.get_mut(&id.number) else {
            return;
        };
        let polled = task.work.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop()));
        let purpose = task.purpose.clone();
        for wish in leader.context.take_wishes() {
            self.grant(core, id, &purpose, wish);
        }
        if let Poll::Ready(done) = polled {
            self.task_is_done(core, id, done);
        }
        self.close_unused(core);
    }

    /// Closes the connections that are of no use any more.
    pub(super) fn close_unused(&self, core: &mut Core) {
        let wishes = self.leader.as_ref().map(|leader| leader.context.take_wishes());
        for wish in wishes.into_iter().flatten() {
            if let Wish::Close(socket) = wish {
                core.hang_up(socket.server, socket.conn);
            }
        }
    }

    fn task_is_done(&mut self, core: &mut Core, id: TaskId, done: Done) {
        let Some(leader) = &mut self.leader else { return };
        let operator = leader.tasks.remove(&id.number).and_then(|task| task.operator);
        let now = Instant(core.now);
        match done {
            Done::Replied(result) => {
                if let Err(WriteError::RefusedWithCode(why)) = &result {
                    core.coverage.mark(match why.split(' ').next() {
                        Some("CANNOTDRAIN") => "operator: drain refused",
                        Some("CANNOTJOIN") => "operator: instances refused",
                        _ => "operator: planned work refused",
                    });
                }
                if let Some((request, from)) = operator {
                    self.answer_write(core, request, from, result);
                }
                return;
            }
            Done::Worked(done) => {
                match &done.event {
                    ConnectionEvent::Answered(Err(OrderFailure::Refused(_))) => core.coverage.mark("order: refused"),
                    ConnectionEvent::Answered(Err(OrderFailure::LeaseLost)) => core.coverage.mark("order: lease lost"),
                    _ => {}
                }
                let owner = done.owner();
                let JobDone { id, connection, event: news } = done;
                leader.idle.extend(connection.map(|connection| (id, connection)));
                leader.engine.on_job_done(id, news, owner, now);
                self.leader_acts(core);
            }
            Done::Looked(group, (host, port), found) => {
                _ = leader.engine.on_host_resolved(group, &host, port, found, now)
            }
            Done::Visited(address, result) => leader.engine.on_visit_result(address, result, now),
            Done::Cleaned(order, result, kept) => {
                if matches!(&result, Ok(part) if part.next.is_some()) {
                    leader.cleaners.insert(order.group, kept);
                }
                leader.engine.on_cleanup_result(&order, result, now);
            }
            Done::Over => return,
        }
        self.leader_wake_now(core);
    }

    /// The node as its tasks see it from now on.
    pub(super) fn show(&mut self, core: &Core) {
        let (holds_lease, times) = (self.holds_lease(core), self.times(core));
        if let Some(leader) = &self.leader {
            let (state, term) = (self.state.clone(), self.view.is_leader.then_some(self.view.term));
            leader.context.show(context::Moment {
                term,
                holds_lease,
                state,
                seen: self.seen.0.clone(),
                now: Instant(core.now),
                times,
                dns: core.fleet.dns(),
            });
        }
    }

    /// Does what a task wants, or has it done.
    fn grant(&mut self, core: &mut Core, task: TaskId, purpose: &Purpose, wish: Wish) {
        match wish {
            Wish::Sleep(ms, answer) => core.after(ms.max(1), Event::TaskGoesOn { task, answer }),
            Wish::Propose(command, answer) => {
                let serial = core.serial();
                if let Some(leader) = &mut self.leader {
                    leader.proposed.insert(serial, answer);
                }
                let number = task.number;
                self.propose(core, command, Waiter::Task { number, serial });
            }
            Wish::Connect { address, answer } => self.connect(core, task, address, answer),
            Wish::ReadStream { address, fork, answer } => self.read_stream(core, task, address, &fork, answer),
            Wish::Write { socket, requests, order, answer } => {
                self.write(core, (task, purpose.clone()), socket, (requests, order), answer)
            }
            Wish::Close(socket) => core.hang_up(socket.server, socket.conn),
            Wish::RefreshInfo(group) => self.hasten(core, group),
            Wish::Plan(group) => self.leader_dirty(core, group),
            Wish::Mark(what) => core.coverage.mark(what),
        }
    }

    /// A proposal of a task came back.
    pub(super) fn task_proposed(
        &mut self,
        core: &mut Core,
        number: u64,
        serial: u64,
        result: Result<WriteReply, WriteError>,
    ) {
        let (node, life, term) = (self.id, self.life, self.view.term);
        let Some(leader) = &mut self.leader else { return };
        let Some(answer) = leader.proposed.remove(&serial) else {
            return;
        };
        let task = TaskId { node, life, term, number };
        self.task_goes_on(core, task, Some(answer.with(result)));
    }

    /// The leadership is offered to another node: nothing is ordered any more.
    pub(super) fn drop_orders(&mut self, core: &mut Core) {
        let Some(leader) = &mut self.leader else { return };
        leader.idle.clear();
        let orders = |purpose: &Purpose| matches!(purpose, Purpose::Orders(_) | Purpose::Visit(_));
        leader.tasks.retain(|_, task| !orders(&task.purpose));
        self.close_unused(core);
    }

    /// The leadership ends under its tasks.
    pub(super) fn drop_tasks(&mut self, core: &mut Core) {
        let Some(leader) = &mut self.leader else { return };
        leader.cleaners.clear();
        leader.idle.clear();
        for task in std::mem::take(&mut leader.tasks).into_values() {
            if let Some((request, from)) = task.operator {
                self.answer_write(core, request, from, Err(WriteError::Unknown));
            }
        }
        self.close_unused(core);
    }
}
