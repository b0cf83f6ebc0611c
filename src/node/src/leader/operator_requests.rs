//! Requests that only the leader can handle, such as `SENTINEL FAILOVER`, `SENTINEL RESET` and vote
//! reports.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cfgserver_io::lock;
use cfgserver_leader::conversations;
use cfgserver_leader::leadership::ResetRequest;
use cfgserver_model::{GroupId, GroupName, NodeId, RequestedBy, StartReport};
use cfgserver_protocol::{
    FailoverOptions, FleetRequest, MissingReport, MonitorByHostName, PasswordRequest, PlannedRequest, RunReport,
    SettingsQuery, VoteAck, VoteReport, WriteError, WriteReply,
};
use cfgserver_raft::consensus::{LeaderApi, PreflightFuture, WriteFuture};
use cfgserver_state::Command;
use cfgserver_state::keepers::KeeperRequest;
use cfgserver_state::proxies::ProxyRequest;
use tokio::sync::{mpsc, oneshot};

use crate::leader::queue::LeaderRequestQueue;
use crate::leader::{LeaderState, keepers, proxies};

/// Maximum number of operator requests queued on the leader. More than this indicates a runaway
/// script and is rejected.
pub(super) const OPERATOR_REQUESTS_MAX: usize = 1024;

/// An operator's request to the leader about one group.
pub(super) struct OperatorRequest {
    pub(super) name: GroupName,
    pub(super) kind: OperatorRequestKind,
    pub(super) reply: OperatorResponder,
}

/// The operation that an operator requests for a group.
pub(super) enum OperatorRequestKind {
    /// `SENTINEL FAILOVER`: answered when the failover's first log entry commits.
    Failover(FailoverOptions),
    /// `CFG START`: answered with the next plan of the group.
    Start(StartReport),
    /// `CFG EXPLAIN`: answered immediately.
    Explain,
    /// `CFG CHANGES RESUME`: lets the next planned move start without waiting.
    Resume,
}

/// Reply channel for an operator's request, with the operator's identity.
#[derive(Debug)]
pub(super) struct OperatorResponder {
    sender: oneshot::Sender<Result<WriteReply, WriteError>>,
    by: RequestedBy,
}

impl OperatorResponder {
    /// Returns the operator who made the request.
    pub(super) fn by(&self) -> RequestedBy {
        self.by.clone()
    }

    pub(super) fn send(self, result: Result<WriteReply, WriteError>) {
        // A client that disconnected needs no answer.
        _ = self.sender.send(result);
    }
}

/// The node's `LeaderApi`: answers leader-only requests or queues them for the responsible task.
pub(super) struct LeaderRequestHandler {
    pub(super) shared: Arc<LeaderState>,
    pub(super) group_requests: mpsc::Sender<OperatorRequest>,
    pub(super) fleets: LeaderRequestQueue<FleetRequest>,
    pub(super) drains: LeaderRequestQueue<PlannedRequest>,
    pub(super) queries: LeaderRequestQueue<SettingsQuery>,
    pub(super) passwords: LeaderRequestQueue<PasswordRequest>,
}

impl LeaderRequestHandler {
    fn ask(&self, name: GroupName, wanted: OperatorRequestKind, by: RequestedBy) -> WriteFuture {
        ask(&self.group_requests, name, wanted, by)
    }
}

fn ask(
    asks: &mpsc::Sender<OperatorRequest>,
    name: GroupName,
    wanted: OperatorRequestKind,
    by: RequestedBy,
) -> WriteFuture {
    let (sender, replied) = oneshot::channel();
    let reply = OperatorResponder { sender, by };
    let sent = asks.try_send(OperatorRequest { name, kind: wanted, reply });
    Box::pin(async move {
        if sent.is_err() {
            return Err(WriteError::Refused("too many failovers are being asked for".to_owned()));
        }
        // A dropped sender means that leadership was lost during the proposal, so its outcome is unknown.
        replied.await.unwrap_or(Err(WriteError::Unknown))
    })
}

impl LeaderApi for LeaderRequestHandler {
    fn failover(&self, name: GroupName, wish: FailoverOptions, by: RequestedBy) -> WriteFuture {
        if !wish.allow_old_data {
            return self.ask(name, OperatorRequestKind::Failover(wish), by);
        }
        let (shared, asks) = (self.shared.clone(), self.group_requests.clone());
        Box::pin(async move {
            match conversations::fail_over_to_former_primary(shared.as_ref(), &name, wish, by.clone()).await {
                Some(result) => result,
                None => ask(&asks, name, OperatorRequestKind::Failover(wish), by).await,
            }
        })
    }

