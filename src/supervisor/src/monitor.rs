//! Tracks the group while Redis runs: for forwarding, for readiness, and to tell the nodes what only
//! this process knows.

use std::convert::Infallible;

use anyhow::{Context, bail, ensure};
use cfgserver_io::clock::Clock;
use cfgserver_io::watch;
use cfgserver_model::{Address, DurationMs, Instant};
use tokio::sync::Notify;
use tracing::{info, warn};

use crate::group::{Group, resolve};
use crate::health::Health;
use crate::instance::{Instance, InstanceInfo};
use crate::nodes::Nodes;
use crate::{LOG, RunConfig, sleep_ms};

pub(crate) const POLL_MS: DurationMs = 1_000;
/// The delay of the first poll after a start or a switch. It doubles up to `POLL_MS`: the polled node
/// may apply a switch later than the one that published it.
const FIRST_POLL_MS: DurationMs = 10;
/// How long the nodes may take to see a new process. Until then their errors are about its predecessor.
const UNKNOWN_MS_MAX: DurationMs = 5_000;

/// Publishes the primary's address and this instance's readiness. While no node answers, the last
/// address stays.
pub(crate) async fn track_group(
    config: &RunConfig,
    primary: &watch::Sender<Option<Address>>,
    health: &Health,
    clock: Clock,
) -> Infallible {
    let switched = Notify::new();
    let mut monitor = Monitor {
        config,
        clock,
        nodes: Nodes::new(config),
        own: Instance::own(config),
        unknown_since: None,
        unresolved_since: None,
    };
    let polling = async {
        let (mut delay_ms, mut has_nodes) = (FIRST_POLL_MS, true);
        loop {
            match monitor.nodes.group().await {
                Ok(group) => {
                    has_nodes = true;
                    if let Some(address) = group.as_ref().map(|group| group.primary.address) {
                        primary.send_if_modified(|known| known.replace(address) != Some(address));
                    }
                    monitor.check(group.as_ref(), health).await;
                }
                Err(fault) if std::mem::take(&mut has_nodes) => {
                    warn!(target: LOG, "keeping the last primary: {fault:#}")
                }
                Err(_) => {}
            }
            delay_ms = tokio::select! {
                () = switched.notified() => FIRST_POLL_MS,
                () = sleep_ms(delay_ms) => POLL_MS.min(2 * delay_ms),
            };
        }
    };
    tokio::select! {
        never = polling => never,
        never = Nodes::new(config).watch_switches(&switched) => never,
    }
}

struct Monitor<'a> {
    config: &'a RunConfig,
    clock: Clock,
    nodes: Nodes<'a>,
    own: Instance<'a>,
    /// Since when the nodes have not listed this process.
    unknown_since: Option<Instant>,
    /// Since when the names of all dead replicas have been missing from DNS.
    unresolved_since: Option<Instant>,
}

impl Monitor<'_> {
    async fn check(&mut self, group: Option<&Group>, health: &Health) {
        let info = self.own.info().await.context("Redis does not respond");
        let ready = match (info, group) {
            (Err(fault), _) => Err(fault),
            (Ok(info), Some(group)) => self.check_membership(group, &info).await,
            // The nodes have lost the group. Leave the health unchanged, so that this instance keeps serving.
            (Ok(info), None) if !info.is_primary || self.config.first.is_none() => return,
            (Ok(_), None) => {
                let created = self.nodes.create_group().await;
                return match created {
                    Ok(()) => info!(target: LOG, "the nodes had lost the group: registered this primary again"),
                    Err(fault) => warn!(target: LOG, "{fault:#}"),
                };
            }
        };
        health.set(ready.map_err(|fault| format!("{fault:#}")));
    }

    /// Succeeds if this very process is the primary or could be promoted.
    async fn check_membership(&mut self, group: &Group, info: &InstanceInfo) -> anyhow::Result<()> {
        ensure!(!info.is_loading, "Redis is loading its data");
        let unknown_since = self.unknown_since.take();
        if group.primary.run_id == info.run_id {
            ensure!(
                group.primary.last_error.is_empty() || !group.primary.is_down,
                "{}",
                group.primary.last_error
            );
            self.forget_removed_replicas(group).await;
            return Ok(());
        }
        if let Some(replica) = group.replicas.iter().find(|replica| replica.run_id == info.run_id) {
            // During a failover even an ineligible replica stays ready, because it still forwards to the primary.
            ensure!(
                replica.unfit.is_empty() || group.is_promoting,
                "this replica could not be promoted: {}",
                replica.unfit
            );
            return Ok(());
        }
        let since = *self.unknown_since.insert(unknown_since.unwrap_or(self.clock.now()));
        let is_overdue = self.clock.now().since(since) >= UNKNOWN_MS_MAX;
        let is_own =
            |name: &str, port| port == self.config.name.port && name.eq_ignore_ascii_case(&self.config.name.host);
        let mut members = group.replicas.iter().chain([&group.primary]);
        let record = members.find(|member| {
            is_own(&member.host_name, member.address.port) || is_own(&member.place().host, member.address.port)
        });
        if let Some(record) = record.filter(|record| is_overdue && !record.last_error.is_empty()) {
            bail!(
                "the nodes cannot monitor this instance at {}: {}",
                record.address,
                record.last_error
            );
        }
        if record.is_none() && !info.is_primary && group.primary.is_up() {
            self.introduce(group, info).await?;
        }
        bail!("the nodes have not seen this process yet")
    }

    /// Points a replica that the nodes do not know at the primary, through which they then find it.
    async fn introduce(&mut self, group: &Group, info: &InstanceInfo) -> anyhow::Result<()> {
        let is_chained = group
            .replicas
            .iter()
            .any(|replica| Some(replica.address) == info.source);
        if info.source == Some(group.primary.address) || info.is_link_up && !is_chained {
            return Ok(());
        }
        let primary = group.primary.place();
        let its = Instance::at(self.config, primary.clone()).info().await;
        let its = its.with_context(|| format!("cannot query the primary at {primary}"))?;
        ensure!(
            its.has_keys || !info.has_keys,
            "this instance has keys, and the primary at {primary} has none. To discard them: REPLICAOF {} {}",
            primary.host,
            primary.port
        );
        if its.run_id == group.primary.run_id {
            self.own
                .call(&["REPLICAOF", &primary.host, &primary.port.to_string()])
                .await?;
        }
        Ok(())
    }

    /// Has the nodes forget dead replicas whose names no longer exist, as after scaling in.
    async fn forget_removed_replicas(&mut self, group: &Group) {
        let Some(after_ms) = self.config.forget_after_ms else {
            return;
        };
        let since = self.unresolved_since.take().unwrap_or(self.clock.now());
        let dead = Vec::from_iter(group.replicas.iter().filter(|replica| replica.is_down));
        let has_healthy = group.replicas.iter().any(|replica| replica.unfit.is_empty());
        if dead.is_empty() || !has_healthy || group.has_failover {
            return;
        }
        for replica in &dead {
            if replica.host_name.is_empty() || !resolve(&replica.host_name).await.is_ok_and(|ips| ips.is_empty()) {
                return;
            }
        }
        if self.clock.now().since(since) < after_ms {
            self.unresolved_since = Some(since);
            return;
        }
        let names = Vec::from_iter(dead.iter().map(|replica| replica.host_name.as_str())).join(", ");
        match self.nodes.forget_dead_replicas().await {
            Ok(()) => info!(target: LOG, names, "forgot replicas whose names no longer exist"),
            Err(fault) => warn!(target: LOG, names, "cannot forget replicas: {fault:#}"),
        }
    }
}
