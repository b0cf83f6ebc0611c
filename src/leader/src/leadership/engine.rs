//! The engine: decides when each group is planned, and turns plans into actions.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use cfgserver_failover::detection::VoteTable;
use cfgserver_failover::planner::{
    self, Action, Case, FailoverPlan, OrderFailure, PlannerInput, PlannerState, ResolvedHost, StartStep,
    VerdictsByNode, plan_manual_failover,
};
use cfgserver_maintenance::planned_work::{
    CleanupBatch, CleanupResult, FleetObservations, MoveCause, PlannedStatus, PlannedStep, PlannedWorkReconciler,
};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::replies::QueryError;
use cfgserver_model::{
    Address, ClockReading, DurationMs, Group, GroupId, Host, InstanceInfo, Instant, NodeId, Revision, StartReport,
    StartRole,
};
use cfgserver_protocol::{FailoverOptions, WriteError, WriteReply};
use cfgserver_state::{Command, Rejection, State};

use crate::leadership::order_connections::OrderConnections;
use crate::leadership::reasons::add_reason;
use crate::leadership::requests::{self, FailoverRequest};
use crate::leadership::timers::Timers;
use crate::leadership::{ConnectionEvent, ConnectionId, ConnectionJob, ConnectionOwner, LeaderAction};

/// Minimum interval between scans of the state for changed groups. The leader's own proposals do
/// not wait for a scan.
const SCAN_EVERY_MS: DurationMs = 5;
/// Maximum sleep, as a safety net against a missed wakeup.
const SLEEP_MS_MAX: DurationMs = 1_000;
/// Backoff before a group is replanned after a failed or rejected proposal.
const FAILED_PROPOSAL_MS: DurationMs = 100;
/// Backoff after a proposal that was rejected because the group had changed.
const MOVED_PROPOSAL_MS: DurationMs = 5;

/// The leader's scheduling state for one term. `R` is the handle for replying to an operator.
///
/// After each call the driver carries out [`take_actions`](Self::take_actions).
#[derive(Debug)]
pub struct LeaderEngine<R> {
    since: Instant,
    /// Boxed, because the nodes of a map with ascending keys stay half empty.
    planner_states: BTreeMap<GroupId, Box<PlannerState>>,
    /// The state that was last scanned for changes.
    scanned: Arc<State>,
    scanned_at: Instant,
    /// Whether the log has advanced since the last scan.
    scan: bool,
    dirty: BTreeSet<GroupId>,
    timers: Timers,
    votes_expire_at: Option<Instant>,
    proposing: BTreeMap<GroupId, Proposal<R>>,
    /// The revision of each group's last proposal, which this node must apply before replanning the
    /// group.
    awaited: BTreeMap<GroupId, Revision>,
    /// Backoff deadline before which a group is not replanned.
    held_until: BTreeMap<GroupId, Instant>,
    requests: BTreeMap<GroupId, VecDeque<FailoverRequest<R>>>,
    connections: OrderConnections,
    hand_over: LeadershipTransfer,
    work: PlannedWorkReconciler,
    actions: Vec<LeaderAction<R>>,
}

#[derive(Debug)]
struct Proposal<R> {
    command: Command,
    /// The failover request that is waiting for this proposal.
    request: Option<FailoverRequest<R>>,
}

/// Progress of a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeadershipTransfer {
    No,
    /// This other node reaches more instances. In-flight orders must finish first.
    Wanted(NodeId),
    /// Leadership was offered. Nothing is planned until the outcome is known.
    Offered,
}

/// A plan and its context before any action is started, for logging and checks.
#[derive(Debug)]
pub struct PlanContext<'a> {
    pub planner_state: &'a PlannerState,
    /// Since when automatic failover had been blocked, as of the previous plan.
    pub previously_blocked_since: Option<Instant>,
    /// Options of the failover request; `None` if the leader acts on its own.
    pub options: Option<FailoverOptions>,
    /// Whether planned work made the request, as opposed to an operator.
    pub is_planned_work: bool,
    pub plan: &'a FailoverPlan,
    pub now: Instant,
}

