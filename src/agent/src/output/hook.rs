//! Runs the operator's hook command with the changes since its last successful run.
//!
//! Only one call runs at a time, and it is retried until the command succeeds with the latest
//! routing table. Changes that arrive during a call or a backoff are merged into the next call.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cfgserver_io::clock::Clock;
use cfgserver_io::lock;
use cfgserver_io::watch;
use cfgserver_model::Instant;
use serde::Serialize;
use tokio::sync::Notify;
use tracing::{info, warn};

use super::command::{CommandInvocation, CommandRunner};
use super::status::{AddressChange, HookStatus};
use crate::state::SavedFile;
use crate::{Config, HookConfig, Route, RoutingTable};

/// Initial backoff after a failure. Doubles on each retry.
const BACKOFF_MS: u64 = 1_000;
const BACKOFF_MAX_MS: u64 = 30_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct HookInput {
    table: RoutingTable,
    /// The servers of each group in the proxy's config.
    servers: BTreeMap<String, BTreeSet<String>>,
}

/// Handle of the task that runs the hook.
pub(super) struct HookRunner {
    /// Groups whose changes trigger the command; `None` for the groups in the proxy's config.
    pub(super) groups: Option<BTreeSet<String>>,
    newest: watch::Sender<HookInput>,
    status: Arc<Mutex<HookStatus>>,
}

impl HookRunner {
    pub(super) fn start(
        config: &Config,
        hook: &HookConfig,
        clock: Clock,
        commands: &CommandRunner,
        status_changed: &Arc<Notify>,
    ) -> Self {
        let (newest, input) = watch::channel(HookInput::default());
        let status = Arc::new(Mutex::new(HookStatus::default()));
        let delivered_file = SavedFile::new(&config.state_dir, "hook.json");
        let task = HookTask {
            hook: hook.clone(),
            delivered: delivered_file.load().unwrap_or_default(),
            delivered_file,
            clock,
            commands: commands.clone(),
            status: status.clone(),
            status_changed: status_changed.clone(),
        };
        commands.tasks.spawn_until_stopped("hook", task.run(input));
        Self { groups: hook.groups.clone(), newest, status }
    }

    /// Hands the latest routing table to the hook task. Groups that have not been looked up yet are
    /// omitted.
    pub(super) fn update(&self, table: &RoutingTable, servers: BTreeMap<String, BTreeSet<String>>) {
        let is_wanted = |group: &String| match &self.groups {
            Some(groups) => groups.contains(group),
            None => servers.contains_key(group),
        };
        let routes = table.routes.iter().filter(|(group, _)| is_wanted(group));
        let input = HookInput {
            table: RoutingTable {
                cluster: table.cluster.clone(),
                routes: routes.map(|(group, route)| (group.clone(), route.clone())).collect(),
                ..RoutingTable::default()
            },
            servers,
        };
        if *self.newest.borrow() != input {
            // Set `pending` now, or the status would show no pending change until the hook task runs.
            lock(&self.status).pending = true;
            self.newest.send_replace(input);
        }
    }

    pub(super) fn status(&self) -> HookStatus {
        lock(&self.status).clone()
    }
}

struct HookTask {
    hook: HookConfig,
    /// The routing table of the last successful call.
    delivered: RoutingTable,
    delivered_file: SavedFile,
    clock: Clock,
    commands: CommandRunner,
    status: Arc<Mutex<HookStatus>>,
    status_changed: Arc<Notify>,
}

impl HookTask {
    async fn run(mut self, mut input: watch::Receiver<HookInput>) {
        let mut pause_ms = 0;
        let mut last_call = self.clock.now();
        loop {
            let newest = input.borrow_and_update().clone();
            let Some(document) = document(&self.delivered, &newest) else {
                if !input.has_changed().unwrap_or(false) {
                    pause_ms = 0;
                    self.update_status(|status| {
                        status.pending = false;
                        // Clear the fault: the change that made the hook fail has been reverted.
                        status.fault = None;
                    });
                }
                if input.changed().await.is_err() {
                    return;
                }
                continue;
            };
            self.update_status(|status| status.pending = true);
            if pause_ms > 0 && !self.pause(&mut input, last_call, pause_ms).await {
                return;
            }
            // The input changed during the pause: rebuild the document, so that this call includes the change.
            if pause_ms > 0 && input.has_changed().unwrap_or(false) {
                pause_ms = 0;
                continue;
            }
            last_call = self.clock.now();
            pause_ms = match self.call(&document).await {
                Ok(()) => {
                    self.succeeded(newest.table);
                    0
                }
                Err(reason) => {
                    warn!(target: "cfgserver::agent", reason, "hook failed, will retry");
                    self.update_status(|status| status.fault = Some(reason));
                    (pause_ms * 2).clamp(BACKOFF_MS, BACKOFF_MAX_MS)
                }
            };
        }
    }

    /// Backs off after a failure; returns `false` if the agent is stopping. A new change may remove
    /// the cause of the failure, so it shortens the backoff to [`BACKOFF_MS`].
    async fn pause(&self, input: &mut watch::Receiver<HookInput>, last_call: Instant, pause_ms: u64) -> bool {
        self.clock.sleep_until(last_call.plus(BACKOFF_MS)).await;
        tokio::select! {
            () = self.clock.sleep_until(last_call.plus(pause_ms)) => true,
            changed = input.changed() => {
                input.mark_changed();
                changed.is_ok()
            }
        }
    }

    async fn call(&self, document: &HookPayload) -> Result<(), String> {
        let mut input = serde_json::to_vec(document).map_err(|error| error.to_string())?;
        input.push(b'\n');
        let job = CommandInvocation {
            args: &self.hook.command,
            input,
            timeout: self.hook.timeout,
            ..CommandInvocation::default()
        };
        self.commands.run(job).await.map(drop)
    }

    fn succeeded(&mut self, table: RoutingTable) {
        self.delivered_file.save(&table);
        info!(target: "cfgserver::agent", groups = table.routes.len(), "hook succeeded");
        self.delivered = table;
        let wall = self.clock.wall();
        self.update_status(|status| {
            status.last_success = Some(wall);
            status.fault = None;
        });
    }

    fn update_status(&self, change: impl FnOnce(&mut HookStatus)) {
        let mut status = lock(&self.status);
        let before = status.clone();
        change(&mut status);
        if *status != before {
            self.status_changed.notify_one();
        }
    }
}

/// The JSON document on the command's standard input.
#[derive(Debug, Serialize)]
struct HookPayload {
    cluster: Option<String>,
    /// Changed primaries. Empty when only replicas have changed.
    changes: Vec<AddressChange>,
    groups: BTreeMap<String, Route>,
}

/// Builds the payload for the next call; `None` if no address has changed.
fn document(delivered: &RoutingTable, input: &HookInput) -> Option<HookPayload> {
    let mut changes = Vec::new();
    let mut differs = false;
    for (group, route) in &input.table.routes {
        let before = delivered.routes.get(group);
        differs |= before.is_none_or(|before| (before.primary, &before.replicas) != (route.primary, &route.replicas));
        let from = before.map(|before| before.primary);
        if from == Some(route.primary) {
            continue;
        }
        let change = |server| AddressChange {
            group: group.clone(),
            server,
            from: from.map(|from| from.to_string()),
            to: route.primary.to_string(),
            version: route.version,
        };
        match input.servers.get(group) {
            Some(servers) => changes.extend(servers.iter().map(|server| change(Some(server.clone())))),
            None => changes.push(change(None)),
        }
    }
    differs.then(|| HookPayload { cluster: input.table.cluster.clone(), changes, groups: input.table.routes.clone() })
}
