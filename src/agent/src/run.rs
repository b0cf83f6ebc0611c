//! Starts and stops an agent: wires its tasks together through a board of watch channels, and
//! writes its status file.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::watch;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use crate::deliver::{Delivery, DeliveryStatus};
use crate::follow::{
    Connector, GroupTracker, OpenSwitches, ProxyReport, RestartPermit, deregister, report, save_states,
};
use crate::state::{cannot, read_status};
use crate::status::{AgentStatus, WRITE_INTERVAL_MS, groups};
use crate::{
    Config, NeededGroups, ProxyConfig, ProxyOutput, RestartMethod, RoutingTable, SavedState, StateDir, TrackerStatus,
};

/// Minimum interval between two writes of the status file.
const STATUS_MIN_INTERVAL: Duration = Duration::from_millis(25);
/// Timeout for the delivery task to stop, which includes stopping a supervised proxy.
const DELIVERY_STOP_TIMEOUT: Duration = Duration::from_millis(15_000);
const STOP_TIMEOUT: Duration = Duration::from_millis(1_000);

/// A running agent, which owns its background tasks.
pub struct Agent {
    delivery: Tasks,
    /// The reporting task. Runs until the proxy has stopped, and stops before the proxy is
    /// deregistered.
    reports: Tasks,
    tasks: Tasks,
    board: Arc<Board>,
    /// Connector for deregistering a proxy that stops together with the agent.
    sign_off: Option<Connector>,
}

/// Locks the state directory and loads the saved state. Switches to the configured cluster if it
/// differs from the saved one.
pub fn open_state(config: &Config) -> anyhow::Result<(StateDir, SavedState)> {
    let dir = StateDir::open(&config.state_dir)?;
    let mut saved = dir.load()?;
    if let Some(cluster) = &config.cluster {
        let before = saved.table.cluster.clone();
        if saved.table.set_cluster(cluster) {
            info!(target: "cfgserver::agent", cluster, before, "tracking the configured cluster");
            dir.save(&saved).map_err(cannot("write to", &config.state_dir))?;
        }
    }
    Ok((dir, saved))
}

impl Agent {
    /// Opens the proxy output and spawns the tracking, delivery, reporting and status tasks.
    pub async fn start(config: &Config, state: (StateDir, SavedState), clock: Clock) -> anyhow::Result<Self> {
        let (dir, mut saved) = state;
        // Replace the previous run's status, which `agent status` would mistake for this run's.
        // If the write fails, the status task logs the error later.
        if matches!(read_status(&config.state_dir), Ok(Some(_))) {
            let _ = dir.save_status(&first_status(config, clock));
        }
        let tasks = Tasks::default();
        let output = ProxyOutput::open(config, clock, tasks.clone()).await?;
        output.topologies().for_each(|document| saved.table.seed_pool(document));
        let delivery = tasks.child();
        let dir = Arc::new(dir);
        let board = Arc::new(Board::default());
        board.needed.send_replace(output.needed());
        board.table.send_replace(Arc::new(saved.table.clone()));
        let status_writer = StatusWriter {
            dir: dir.clone(),
            first: first_status(config, clock),
            needed: board.needed.subscribe(),
            table: board.table.subscribe(),
            following: board.tracking.subscribe(),
            delivering: board.delivering.subscribe(),
            report_denial: board.report_denial.subscribe(),
            clock,
        };
        let follower = GroupTracker::new(config, saved, board.clone(), clock);
        tasks.spawn("save", save_states(dir, board.clone(), board.unsaved.subscribe(), tasks.stopping()));
        output.follow_primaries(board.table.subscribe());
        let deliver = Delivery::new(config, board.clone(), clock).run(output, delivery.stopping());
        let report = report(Connector::new(config), board.clone(), clock);
        delivery.spawn("deliver", deliver);
        let reports = tasks.child();
        reports.spawn_until_stopped("report", report);
        tasks.spawn_until_stopped("follow", follower.run());
        tasks.spawn("status", status_writer.run(tasks.stopping()));
        let ends_with_agent = |proxy: &ProxyConfig| matches!(proxy.process, RestartMethod::Run(_));
        let is_signed_off = config.proxy.as_ref().is_some_and(ends_with_agent);
        Ok(Self { delivery, reports, tasks, board, sign_off: is_signed_off.then(|| Connector::new(config)) })
    }