/// Scheduling of groups.
impl<R> LeaderEngine<R> {
    pub fn new(now: Instant) -> Self {
        Self {
            since: now,
            planner_states: BTreeMap::new(),
            scanned: Arc::default(),
            scanned_at: Instant::default(),
            scan: true,
            dirty: BTreeSet::new(),
            timers: Timers::default(),
            votes_expire_at: None,
            proposing: BTreeMap::new(),
            awaited: BTreeMap::new(),
            held_until: BTreeMap::new(),
            requests: BTreeMap::new(),
            connections: OrderConnections::default(),
            hand_over: LeadershipTransfer::No,
            work: PlannedWorkReconciler::new(now),
            actions: Vec::new(),
        }
    }

    /// Takes the pending actions, in the order in which they must be carried out.
    pub fn take_actions(&mut self) -> Vec<LeaderAction<R>> {
        std::mem::take(&mut self.actions)
    }

    /// Schedules groups for replanning because their sightings, votes or refused commands have
    /// changed.
    pub fn mark_dirty(&mut self, groups: impl IntoIterator<Item = GroupId>) {
        self.dirty.extend(groups);
    }

    /// Notifies the engine that this node has applied the log up to revision `applied`.
    pub fn on_log_applied(&mut self, applied: Revision) {
        self.scan = true;
        let arrived = self.awaited.iter().filter(|(_, awaited)| **awaited <= applied);
        self.dirty.extend(arrived.map(|(id, _)| *id));
        self.awaited.retain(|_, awaited| *awaited > applied);
    }

    /// Takes the groups that must be planned now, because they are dirty or their timer has
    /// expired.
    pub fn take_due(&mut self, state: &Arc<State>, votes: &mut VoteTable, now: Instant) -> BTreeSet<GroupId> {
        if self.scan && self.scanned_at.plus(SCAN_EVERY_MS) <= now {
            self.look_for_changes(state);
            (self.scan, self.scanned_at) = (false, now);
        }
        self.dirty.extend(self.timers.take_due(now));
        self.dirty.extend(votes.expire(now));
        self.votes_expire_at = votes.next_expiry(now);
        match self.hand_over {
            LeadershipTransfer::No => std::mem::take(&mut self.dirty),
            LeadershipTransfer::Wanted(_) | LeadershipTransfer::Offered => BTreeSet::new(),
        }
    }

    /// Marks the groups that changed in the log as dirty. Marks all groups if the electorate
    /// changed, or whether the cluster may send orders.
    fn look_for_changes(&mut self, state: &Arc<State>) {
        let changed = state.groups_changed_since(&self.scanned);
        self.dirty.extend(changed.map(|(id, _)| id));
        self.dirty.extend(state.memberships_changed_since(&self.scanned));
        let may_act_again = state.header().standing != self.scanned.header().standing;
        if may_act_again || !state.electorate().eq(self.scanned.electorate()) {
            self.dirty.extend(state.groups().map(|group| group.id));
        }
        self.scanned = state.clone();
    }

    /// Returns when the engine must run again if no event arrives first.
    pub fn wake_at(&self, now: Instant) -> Instant {
        let scan_at = self.scan.then(|| self.scanned_at.plus(SCAN_EVERY_MS));
        let has_news = self.hand_over == LeadershipTransfer::No && !self.dirty.is_empty();
        let work_at = self.work.next_poll_at(&self.scanned);
        let moments = [self.timers.next(), self.votes_expire_at, scan_at, work_at];
        let wake_at = moments.into_iter().flatten().chain(has_news.then_some(now)).min();
        let latest = now.next_multiple_of(SLEEP_MS_MAX);
        wake_at.map_or(latest, |at| at.min(latest)).max(now.plus(1))
    }

