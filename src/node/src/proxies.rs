//! Reports the proxies known to this node to the leader, which aggregates those of all nodes, and
//! persists them across restarts.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::lock;
use cfgserver_model::{DurationMs, Instant, NodeId, Timestamp};
use cfgserver_protocol::{Write, WriteReply};
use cfgserver_raft::consensus::RaftHandle;
use cfgserver_state::proxies::{KnownProxies, ObservedProxy, ProxyReport, ProxyRequest, ProxyUpdate, Subscribers};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::board::Board;
use crate::directory_file;

/// Interval for reporting changes to the leader. Also the interval for polling the leader while
/// agents report to this node or a split is in progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for polling the leader while no agent reports to this node and no split is in progress.
const IDLE_POLL_INTERVAL_MS: DurationMs = 5_000;
/// File in the data directory that stores the known proxies.
const FILE: &str = "CFGSERVER.proxies";

#[derive(Debug, Serialize, Deserialize)]
struct SavedProxies {
    at: Timestamp,
    proxies: Vec<ObservedProxy>,
    /// Only these show that a BDRP has not subscribed again after all nodes have lost power.
    #[serde(default, skip_serializing_if = "Subscribers::is_empty")]
    subscribers: Subscribers,
}

/// Guard that keeps a connected Sentinel-aware proxy listed until it is dropped.
pub(super) struct ConnectedProxy {
    proxies: Arc<Mutex<KnownProxies>>,
    connection: u64,
}

impl ConnectedProxy {
    /// Lists the proxy on a connection, replacing that connection's previous entry.
    pub(super) fn register(board: &Board, connection: u64, report: ProxyReport) -> Self {
        let proxies = board.known_proxies.clone();
        lock(&proxies).connect(connection, report);
        Self { proxies, connection }
    }
}

impl Drop for ConnectedProxy {
    fn drop(&mut self) {
        lock(&self.proxies).disconnect(self.connection);
    }
}

/// Records the IP address at which a peer has reached this node.
pub(super) fn note_own_address(board: &Board, ip: IpAddr) {
    if let Some(node) = board.state().nodes().get(&board.status().id) {
        lock(&board.known_proxies).note_own_address(node.host(), ip);
    }
}

/// Reports this node's proxies to the leader and fetches the leader's updates, until the node
/// stops.
pub(super) async fn sync_with_leader(board: Arc<Board>, handle: RaftHandle, node: NodeId, clock: Clock) {
    let mut leadership = handle.leadership();
    let mut asked_at: Option<Instant> = None;
    let mut is_first = true;
    loop {
        let present = *leadership.borrow_and_update();
        if let Some(leader) = present.leader {
            lock(&board.known_proxies).note_leader(leader, present.term);
        }
        let news = lock(&board.known_proxies).take_unsent(clock.now());
        let mut knows_ours = present.leader.is_some();
        if let Some(proxies) = news {
            let request = Box::new(ProxyRequest::Seen { node, proxies, is_first });
            if handle.write(Write::Proxies(request)).await.is_err() {
                lock(&board.known_proxies).mark_unsent();
                knows_ours = false;
            } else {
                is_first = false;
            }
        }
        let is_urgent = lock(&board.known_proxies).has_agents() || board.state().reshaped_pools().next().is_some();
        let is_due = asked_at.is_none_or(|at| is_urgent || clock.now().since(at) >= IDLE_POLL_INTERVAL_MS);
        if knows_ours && is_due {
            asked_at = Some(clock.now());
            // An older leader refuses the request.
            if let Some(news) = ask(&handle, node).await {
                lock(&board.registry).note_subscribers(&news.subscribers);
                lock(&board.known_proxies).apply_update(news, clock.now());
            }
        }
        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            () = clock.sleep_until_tick(REPORT_INTERVAL) => {}
        }
    }
}

/// Periodically saves the known proxies in the data directory, until the node stops.
pub(super) async fn save(board: Arc<Board>, dir: PathBuf, clock: Clock) {
    let mut is_faulty = false;
    let mut last_subscribers = announced_subscribers(&board);
    loop {
        clock.sleep_until_tick(REPORT_INTERVAL).await;
        let subscribers = announced_subscribers(&board);
        if subscribers != last_subscribers {
            lock(&board.known_proxies).mark_unsaved();
            last_subscribers.clone_from(&subscribers);
        }
        let Some(proxies) = lock(&board.known_proxies).take_unsaved(clock.now()) else {
            continue;
        };
        let (saved, at) = (dir.clone(), clock.wall());
        // Use a blocking thread: a hung disk must not keep the node from stopping.
        let save = move || directory_file::put(&saved, FILE, &SavedProxies { at, proxies, subscribers });
        let fault = match tokio::task::spawn_blocking(save).await {
            Ok(Err(error)) => Some(error),
            _ => None,
        };
        if let Some(error) = fault.as_ref().filter(|_| !is_faulty) {
            warn!(target: "cfgserver::app", %error, "cannot save the known proxies: after a restart their agents must report first");
        }
        is_faulty = fault.is_some();
        if is_faulty {
            lock(&board.known_proxies).mark_unsaved();
        }
    }
}

/// Returns the nodes that have subscribers according to the last leader, with those.
fn announced_subscribers(board: &Board) -> Subscribers {
    let mut subscribers = lock(&board.registry).announced_subscribers().clone();
    subscribers.retain(|_, of_node| !of_node.is_empty());
    subscribers
}

/// Loads the proxies that were saved before a restart.
pub(super) fn restore(board: &Board, dir: &std::path::Path, clock: Clock) {
    match directory_file::get::<SavedProxies>(dir, FILE) {
        Ok(Some(SavedProxies { at, proxies, subscribers })) => {
            lock(&board.registry).note_subscribers(&subscribers);
            let age_ms = clock.wall().0.saturating_sub(at.0);
            lock(&board.known_proxies).restore(proxies, age_ms, clock.now());
        }
        Ok(None) => {}
        Err(error) => {
            warn!(target: "cfgserver::app", %error, "cannot read the known proxies: their agents must report first");
        }
    }
}

async fn ask(handle: &RaftHandle, node: NodeId) -> Option<ProxyUpdate> {
    let request = Box::new(ProxyRequest::News { node });
    match handle.write(Write::Proxies(request)).await {
        Ok(WriteReply::Told(lines)) => serde_json::from_slice(lines.first()?.as_bytes()).ok(),
        _ => None,
    }
}
