//! The event loop that drives the leader engine for one Raft term.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_failover::planner::PlannerInput;
use cfgserver_io::watchdog::Pulse;
use cfgserver_io::{lock, watch};
use cfgserver_leader::conversations::{JobDone, LeaderObservations, OrderConnection, ScanConnection};
use cfgserver_leader::leadership::{ConnectionId, LeaderEngine};
use cfgserver_model::{GroupId, NodeId, Term};
use cfgserver_protocol::WriteError;
use cfgserver_raft::consensus::Leadership;
use cfgserver_state::sentinel;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc;

use crate::leader::act::{FinishedCleanupBatch, FinishedHostLookup, FinishedProposal, FinishedVisit};
use crate::leader::operator_requests::{OperatorRequest, OperatorRequestKind, OperatorResponder};
use crate::leader::{LeaderState, plan_log};

/// Timeout for this node to step down after a leadership transfer.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a leadership transfer waits for in-flight key deletions. Short, because a failover may
/// depend on the transfer.
const CLEANUP_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// The leader's engine and in-flight operations for one term.
pub(super) struct Leader {
    pub(super) shared: Arc<LeaderState>,
    pub(super) term: Term,
    pub(super) engine: LeaderEngine<OperatorResponder>,
    /// Warnings that were already logged and still apply.
    warned: BTreeMap<GroupId, Vec<String>>,
    /// Order connections without a running job.
    pub(super) idle: BTreeMap<ConnectionId, Box<dyn OrderConnection>>,
    /// Running jobs, each owning its order connection.
    pub(super) jobs: FuturesUnordered<BoxFuture<'static, JobDone>>,
    pub(super) proposals: FuturesUnordered<BoxFuture<'static, FinishedProposal>>,
    /// Host names that are being resolved.
    pub(super) lookups: FuturesUnordered<BoxFuture<'static, FinishedHostLookup>>,
    /// In-flight operations on instances that are not group members.
    pub(super) visits: FuturesUnordered<BoxFuture<'static, FinishedVisit>>,
    /// In-flight batches of key cleanup for split groups.
    pub(super) cleaning: FuturesUnordered<BoxFuture<'static, FinishedCleanupBatch>>,
    /// Connections kept for the next cleanup batch of each group.
    pub(super) cleaners: BTreeMap<GroupId, ScanConnection>,
}

impl Leader {
    pub(super) fn new(shared: Arc<LeaderState>, term: Term) -> Self {
        Self {
            term,
            engine: LeaderEngine::new(shared.now()),
            warned: BTreeMap::new(),
            idle: BTreeMap::new(),
            jobs: FuturesUnordered::new(),
            proposals: FuturesUnordered::new(),
            lookups: FuturesUnordered::new(),
            visits: FuturesUnordered::new(),
            cleaning: FuturesUnordered::new(),
            cleaners: BTreeMap::new(),
            shared,
        }
    }

    /// Runs the event loop until this node loses leadership.
    pub(super) async fn lead(
        mut self,
        leadership: &mut watch::Receiver<Leadership>,
        asked: &mut mpsc::Receiver<OperatorRequest>,
        pulse: &Pulse,
    ) {
        tracing::info!(target: "cfgserver::control", term = self.term, "leading");
        let mut revision = self.shared.board.watch_revision();
        while self.still_leads(leadership) {
            pulse.beat();
            self.plan_due();
            if let Some(to) = self.engine.hand_over(self.shared.now()) {
                pulse.beat_during(self.hand_over(to, leadership)).await;
                continue;
            }
            let wake_at = self.engine.wake_at(self.shared.now());
            let clock = self.shared.clock;
            let board = self.shared.board.clone();
            tokio::select! {
                biased;
                () = pulse.due() => {}
                changed = leadership.changed() => if changed.is_err() { break },
                changed = revision.changed() => match changed {
                    Ok(()) => self.engine.on_log_applied(board.state().revision()),
                    Err(_) => break,
                },
                request = asked.recv() => match request {
                    Some(request) => self.asked(request),
                    None => break,
                },
                Some(done) = self.jobs.next() => self.job_done(done),
                Some(proposed) = self.proposals.next() => self.proposal_done(proposed),
                Some(looked) = self.lookups.next() => self.host_lookup_done(looked),
                Some(visited) = self.visits.next() => self.visit_done(visited),
                Some(done) = self.cleaning.next() => self.cleanup_batch_done(done),
                () = board.dirty_notified() => {}
                () = clock.sleep_until(wake_at) => {}
            }
            self.drain();
            self.act();
        }
        self.leave();
    }