    /// Returns the group if it can be planned now. Forgets a group that was removed.
    pub fn ready(&mut self, id: GroupId, state: &State, now: Instant) -> Option<Arc<Group>> {
        self.timers.set(id, None);
        let Some(group) = state.group(id) else {
            self.forget(id);
            return None;
        };
        if self.proposing.contains_key(&id) || self.awaited.contains_key(&id) {
            // The group is planned again once its pending proposal has been applied or has failed.
            return None;
        }
        if let Some(held) = self.held_until.remove(&id).filter(|held| now < *held) {
            self.held_until.insert(id, held);
            self.timers.set(id, Some(held));
            return None;
        }
        Some(state.as_managed(group))
    }

    fn forget(&mut self, id: GroupId) {
        self.planner_states.remove(&id);
        self.awaited.remove(&id);
        self.held_until.remove(&id);
        self.connections.close_all_of(id, &mut self.actions);
        for request in self.requests.remove(&id).unwrap_or_default() {
            if let Some(reply) = request.reply {
                self.refuse(reply, WriteError::NoSuchGroup);
            }
        }
    }
}

/// Planning of one group.
impl<R> LeaderEngine<R> {
    /// Plans a group that is [`ready`](Self::ready), and starts the plan's actions. `input` holds
    /// the group's observations. `note` is shown the plan, and cannot affect it.
    pub fn plan(
        &mut self,
        group: &Arc<Group>,
        input: &PlannerInput<'_>,
        now: Instant,
        note: impl FnOnce(&PlanContext<'_>),
    ) {
        let id = group.id;
        let mut memory = self.planner_states.remove(&id).unwrap_or_else(|| Box::new(PlannerState::new(self.since)));
        for address in self.connections.close_outdated(group, &mut self.actions) {
            memory.link_closed(address);
        }
        let held_back_before = memory.blocked_since();
        memory.observe(input, now);
        for request in self.requests.get(&id).into_iter().flatten() {
            if let Some(process) = request.start.as_ref().and_then(|report| report.ended.as_ref()) {
                memory.on_exit_reported(process, group);
            }
        }
        let (mut plan, request) = self.decide(input, &memory, now);
        note(&PlanContext {
            planner_state: &memory,
            previously_blocked_since: held_back_before,
            options: request.as_ref().map(|request| request.options),
            is_planned_work: request.as_ref().is_some_and(|request| request.reply.is_none()),
            plan: &plan,
            now,
        });
        memory.on_plan_started(input, &plan, now);
        let at_rest = memory.is_idle();
        let wanted = |address| memory.has_link(address);
        let closed = self.connections.close_idle(id, at_rest, now, wanted, &mut self.actions);
        closed.into_iter().for_each(|address| memory.link_closed(address));
        let idle_at = self.connections.next_end(id, at_rest);
        self.planner_states.insert(id, memory);
        add_reason(&mut plan, request.as_ref());
        self.start(group, plan.actions, request, now);
        let wake_at = plan.wake_at.into_iter().chain(idle_at).min();
        self.timers.set(id, wake_at.map(|at| at.max(now.plus(1))));
    }

    /// Plans the first queued failover request that can be granted, or else runs the automatic
    /// planner.
    fn decide(
        &mut self,
        input: &PlannerInput<'_>,
        memory: &PlannerState,
        now: Instant,
    ) -> (FailoverPlan, Option<FailoverRequest<R>>) {
        while let Some(mut request) = self.next_request(input.group.id) {
            let mut case = Case::Requested;
            let role = match request.start.as_ref().map(|report| planner::plan_start(input, memory, report, now)) {
                None => None,
                Some(StartStep::Reply(role)) => Some(role),
                Some(StartStep::RefreshInfo) => {
                    self.actions.push(LeaderAction::RefreshInfo(input.group.id));
                    Some(StartRole::wait("the leader is querying the replicas"))
                }
                Some(StartStep::FailOver(options, why)) => {
                    (request.options, case) = (options, why);
                    None
                }
            };
            if let Some(role) = role {
                self.actions.extend(request.reply.map(|reply| LeaderAction::Tell { reply, role }));
                continue;
            }
            match plan_manual_failover(input, memory, request.options, now) {
                Ok(actions) => {
                    let plan = FailoverPlan { actions, cases: vec![case], ..FailoverPlan::default() };
                    return (plan, Some(request));
                }
                Err(refusal) => match (requests::refused(refusal), request.reply) {
                    (why, Some(reply)) => self.refuse(reply, why),
                    (why, None) => self.work.on_move_refused(input.group.id, requests::in_words(&why), now),
                },
            }
        }
        (planner::plan(input, memory, now), None)
    }

    fn next_request(&mut self, id: GroupId) -> Option<FailoverRequest<R>> {
        let requests = self.requests.get_mut(&id)?;
        let request = requests.pop_front();
        if requests.is_empty() {
            self.requests.remove(&id);
        }
        request
    }

    fn start(
        &mut self,
        group: &Arc<Group>,
        actions: Vec<Action>,
        mut request: Option<FailoverRequest<R>>,
        now: Instant,
    ) {
        let id = group.id;
        for action in actions {
            match action {
                Action::Propose(command) => {
                    self.actions.push(LeaderAction::Propose { group: group.clone(), command: command.clone() });
                    let request = request.take();
                    self.proposing.insert(id, Proposal { command, request });
                }
                Action::Order { address, run_id, order } => {
                    let job = ConnectionJob::Order { run_id, order };
                    if !self.connections.enqueue((id, address), job, &mut self.actions) {
                        self.order_lost(id, address, now);
                    }
                }
                Action::OpenLink(address) => {
                    if self.connections.open(group, address, now, &mut self.actions) {
                        self.order_lost(id, address, now);
                    }
                }
                Action::ReadInfo(address) => {
                    self.connections.enqueue((id, address), ConnectionJob::Read, &mut self.actions);
                }
                Action::ResolveHost { host, port, known } => {
                    self.actions.push(LeaderAction::Look { group: group.clone(), host, port, known })
                }
                Action::RefreshInfo => self.actions.push(LeaderAction::RefreshInfo(id)),
                Action::HandOver(node) => self.hand_over = LeadershipTransfer::Wanted(node),
            }
        }
    }

    /// Reports an order's outcome as unknown, because the connection that it was planned on is
    /// gone.
    fn order_lost(&mut self, id: GroupId, address: Address, now: Instant) {
        if let Some(memory) = self.planner_states.get_mut(&id) {
            memory.on_order_reply(address, Err(OrderFailure::Unknown), now);
        }
        self.dirty.insert(id);
    }
}

/// Results of actions.
impl<R> LeaderEngine<R> {
    /// Returns the command that is currently being proposed for a group.
    pub fn proposing(&self, id: GroupId) -> Option<&Command> {
        self.proposing.get(&id).map(|proposal| &proposal.command)
    }