    fn start_instance(&self, name: GroupName, report: StartReport, by: RequestedBy) -> WriteFuture {
        let shared = self.shared.clone();
        let role = self.ask(name.clone(), OperatorRequestKind::Start(report), by);
        Box::pin(async move {
            let role = role.await?;
            conversations::record_supervised(shared.as_ref(), &name).await;
            Ok(role)
        })
    }

    fn run_report(&self, name: &GroupName, report: &RunReport) -> WriteFuture {
        conversations::receive_run_report(self.shared.as_ref(), name, report);
        Box::pin(async { Ok(WriteReply::Accepted) })
    }

    fn passwords(&self, request: PasswordRequest, by: RequestedBy) -> WriteFuture {
        self.passwords.submit(request, by)
    }

    fn explain(&self, name: GroupName) -> WriteFuture {
        self.ask(name, OperatorRequestKind::Explain, None)
    }

    fn reset(&self, pattern: Vec<u8>, by: RequestedBy) -> WriteFuture {
        let shared = self.shared.clone();
        Box::pin(async move { reset(&shared, ResetRequest::new(pattern), by).await })
    }

    fn monitor(&self, wanted: MonitorByHostName, by: RequestedBy) -> WriteFuture {
        let shared = self.shared.clone();
        Box::pin(async move { conversations::monitor(shared.as_ref(), wanted, by).await })
    }

    fn fleet(&self, request: FleetRequest, by: RequestedBy) -> WriteFuture {
        if request.admission {
            // Many `group add` at once would overflow the queue of fleet files.
            let shared = self.shared.clone();
            return Box::pin(async move { conversations::admit_groups(shared.as_ref(), &request).await });
        }
        self.fleets.submit(request, by)
    }

    fn planned(&self, request: PlannedRequest, by: RequestedBy) -> WriteFuture {
        if request == PlannedRequest::Status {
            let seen = lock(&self.shared.planned).clone();
            let (board, state) = (&self.shared.board, self.shared.board.state());
            let status = seen.updated(&state, self.shared.clock.wall());
            let status = status.with_snapshots(&state, &|name| lock(&board.redis_clusters).snapshot(name));
            let status = status.with_merges(&lock(&self.shared.merges), self.shared.now());
            return Box::pin(async move { WriteReply::document(&status) });
        }
        if let PlannedRequest::Missing(MissingReport { node, missing }) = request {
            let mut known = lock(&self.shared.board.redis_clusters);
            known.reports.put(node, missing, self.shared.now());
            return Box::pin(async { Ok(WriteReply::Accepted) });
        }
        self.drains.submit(request, by)
    }

    fn may_manage(&self, group: GroupName) -> PreflightFuture {
        let shared = self.shared.clone();
        Box::pin(async move { conversations::check_no_foreign_sentinels(shared.as_ref(), &group).await })
    }

    fn may_monitor(&self, command: Command) -> PreflightFuture {
        let shared = self.shared.clone();
        Box::pin(async move { conversations::check_monitor(shared.as_ref(), &command).await })
    }

    fn resumed(&self, group: GroupId) {
        if let Some(group) = self.shared.board.state().group(group) {
            // No client waits for the reply. If the queue is full, the move is retried later.
            drop(self.ask(group.name.clone(), OperatorRequestKind::Resume, None));
        }
    }

    fn proxies(&self, request: ProxyRequest) -> WriteFuture {
        let answer = proxies::answer(&self.shared, request);
        Box::pin(async move { answer })
    }

    fn keepers(&self, request: KeeperRequest) -> WriteFuture {
        let answer = keepers::answer(&self.shared, request);
        Box::pin(async { answer })
    }

    fn redis_settings(&self, query: SettingsQuery) -> WriteFuture {
        self.queries.submit(query, None)
    }

    fn votes(&self, from: NodeId, report: VoteReport) -> VoteAck {
        let leading = *self.shared.proposals.leadership().borrow();
        if !leading.is_leader {
            return VoteAck::NotLeader;
        }
        let now = self.shared.now();
        let (ack, changed) = self.shared.votes().of(leading.term).receive(from, &report, now);
        for group in changed {
            self.shared.board.mark_dirty(group);
        }
        ack
    }

    fn orders_under_way(&self) -> usize {
        self.shared.orders.load(Ordering::SeqCst)
    }
}

async fn reset(shared: &LeaderState, mut reset: ResetRequest, by: RequestedBy) -> Result<WriteReply, WriteError> {
    loop {
        if !shared.proposals.leadership().borrow().is_leader {
            return Err(WriteError::NoLeader);
        }
        let state = shared.board.state();
        let (times, now) = (state.times(shared.clock.times()), shared.now());
        let command = reset.plan(&state, |group| shared.board.sightings(group), shared.node, times, now)?;
        if let Some(result) = ResetRequest::answer(shared.proposals.propose(command, by.clone()).await) {
            return result;
        }
    }
}
