//! The delivery loop: applies the routing table to the proxy and the hook, at the times that
//! [`super::pace`] allows.
//!
//! Writing files and restarting the proxy is in `output`.

use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::watch;
use cfgserver_model::{Instant, Timestamp};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::follow::{OpenSwitches, ProxyReport, RestartPermit};
use crate::pace::{Pacer, SettleFilter, SettlePolicy};
use crate::run::{Board, publish};
use crate::{ApplyOutcome, Config, OutputStatus, ProxyOutput, RoutingTable};

const TEMPLATE_CHECK_MS: u64 = 1_000;
/// How long to wait for the first lookup before starting the proxy with the saved addresses.
/// Without this wait, a proxy started with stale addresses would be restarted immediately.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_millis(1_000);
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Progress of applying the latest routing table to the proxy and the hook.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeliveryStatus {
    /// Whether the first routing table has been applied.
    #[serde(rename = "begun")]
    pub started: bool,
    /// Since when a change has been waiting to settle or to be applied.
    pub pending_since: Option<Timestamp>,
    /// Why the last attempt was refused.
    pub refused: Option<String>,
    /// Status of the proxy's config file, the proxy process and the hook.
    #[serde(rename = "outlet")]
    pub output: OutputStatus,
    /// The last routing table that the delivery loop received. Any newer table also counts as
    /// pending.
    #[serde(skip)]
    pub seen: Option<Arc<RoutingTable>>,
}

/// The task that applies routing table changes to the proxy and the hook.
pub struct Delivery {
    board: Arc<Board>,
    table: watch::Receiver<Arc<RoutingTable>>,
    switching: watch::Receiver<OpenSwitches>,
    permission: watch::Receiver<RestartPermit>,
    settling: SettleFilter,
    pacer: Pacer,
    status: DeliveryStatus,
    next_template_check: Instant,
    /// The permit consumed by the last restart. A permit is valid for one restart only.
    used_permission: RestartPermit,
    clock: Clock,
}

impl Delivery {
    pub fn new(config: &Config, board: Arc<Board>, clock: Clock) -> Self {
        let settle = match config.is_for_bdrp() {
            true => SettlePolicy::All,
            false if config.pools.reads.is_empty() => SettlePolicy::Replicas,
            false => SettlePolicy::AddedReplicas,
        };
        Self {
            table: board.table.subscribe(),
            switching: board.open_switches.subscribe(),
            permission: board.restart_permit.subscribe(),
            board,
            settling: SettleFilter::new(settle, &config.pace, RoutingTable::default()),
            pacer: Pacer::new(config.pace),
            status: DeliveryStatus::default(),
            next_template_check: clock.now().plus(TEMPLATE_CHECK_MS),
            used_permission: None,
            clock,
        }
    }

    /// Applies changes until `stop` is cancelled, then stops the output.
    pub async fn run(mut self, mut output: ProxyOutput, stop: CancellationToken) {
        let delivering = async {
            let _ = tokio::time::timeout(FIRST_LOOKUP_TIMEOUT, self.first_lookups(&mut output)).await;
            self.start(&mut output).await;
            loop {
                self.step(&mut output).await;
            }
        };
        stop.run_until_cancelled(delivering).await;
        output.stop().await;
    }

    /// Waits for the initial primary addresses, and for the group members that a pool needs to
    /// start tracking a cluster pool. Learning them after the proxy has started would cost a
    /// restart.
    async fn first_lookups(&mut self, output: &mut ProxyOutput) {
        let mut following = self.board.tracking.subscribe();
        let _ = following.wait_for(|following| following.complete).await;
        loop {
            let table = self.table.borrow_and_update().clone();
            if !output.needs_more_lookups(&table).await {
                return;
            }
            publish(&self.board.needed, &output.needed());
            // The wait needs a timeout, because a host name can be resolved without the table changing.
            let _ = tokio::time::timeout(RECHECK_INTERVAL, self.table.changed()).await;
        }
    }

    async fn start(&mut self, output: &mut ProxyOutput) {
        let table = self.table.borrow_and_update().clone();
        self.status.seen = Some(table.clone());
        let now = self.clock.now();
        // The first table settles at once, because there is no earlier table to hold on to.
        self.settling.update(&table, now);
        self.pacer.changed(now);
        let outcome = output.start(&table).await;
        self.status.started = true;
        self.record(outcome, output);
        publish(&self.board.needed, &output.needed());
        self.publish(output);
    }