    /// Stops the agent. Delivery stops first, so that the final status records the proxy's exit.
    pub async fn stop(self) {
        let last = self.board.report.borrow().clone();
        self.delivery.shut_down(DELIVERY_STOP_TIMEOUT).await;
        self.reports.shut_down(STOP_TIMEOUT).await;
        if let (Some(connector), Some(last)) = (&self.sign_off, last) {
            let following = self.board.tracking.borrow().clone();
            deregister(connector, &following, &last).await;
        }
        self.tasks.shut_down(STOP_TIMEOUT).await;
        info!(target: "cfgserver::agent", "stopped");
    }
}

fn first_status(config: &Config, clock: Clock) -> AgentStatus {
    AgentStatus {
        written: clock.wall(),
        started: clock.wall(),
        process_id: std::process::id(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        config: config.file.display().to_string(),
        config_digest: config.digest(),
        ..AgentStatus::default()
    }
}

/// Writes the status whenever a part of it changes, and at least every [`WRITE_INTERVAL_MS`].
struct StatusWriter {
    dir: Arc<StateDir>,
    first: AgentStatus,
    needed: watch::Receiver<NeededGroups>,
    table: watch::Receiver<Arc<RoutingTable>>,
    following: watch::Receiver<TrackerStatus>,
    delivering: watch::Receiver<DeliveryStatus>,
    report_denial: watch::Receiver<Option<String>>,
    clock: Clock,
}

impl StatusWriter {
    async fn run(mut self, stop: CancellationToken) {
        let mut known_fault = None;
        loop {
            let fault = self.write().err().map(|error| error.to_string());
            if fault.is_some() && fault != known_fault {
                error!(target: "cfgserver::agent", fault, "cannot write the status");
            }
            known_fault = fault;
            tokio::time::sleep(STATUS_MIN_INTERVAL).await;
            if stop.is_cancelled() {
                // Write once more, to include what the other tasks published while stopping.
                let _ = self.write();
                return;
            }
            tokio::select! {
                () = stop.cancelled() => {}
                Ok(()) = self.needed.changed() => {}
                Ok(()) = self.table.changed() => {}
                Ok(()) = self.following.changed() => {}
                Ok(()) = self.delivering.changed() => {}
                () = tokio::time::sleep(Duration::from_millis(WRITE_INTERVAL_MS)) => {}
            }
        }
    }

    fn write(&mut self) -> std::io::Result<()> {
        let table = self.table.borrow_and_update().clone();
        let following = self.following.borrow_and_update().clone();
        let names = self.needed.borrow_and_update().groups.clone();
        let mut delivering = self.delivering.borrow_and_update().clone();
        if delivering.seen.as_ref() != Some(&table) {
            delivering.pending_since.get_or_insert(self.clock.wall());
        }
        let report_denial = self.report_denial.borrow().clone();
        let status = AgentStatus {
            report_denial,
            written: self.clock.wall(),
            cluster: table.cluster.clone(),
            groups: groups(&names, &table, &following),
            following,
            delivering,
            ..self.first.clone()
        };
        self.dir.save_status(&status)
    }
}

/// The watch channels through which the agent's tasks share state.
#[derive(Debug, Default)]
pub struct Board {
    /// The groups and pools that the output needs.
    pub needed: watch::Sender<NeededGroups>,
    pub table: watch::Sender<Arc<RoutingTable>>,
    pub tracking: watch::Sender<TrackerStatus>,
    /// The failovers and switchovers in progress.
    pub open_switches: watch::Sender<OpenSwitches>,
    /// The proxy's state for the cluster; `None` while there is no proxy.
    pub report: watch::Sender<Option<ProxyReport>>,
    /// Whether the cluster permits a restart for a planned change.
    pub restart_permit: watch::Sender<RestartPermit>,
    pub delivering: watch::Sender<DeliveryStatus>,
    /// The newest state for the disk, and why the last one could not be saved.
    pub unsaved: watch::Sender<Option<SavedState>>,
    pub save_fault: watch::Sender<Option<String>>,
    /// Why the nodes refuse the agent's reports.
    pub report_denial: watch::Sender<Option<String>>,
}

/// Publishes a value, waking the receivers only if it has changed.
pub(super) fn publish<T: Clone + PartialEq>(sender: &watch::Sender<T>, value: &T) {
    sender.send_if_modified(|published| {
        let differs = *published != *value;
        if differs {
            published.clone_from(value);
        }
        differs
    });
}
