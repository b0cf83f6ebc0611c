//! Runs `cfgserver serve`: opens the data directory, runs the node until it is stopped or fails,
//! and shuts it down.
//!
//! The node's services are in the `node` crate.

mod identity;
mod started_alone;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::{journal, random, service_manager, watchdog};
use cfgserver_model::DurationMs;
use cfgserver_node::open_files::FdBudget;
use cfgserver_node::{Node, NodeParts, Ports, ServeConfig, password_reset};
use cfgserver_raft::consensus::{NodeFailure, Tuning};
use cfgserver_raft::storage::{OpenError, RocksStore};
use tokio::runtime;
use tracing::{error, info, warn};

use super::run::{StopSignals, run_service};
use crate::{ConfigDraft, EXIT_CANNOT_START, EXIT_FATAL, EXIT_OK};

/// Interval between attempts to open the data directory on a full disk.
const FULL_DISK_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between log lines about the full disk.
const FULL_DISK_LOG_MS: DurationMs = 60_000;
/// Interval at which a starting node checks whether it serves lookups yet.
const READY_TICK: Duration = Duration::from_millis(20);
/// Maximum number of threads for the leader's work and housekeeping. Clients, probes and Raft have
/// their own.
const WORKERS_MAX: usize = 4;

/// Runs a node; returns the exit code.
pub(super) fn serve(draft: ConfigDraft) -> u8 {
    let mut runtime = runtime::Builder::new_multi_thread();
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    runtime.worker_threads(workers.min(WORKERS_MAX)).thread_name("cfgserver");
    run_service(&mut runtime, draft.config.log_level, draft.config.log_format, serve_until_stopped(draft))
}

async fn serve_until_stopped(draft: ConfigDraft) -> anyhow::Result<u8> {
    for warning in draft.config.warnings() {
        warn!(target: "cfgserver::app", "{warning}");
    }
    watchdog::start(EXIT_FATAL)?;
    let mut open_files = FdBudget::new(&draft.config);
    let mut signals = StopSignals::new()?;
    let preparing = async {
        let store = open_store(&draft.config).await?;
        let config = identity::settle(draft, &store).await?;
        let ports = Ports::bind(&config).await?;
        anyhow::Ok((config, store, ports))
    };
    let (config, store, ports) = tokio::select! {
        biased;
        _ = signals.received() => return Ok(EXIT_OK),
        prepared = preparing => prepared?,
    };
    let node = start(&config, &open_files, store, ports).await?;
    let signal = tokio::select! {
        biased;
        signal = signals.received() => signal,
        () = node.stop_requested() => "SHUTDOWN",
        never = open_files.track_fleet_size(&node) => match never {},
        never = password_reset::serve_requests(&node, &config.data_dir) => match never {},
        never = started_alone::watch(&node, &config) => match never {},
        never = report_ready(&node) => match never {},
        failure = node.failed() => {
            service_manager::notify("STOPPING=1");
            if failure == NodeFailure::Removed {
                // Stop gracefully, so that a client that requested the removal on this node still gets its reply.
                node.stop().await;
            }
            return Ok(report(&failure));
        }
    };
    info!(target: "cfgserver::app", signal, "stopping");
    service_manager::notify("STOPPING=1");
    node.stop().await;
    Ok(EXIT_OK)
}

/// Notifies the service manager once the node serves lookups, so that `systemctl restart` returns
/// only then and rolling restarts work. A node that is waiting for its cluster to bootstrap counts
/// as ready: otherwise the first host would wait for the others, and the others for the first.
async fn report_ready(node: &Node) -> Infallible {
    if node.handle().identity().await.cluster.is_none() {
        service_manager::notify("READY=1\nSTATUS=Waiting for the other nodes of a new cluster");
    }
    while !node.board().status().answers() {
        tokio::time::sleep(READY_TICK).await;
    }
    service_manager::notify("READY=1\nSTATUS=Answering lookups");
    std::future::pending().await
}

async fn start(config: &ServeConfig, open_files: &FdBudget, store: RocksStore, ports: Ports) -> anyhow::Result<Node> {
    let incarnation = store.incarnation().to_owned();
    let parts = NodeParts {
        config: ServeConfig { limits: open_files.limits(), ..config.clone() },
        ports,
        store: Arc::new(store),
        directory: Some(config.data_dir.clone()),
        incarnation,
        tuning: Tuning::default(),
        over_limit_max: open_files.over_limit_max(),
        apply_observer: None,
    };
    Node::start(parts).await
}

/// Opens the data directory, and waits while its disk is full. If the node exited instead, a service manager could give up
/// restarting it before there is free space again.
async fn open_store(config: &ServeConfig) -> anyhow::Result<RocksStore> {
    let clock = Clock::start();
    let mut logged = None;
    loop {
        match RocksStore::open(&config.data_dir, &random::hex::<16>()?) {
            Err(full @ OpenError::Full { .. }) => {
                if logged.is_none_or(|logged| clock.now().since(logged) >= FULL_DISK_LOG_MS) {
                    warn!(target: "cfgserver::app", reason = %full, "disk full, waiting for free space");
                    logged = Some(clock.now());
                }
                tokio::time::sleep(FULL_DISK_RETRY_INTERVAL).await;
            }
            opened => return Ok(opened?),
        }
    }
}

/// Reports why the node failed and returns the exit code. There is no graceful shutdown, because
/// the state of the disk or of Raft is unknown.
fn report(failure: &NodeFailure) -> u8 {
    match failure {
        NodeFailure::Refused(_) | NodeFailure::Removed => {
            journal::report_fatal(&format!("cfgserver: {failure}"));
            EXIT_CANNOT_START
        }
        NodeFailure::Fatal(reason) => {
            error!(target: "cfgserver::app", %reason, "fatal");
            EXIT_FATAL
        }
    }
}
