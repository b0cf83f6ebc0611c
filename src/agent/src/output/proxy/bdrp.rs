//! Spares BDRP the restarts for switches that it follows by itself.
//!
//! BDRP moves only the primary. The promoted replica stays in the read list, and the former primary never gets there. Such a list
//! is still correct, so the agent repairs it only when the switches have ended: one restart then serves a whole drain.

use std::collections::BTreeMap;
use std::time::Duration;

use cfgserver_model::{Address, DurationMs, Instant};

use super::{ManagedProxy, ProxyKind};
use crate::RoutingTable;
use crate::config::PaceConfig;
use crate::output::plan::{OutputPlan, ServerDifference};

/// How long BDRP may take to record a switch in its file. One that has not by then has lost its node.
const FOLLOW_MS: DurationMs = 300;
const FOLLOW_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A read list that only lacks replicas is repaired this many times `settle-ms` after the last switch.
const CALM_FACTOR: u64 = 12;

/// The switches of BDRP's servers, which decide when their read lists are repaired.
#[derive(Debug)]
pub(super) struct ReadListRepair {
    /// How long after a switch the routing table may lack a replica only because it was reconnecting.
    reconnect_ms: DurationMs,
    calm_ms: DurationMs,
    /// The primary of each `pool/server`, and when it has last changed.
    primaries: BTreeMap<String, (Address, Option<Instant>)>,
    /// When the first postponed repair is due.
    due: Option<Instant>,
    /// Whether a repair waits for the cluster's permit to restart the proxy.
    pub(super) awaits_permit: bool,
}

impl ReadListRepair {
    pub(super) fn new(pace: &PaceConfig) -> Self {
        Self {
            // The replica reconnects, the next lookup finds that, and the change settles.
            reconnect_ms: 2 * pace.settle_ms + pace.refresh_ms,
            calm_ms: CALM_FACTOR * pace.settle_ms,
            primaries: BTreeMap::new(),
            due: None,
            awaits_permit: false,
        }
    }

    /// Whether a postponed repair is due. Returns `true` only once.
    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        self.due.take_if(|due| *due <= now).is_some()
    }

    pub(super) fn note_primaries(&mut self, plan: &OutputPlan, now: Instant) {
        let mut known = std::mem::take(&mut self.primaries);
        for (server, primary) in &plan.primaries {
            let (before, switched_at) = known.remove(server).unwrap_or((*primary, None));
            let switched_at = if before == *primary { switched_at } else { Some(now) };
            self.primaries.insert(server.clone(), (*primary, switched_at));
        }
    }

    /// Whether the differences between BDRP's file and the plan need a restart now. `may_restart` is false while the cluster
    /// paces the restarts, and has not permitted one.
    pub(super) fn needs_restart(&mut self, plan: &OutputPlan, may_restart: bool, now: Instant) -> bool {
        let last_switch = self.primaries.values().filter_map(|(_, at)| *at).max();
        self.cancel();
        for (server, difference) in &plan.differences {
            let switched_at = self.primaries.get(server).and_then(|(_, at)| *at);
            let due = match (difference, switched_at.zip(last_switch)) {
                (ServerDifference::Primary | ServerDifference::ForeignReplica, _) | (_, None) => return true,
                (ServerDifference::UnwantedReplica, Some((own, _))) if now.since(own) >= self.reconnect_ms => {
                    return true;
                }
                (ServerDifference::UnwantedReplica, Some((own, _))) => own.plus(self.reconnect_ms),
                (ServerDifference::MissingReplica, Some((_, last))) => last.plus(self.calm_ms),
            };
            if due > now {
                self.due = Some(self.due.map_or(due, |first| first.min(due)));
            } else if may_restart {
                return true;
            } else {
                self.awaits_permit = true;
            }
        }
        false
    }

    /// Drops the postponed repairs, for example because the proxy has started with complete read lists.
    pub(super) fn cancel(&mut self) {
        (self.due, self.awaits_permit) = (None, false);
    }
}

impl ManagedProxy {
    /// Gives BDRP a moment to follow the table's switches by itself. Returns whether it has waited.
    pub(in crate::output) async fn await_own_switches(&self, table: &RoutingTable) -> bool {
        if self.proxy.kind != ProxyKind::Bdrp || self.is_to_be_started() {
            return false;
        }
        let since = self.clock.now();
        let is_behind = || {
            let plan = self.present().and_then(|present| self.plan(present.as_ref(), table));
            plan.is_ok_and(|plan| plan.differences.values().any(|one| *one == ServerDifference::Primary))
        };
        let mut has_waited = false;
        while self.clock.now().since(since) < FOLLOW_MS && is_behind() {
            tokio::time::sleep(FOLLOW_POLL_INTERVAL).await;
            has_waited = true;
        }
        has_waited
    }

    /// Checks that BDRP has not overwritten the new config. That happens if BDRP handles a failover
    /// itself between the install and the restart.
    pub(super) fn check_not_overwritten(&mut self, table: &RoutingTable) -> Result<(), String> {
        let present = self.present()?;
        let plan = self.plan(present.as_ref(), table)?;
        if !plan.differences.is_empty() {
            return Err("the proxy has overwritten the new file".to_owned());
        }
        Ok(())
    }
}