    /// Returns the reply handle of the operator whose request a group's pending proposal carries
    /// out.
    pub fn requester(&self, id: GroupId) -> Option<&R> {
        self.proposing.get(&id)?.request.as_ref()?.reply.as_ref()
    }

    /// Handles the result of a proposal. `applied` is the revision up to which this node has
    /// applied the log.
    pub fn on_proposal_result(
        &mut self,
        id: GroupId,
        result: Result<WriteReply, WriteError>,
        applied: Revision,
        now: Instant,
    ) {
        let Some(proposal) = self.proposing.remove(&id) else {
            return;
        };
        self.dirty.insert(id);
        if let Ok(reply) = &result {
            self.note_pause(id, &proposal.command, reply, now);
        }
        if let Ok(WriteReply::Outcome { revision, .. }) = &result
            && *revision > applied
        {
            self.awaited.insert(id, *revision);
        }
        let pause_ms = match &result {
            Ok(reply) => reply.rejection().map(|why| match why {
                Rejection::Moved => MOVED_PROPOSAL_MS,
                _ => FAILED_PROPOSAL_MS,
            }),
            Err(_) => Some(FAILED_PROPOSAL_MS),
        };
        if let Some(pause_ms) = pause_ms {
            if let Some(memory) = self.planner_states.get_mut(&id) {
                memory.proposal_failed();
            }
            self.held_until.insert(id, now.plus(pause_ms));
        }
        let Some(FailoverRequest { options, start, reply: Some(reply), operation }) = proposal.request else {
            // No client awaits a reply, and planned work retries on its next poll.
            return;
        };
        let only_recorded = matches!(proposal.command, Command::Learn { .. }) && pause_ms.is_none();
        match requests::answer(result).filter(|_| !only_recorded) {
            Some(result) => self.actions.push(LeaderAction::Answer { reply, result }),
            None => {
                let reply = Some(reply);
                let request = FailoverRequest { options, start, reply, operation };
                self.requests.entry(id).or_default().push_front(request);
            }
        }
    }