    /// Handles the next event.
    async fn step(&mut self, output: &mut ProxyOutput) {
        let clock = self.clock;
        let next = [
            self.pacer.due(),
            self.settling.next_release(),
            self.pacer.cooldown_until(clock.now()),
            Some(self.next_template_check),
        ];
        let next = next.into_iter().flatten().min().unwrap_or(self.next_template_check);
        tokio::select! {
            biased;
            Ok(()) = self.table.changed() => self.take_table(output),
            Ok(()) = self.switching.changed() => {
                let switching = self.switching.borrow_and_update();
                self.pacer.set_open_switches(switching.values());
            }
            Ok(()) = self.permission.changed() => {
                if self.permission.borrow_and_update().is_some() {
                    self.pacer.changed(clock.now());
                }
            }
            () = clock.sleep_until(next) => {}
            () = output.status_changed() => {}
        }
        if self.settling.release(clock.now()) {
            self.pacer.changed(clock.now());
        }
        if clock.now() >= self.next_template_check || output.needs_check() {
            self.next_template_check = clock.now().plus(TEMPLATE_CHECK_MS);
            if output.template_changed().await {
                self.pacer.changed(clock.now());
                publish(&self.board.needed, &output.needed());
            }
        }
        if self.pacer.due().is_some_and(|due| due <= clock.now()) {
            // Publish the status before applying too, because restarting the proxy can take a long time.
            self.publish(output);
            if output.await_own_switches(self.settling.take()).await {
                // The proxy may also have been ahead of the table.
                self.take_table(output);
            }
            let permission = *self.permission.borrow();
            let holds = permission.is_some_and(|until| clock.now() < until) && permission != self.used_permission;
            output.permit_restart(holds);
            let outcome = output.apply(self.settling.take()).await;
            if matches!(outcome, ApplyOutcome::Applied { .. }) {
                self.used_permission = permission;
            }
            self.record(outcome, output);
            publish(&self.board.needed, &output.needed());
        }
        self.publish(output);
    }

    fn take_table(&mut self, output: &mut ProxyOutput) {
        let table = self.table.borrow_and_update().clone();
        self.status.seen = Some(table.clone());
        if self.settling.update(&table, self.clock.now()) {
            self.pacer.changed(self.clock.now());
            if output.update_host_names(self.settling.take()) {
                self.pacer.mark_restart_free();
            }
        }
    }

    fn record(&mut self, outcome: ApplyOutcome, output: &ProxyOutput) {
        let now = self.clock.now();
        let refused = match outcome {
            ApplyOutcome::Unchanged => {
                self.pacer.unchanged();
                None
            }
            ApplyOutcome::Applied { moved, proxy_down_ms } => {
                let servers = moved.len();
                info!(target: "cfgserver::agent", servers, proxy_down_ms, "changes applied");
                self.pacer.applied(now, output.min_restart_interval());
                None
            }
            ApplyOutcome::Refused { reason } => {
                self.pacer.refused(now);
                Some(reason)
            }
        };
        // Do not log a recovery for a crash-looping proxy:
        // its supervisor restarts it, but the output still has a fault.
        if refused.is_none() && self.status.refused.is_some() && output.status().fault.is_none() {
            info!(target: "cfgserver::agent", "changes are no longer refused");
        }
        if refused.is_some() && self.status.refused != refused {
            warn!(target: "cfgserver::agent", reason = refused, "changes not applied, will retry");
        }
        self.status.refused = refused;
    }

    fn publish(&mut self, output: &ProxyOutput) {
        let report = output.report().filter(|_| self.status.started);
        let rests_until = self.pacer.cooldown_until(self.clock.now());
        let report = report.map(|report| ProxyReport { cooldown_until: rests_until, ..report });
        publish(&self.board.report, &report);
        if self.pacer.is_pending() || self.settling.is_holding() {
            self.status.pending_since.get_or_insert(self.clock.wall());
        } else {
            self.status.pending_since = None;
        }
        self.status.output = output.status();
        publish(&self.board.delivering, &self.status);
    }
}