    fn still_leads(&self, leadership: &mut watch::Receiver<Leadership>) -> bool {
        let now = *leadership.borrow_and_update();
        now.is_leader && now.term == self.term
    }

    /// Handles all results that are already available, so that a burst is planned in one pass.
    fn drain(&mut self) {
        while let Some(Some(done)) = self.jobs.next().now_or_never() {
            self.job_done(done);
        }
        while let Some(Some(proposed)) = self.proposals.next().now_or_never() {
            self.proposal_done(proposed);
        }
        while let Some(Some(looked)) = self.lookups.next().now_or_never() {
            self.host_lookup_done(looked);
        }
    }

    fn plan_due(&mut self) {
        let (state, now) = (self.shared.board.state(), self.shared.now());
        self.engine.mark_dirty(self.shared.board.take_dirty());
        self.plan_work();
        let due = self.engine.take_due(&state, self.shared.votes().of(self.term), now);
        for id in due {
            self.plan(id);
        }
        self.act();
    }

    fn plan(&mut self, id: GroupId) {
        let LeaderState { board, clock, node, .. } = &*self.shared;
        let (state, now) = (board.state(), clock.now());
        let Some(group) = self.engine.ready(id, &state, now) else {
            if state.group(id).is_none() {
                self.warned.remove(&id);
            }
            return;
        };
        let tally = self.shared.votes().of(self.term).tally(&group.vote_key(), state.electorate(), now);
        let input = PlannerInput {
            group: &group,
            sightings: &board.sightings(id),
            tally: &tally,
            fleet: state.as_ref(),
            node: *node,
            times: state.times(clock.times()),
        };
        let warned = self.warned.entry(id).or_default();
        self.engine.plan(&group, &input, now, |planned| {
            plan_log::maintenance(&input, planned);
            let warnings = sentinel::warnings(&group, state.electorate().count(), board.as_ref());
            plan_log::warnings(&group, warned, warnings);
            plan_log::plan(&input, planned);
        });
    }

    fn plan_work(&mut self) {
        let state = self.shared.board.state();
        if state.splits().next().is_none() {
            self.cleaners.clear();
        }
        let seen = LeaderObservations::new(self.shared.as_ref(), self.term, &state);
        let times = state.times(self.shared.clock.times());
        if self.engine.plan_work(&state, &seen, times, seen.now) {
            *lock(&self.shared.planned) = self.engine.planned_status(&state);
        }
    }

    fn asked(&mut self, request: OperatorRequest) {
        let OperatorRequest { name, kind: wanted, reply } = request;
        let state = self.shared.board.state();
        let group = state.group_named(name.as_str());
        match wanted {
            OperatorRequestKind::Failover(_) if state.is_observe_only() => {
                let why =
                    format!("This cluster {}. Activate it with: cfgserver maintenance resume", state.header().standing);
                self.refuse(reply, WriteError::Refused(why));
            }
            OperatorRequestKind::Failover(options) => self.engine.failover(group.map(|group| group.id), options, reply),
            OperatorRequestKind::Start(report) => {
                self.engine.start_instance(group.map(|group| group.id), report, reply)
            }
            OperatorRequestKind::Explain => match group {
                Some(group) => self.explain(group, reply),
                None => self.refuse(reply, WriteError::NoSuchGroup),
            },
            OperatorRequestKind::Resume => {
                if let Some(group) = group {
                    self.engine.on_work_resumed(&state, group.id);
                }
            }
        }
    }

    /// Transfers leadership to a node with better connectivity (*Leadership follows reach*). No
    /// order may be in flight.
    async fn hand_over(&mut self, to: NodeId, leadership: &mut watch::Receiver<Leadership>) {
        self.idle.clear();
        self.jobs.clear();
        self.visits.clear();
        let replies = async { while self.cleaning.next().await.is_some() {} };
        _ = tokio::time::timeout(CLEANUP_DRAIN_TIMEOUT, replies).await.is_ok();
        self.cleaning.clear();
        self.cleaners.clear();
        tracing::info!(target: "cfgserver::control", to, "transferring leadership to a node that can reach more instances");
        match self.shared.proposals.hand_over(to).await {
            Ok(()) => {
                let left = leadership.wait_for(|now| !now.is_leader);
                _ = tokio::time::timeout(STEP_DOWN_TIMEOUT, left).await.is_ok();
            }
            Err(error) => {
                tracing::warn!(target: "cfgserver::control", to, %error, "leadership transfer failed");
            }
        }
        self.engine.resume_leadership();
    }

    fn leave(self) {
        tracing::info!(target: "cfgserver::control", term = self.term, "no longer the leader");
        for (reply, why) in self.engine.leave() {
            reply.send(Err(why));
        }
    }
}