    /// Handles the result of opening an order connection, or of a job on one.
    pub fn on_job_done(&mut self, id: ConnectionId, news: ConnectionEvent, owner: ConnectionOwner, now: Instant) {
        let all = self.connections.done(id, news, owner, now, &mut self.actions);
        let Some(memory) = self.planner_states.get_mut(&id.group) else {
            // The group was removed meanwhile.
            return self.connections.close_all_of(id.group, &mut self.actions);
        };
        for news in all {
            match news {
                ConnectionEvent::Opened(result) => memory.link_opened(id.address, result, now),
                ConnectionEvent::Read(result) => memory.info_read(id.address, result, now),
                ConnectionEvent::Answered(result) => memory.on_order_reply(id.address, result, now),
            }
            self.dirty.insert(id.group);
        }
    }

    /// Handles the result of resolving a host name; `found` is `None` on failure. Returns whether
    /// it differs from the previous result.
    pub fn on_host_resolved(
        &mut self,
        id: GroupId,
        host: &Host,
        port: u16,
        found: Option<ResolvedHost>,
        now: Instant,
    ) -> bool {
        let Some(memory) = self.planner_states.get_mut(&id) else {
            return false;
        };
        self.dirty.insert(id);
        memory.on_host_resolved(host, port, found, now)
    }
}

/// Operator requests, and the end of leadership.
impl<R> LeaderEngine<R> {
    /// Queues a `SENTINEL FAILOVER` request. `group` is `None` if no group has the requested name.
    pub fn failover(&mut self, group: Option<GroupId>, options: FailoverOptions, reply: R) {
        self.enqueue(group, options, None, reply);
    }

    /// Handles `CFG START`: tells an instance its role, or replaces a primary that would start with less data than a replica has.
    pub fn start_instance(&mut self, group: Option<GroupId>, report: StartReport, reply: R) {
        self.enqueue(group, FailoverOptions::default(), Some(report), reply);
    }

    fn enqueue(&mut self, group: Option<GroupId>, options: FailoverOptions, start: Option<StartReport>, reply: R) {
        let Some(id) = group else {
            return self.refuse(reply, WriteError::NoSuchGroup);
        };
        let reply = Some(reply);
        let request = FailoverRequest { options, start, reply, operation: None };
        self.requests.entry(id).or_default().push_back(request);
        self.dirty.insert(id);
    }

    fn refuse(&mut self, reply: R, why: WriteError) {
        self.actions.push(LeaderAction::Refuse { reply, why });
    }

    /// Handles `CFG EXPLAIN`: describes a group as the next plan would evaluate it.
    pub fn explain(&self, input: &PlannerInput<'_>, voices: &VerdictsByNode, now: Instant) -> Vec<String> {
        let known = self.planner_states.get(&input.group.id).cloned();
        let mut memory = known.unwrap_or_else(|| Box::new(PlannerState::new(self.since)));
        memory.observe(input, now);
        planner::explain(input, &memory, Some(voices), now)
    }

