//! Background tasks that run the leader's longer conversations, so that none of them delays a
//! failover.
//!
//! The conversations themselves are in `cfgserver_leader::conversations`.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::{lock, watch};
use cfgserver_leader::conversations::{self, LeaderContext, OtherClusterSearch};
use cfgserver_model::Term;
use cfgserver_protocol::{FleetRequest, PasswordRequest, PlannedRequest, SettingsQuery, WriteError, WriteReply};
use cfgserver_raft::consensus::Leadership;
use tokio::sync::{mpsc, oneshot};

use crate::leader::LeaderState;
use crate::leader::queue::{QueuedLeaderRequest, WAITING_MAX};

/// Interval at which former primaries are polled for their remaining clients.
const CLIENT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Executes planned-work requests sequentially.
pub(super) async fn plan_work(
    shared: Arc<LeaderState>,
    mut asked: mpsc::Receiver<QueuedLeaderRequest<PlannedRequest>>,
) {
    while let Some(QueuedLeaderRequest { request, by, reply }) = asked.recv().await {
        // A client that disconnected needs no answer.
        _ = reply.send(conversations::handle_planned_request(shared.as_ref(), &request, by).await);
    }
}

/// Executes `CFG PLAN` and `CFG APPLY` requests sequentially.
pub(super) async fn apply_fleets(
    shared: Arc<LeaderState>,
    mut asked: mpsc::Receiver<QueuedLeaderRequest<FleetRequest>>,
) {
    while let Some(QueuedLeaderRequest { request, by, reply }) = asked.recv().await {
        _ = reply.send(conversations::apply_fleet(shared.as_ref(), &request, by).await);
    }
}

/// Executes `CFG PASSWORD` requests sequentially.
pub(super) async fn change_passwords(
    shared: Arc<LeaderState>,
    mut asked: mpsc::Receiver<QueuedLeaderRequest<PasswordRequest>>,
) {
    while let Some(QueuedLeaderRequest { request, by, reply }) = asked.recv().await {
        _ = reply.send(conversations::handle_password_request(shared.as_ref(), &request, by).await);
    }
}

pub(super) async fn keep_credentials(shared: Arc<LeaderState>) {
    let mut leadership = shared.proposals.leadership();
    while let Some(term) = next_term(&mut leadership).await {
        conversations::keep_credentials(shared.as_ref(), term).await;
    }
}

pub(super) async fn keep_instance_notes(shared: Arc<LeaderState>) {
    let mut leadership = shared.proposals.leadership();
    while let Some(term) = next_term(&mut leadership).await {
        conversations::keep_instance_notes(shared.as_ref(), term).await;
    }
}

/// Polls former primaries for clients that are still connected.
pub(super) async fn watch_former_clients(shared: Arc<LeaderState>) {
    loop {
        shared.clock.sleep_until_tick(CLIENT_POLL_INTERVAL).await;
        conversations::poll_former_clients(shared.as_ref()).await;
    }
}

/// Resolves the nodes' host names when a drain begins, for its last check of the majority. Runs on every node, because
/// draining the leader's host changes the leader.
pub(super) async fn resolve_nodes(shared: Arc<LeaderState>) {
    let mut revision = shared.board.watch_revision();
    let mut resolved_for = None;
    loop {
        let state = shared.board.state();
        let wanted = state.drains().next().map(|_| state.nodes().clone());
        if wanted.is_some() && wanted != resolved_for {
            let addresses = conversations::resolve_nodes(shared.as_ref(), &state).await;
            *lock(&shared.named_nodes) = addresses;
        }
        resolved_for = wanted;
        drop(state);
        if revision.changed().await.is_err() {
            return;
        }
    }
}

/// Checks instances for nodes of other cfgserver clusters while this cluster may not act yet.
pub(super) async fn watch_other_clusters(shared: Arc<LeaderState>) {
    let mut leadership = shared.proposals.leadership();
    let mut revision = shared.board.watch_revision();
    let mut looks = OtherClusterSearch::default();
    loop {
        leadership.borrow_and_update();
        if let Some(pause) = conversations::poll_other_clusters(shared.as_ref(), &mut looks).await {
            tokio::time::sleep(pause).await;
            continue;
        }
        looks = OtherClusterSearch::default();
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            changed = revision.changed() => if changed.is_err() { return },
        }
    }
}

/// Runs the rollout of Redis settings during each term that this node leads.
pub(super) async fn roll_out(shared: Arc<LeaderState>) {
    let mut leadership = shared.proposals.leadership();
    while let Some(term) = next_term(&mut leadership).await {
        conversations::roll_out(shared.as_ref(), term).await;
    }
}

pub(super) async fn run_merges(shared: Arc<LeaderState>) {
    let mut leadership = shared.proposals.leadership();
    while let Some(term) = next_term(&mut leadership).await {
        conversations::run_merges(shared.as_ref(), term).await;
    }
}

pub(super) async fn watch_keepers(shared: Arc<LeaderState>) {
    let mut leadership = shared.proposals.leadership();
    while let Some(term) = next_term(&mut leadership).await {
        conversations::watch_keepers(shared.as_ref(), term).await;
    }
}

/// Waits until this node is the leader and returns the term, or `None` on shutdown.
pub(super) async fn next_term(leadership: &mut watch::Receiver<Leadership>) -> Option<Term> {
    loop {
        let leading = *leadership.borrow_and_update();
        if leading.is_leader {
            return Some(leading.term);
        }
        leadership.changed().await.ok()?;
    }
}

/// Answers queries about Redis settings. Those that ask instances run one at a time and do
/// not block the others.
pub(super) async fn answer_queries(
    shared: Arc<LeaderState>,
    mut asked: mpsc::Receiver<QueuedLeaderRequest<SettingsQuery>>,
) {
    let shared = &shared;
    let (surveys, mut wanted) = mpsc::channel::<(SettingsQuery, oneshot::Sender<_>)>(WAITING_MAX);
    let result = async move |request: SettingsQuery| match request {
        _ if shared.term().is_none() => Err(WriteError::NoLeader),
        SettingsQuery::Rollout => WriteReply::document(&conversations::report_settings(shared.as_ref())),
        SettingsQuery::Config { pattern } => {
            WriteReply::document(&conversations::survey_settings(shared.as_ref(), &pattern).await)
        }
        SettingsQuery::Check { name, rewrites } => conversations::check_setup(shared.as_ref(), &name, rewrites).await,
    };
    let answer = async move {
        while let Some(QueuedLeaderRequest { request, reply, .. }) = asked.recv().await {
            if request == SettingsQuery::Rollout {
                _ = reply.send(result(request).await);
            } else {
                _ = surveys.send((request, reply)).await;
            }
        }
    };
    let ask_all = async move {
        while let Some((request, reply)) = wanted.recv().await {
            // Skip the survey if its client has given up.
            if !reply.is_closed() {
                _ = reply.send(result(request).await);
            }
        }
    };
    tokio::join!(answer, ask_all);
}