    /// Returns the planner's state for a group.
    pub fn planner_state(&self, id: GroupId) -> Option<&PlannerState> {
        self.planner_states.get(&id).map(Box::as_ref)
    }

    /// Whether any order is in flight or queued.
    pub fn has_orders(&self) -> bool {
        self.connections.have_orders()
    }

    /// Returns the node that leadership will be transferred to once no order is in flight.
    pub fn successor(&self) -> Option<NodeId> {
        match self.hand_over {
            LeadershipTransfer::Wanted(node) => Some(node),
            LeadershipTransfer::No | LeadershipTransfer::Offered => None,
        }
    }

    /// *Leadership follows reach*: returns the node to offer leadership to now. The driver first
    /// closes all order connections, and calls [`resume_leadership`](Self::resume_leadership) if this node remains
    /// the leader anyway.
    pub fn hand_over(&mut self, now: Instant) -> Option<NodeId> {
        let to = self.successor().filter(|_| !self.has_orders())?;
        self.hand_over = LeadershipTransfer::Offered;
        self.connections.clear();
        for memory in self.planner_states.values_mut() {
            memory.leadership_offered(now);
        }
        Some(to)
    }

    /// Resumes planning after an offer of leadership has timed out without a transfer.
    pub fn resume_leadership(&mut self) {
        self.hand_over = LeadershipTransfer::No;
        self.dirty.extend(self.planner_states.keys());
    }

    /// Consumes the engine when leadership ends. Returns the error replies for the operators that
    /// are still waiting.
    pub fn leave(self) -> impl Iterator<Item = (R, WriteError)> {
        let waiting = self.requests.into_values().flatten();
        let proposed = self.proposing.into_values().filter_map(|proposal| proposal.request);
        let waiting = waiting.filter_map(|request| Some((request.reply?, WriteError::NoLeader)));
        waiting.chain(proposed.filter_map(|request| Some((request.reply?, WriteError::Unknown))))
    }
}

/// The engine's side of planned work: requests switchovers as an operator would, and commits
/// progress.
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
                PlannedStep::Part { group, to, twin } => {
                    let options = FailoverOptions {
                        coordinated: true,
                        to: Some(to),
                        twin: Some(twin),
                        ..FailoverOptions::default()
                    };
                    let operation = state.group(group).map(|group| MoveCause::Split.describe(state, group, to));
                    self.ask_for(group, options, operation);
                }
                PlannedStep::Move { group, to, write_loss, cause } => {
                    let coordinated = !write_loss && !defects::is_on(Mutation::PlannedMoveLosesWrites);
                    let options = FailoverOptions { coordinated, to: Some(to), ..FailoverOptions::default() };
                    let operation = state.group(group).map(|group| cause.describe(state, group, to));
                    self.ask_for(group, options, operation);
                }
                PlannedStep::Clean(order) => self.actions.push(LeaderAction::Clean(order)),
                PlannedStep::Commit(command) => self.actions.push(LeaderAction::Commit(command)),
                PlannedStep::Visit(visit) => self.actions.push(LeaderAction::Visit(visit)),
                PlannedStep::Refresh(group) => self.actions.push(LeaderAction::RefreshInfo(group)),
            }
        }
        true
    }

    fn ask_for(&mut self, group: GroupId, options: FailoverOptions, operation: Option<String>) {
        let request = FailoverRequest { options, start: None, reply: None, operation };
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
    fn note_pause(&mut self, id: GroupId, command: &Command, reply: &WriteReply, now: Instant) {
        let moves = matches!(command, Command::CompletePromotion { .. } | Command::CompleteSplit { .. });
        let memory = self.planner_states.get(&id).filter(|_| moves && reply.is_done());
        if let Some(since) = memory.and_then(|memory| memory.writes_paused_since()) {
            self.work.on_moved(id, now.since(since));
        }
    }
}
