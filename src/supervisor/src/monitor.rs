//! Tracks the group while Redis runs: for forwarding, for readiness, and to tell the nodes what only
//! this process knows.

mod passwords;

use std::cell::RefCell;
use std::convert::Infallible;

use anyhow::{Context, bail, ensure};
use cfgserver_io::clock::Clock;
use cfgserver_io::watch;
use cfgserver_model::partition::SILENT_MS;
use cfgserver_model::{Address, DurationMs, InstanceInfo, Instant, Role, StartReport};
use cfgserver_protocol::RunReport;
use passwords::PasswordRollout;
use tokio::sync::{Mutex, Notify};
use tracing::{info, warn};

use crate::group::{Group, Member, resolve};
use crate::health::Health;
use crate::instance::Instance;
use crate::isolation::{Contact, Isolation, Lookout};
use crate::nodes::Nodes;
use crate::{LOG, RunConfig, sleep_ms};

pub(crate) const POLL_MS: DurationMs = 1_000;
/// The delay of the first poll after a start or a switch. It doubles up to `POLL_MS`: the polled node
/// may apply a switch later than the one that published it.
const FIRST_POLL_MS: DurationMs = 10;
/// How long the nodes may take to see a new process. Until then their errors are about its predecessor.
const UNKNOWN_MS_MAX: DurationMs = 5_000;
/// How long the nodes must have missed a member's new process before its password may be the reason.
const OFFER_PASSWORD_MS: DurationMs = 2_000;
pub(crate) const REPORT_MS: DurationMs = 5_000;
/// How long a fault must last to be reported.
const FAULT_MS: DurationMs = 10_000;

/// Publishes the primary's address and this instance's readiness. While no node answers, [`Isolation`] does.
pub(crate) async fn track_group<'a>(
    (config, me): (&'a RunConfig, &StartReport),
    nodes: &Mutex<Nodes<'a>>,
    primary: &watch::Sender<Option<Address>>,
    health: &Health,
    clock: Clock,
) -> Infallible {
    let switched = Notify::new();
    let last = RefCell::new(None::<Contact>);
    let mut monitor = Monitor {
        config,
        clock,
        nodes,
        own: Instance::own(config),
        unknown_since: None,
        unresolved_since: None,
        passwords: PasswordRollout::default(),
        me,
        fault_since: None,
        reported_at: None,
    };
    let lookout = Lookout::new(config, clock);
    let isolation = Isolation { config, last: &last, lookout: &lookout, primary, health, clock };
    let polling = async {
        let (mut delay_ms, mut has_nodes) = (FIRST_POLL_MS, true);
        loop {
            let (answer, cluster) = {
                let mut nodes = nodes.lock().await;
                (nodes.group().await, nodes.cluster.clone())
            };
            match answer {
                Ok(group) => {
                    has_nodes = true;
                    let at = clock.now();
                    let since =
                        last.take().filter(|known| at.since(known.at) < SILENT_MS).map_or(at, |known| known.since);
                    let is_leader = cluster.has_leader_answered;
                    let voters = cluster.voters;
                    last.replace(group.clone().map(|group| Contact {
                        group,
                        at,
                        since,
                        is_leader,
                        voters,
                        cluster: cluster.id,
                    }));
                    lookout.set_members(cluster.members);
                    if let Some(address) = group.as_ref().map(|group| group.primary.address) {
                        primary.send_if_modified(|known| known.replace(address) != Some(address));
                        health.set_isolation(None);
                    }
                    monitor.check(group.as_ref(), health).await;
                }
                Err(fault) => {
                    if std::mem::take(&mut has_nodes) {
                        warn!(target: LOG, "keeping the last primary while its replicas follow it: {fault:#}");
                    }
                }
            }
            delay_ms = tokio::select! {
                () = switched.notified() => FIRST_POLL_MS,
                () = sleep_ms(delay_ms) => POLL_MS.min(2 * delay_ms),
            };
        }
    };
    tokio::select! {
        never = polling => never,
        never = isolation.watch() => never,
        never = lookout.run() => never,
        never = Nodes::new(config).watch_switches(&switched) => never,
    }
}

struct Monitor<'a, 'nodes> {
    config: &'a RunConfig,
    clock: Clock,
    nodes: &'nodes Mutex<Nodes<'a>>,
    own: Instance<'a>,
    /// Since when the nodes have not listed this process.
    unknown_since: Option<Instant>,
    /// Since when the names of all dead replicas have been missing from DNS.
    unresolved_since: Option<Instant>,
    passwords: PasswordRollout,
    me: &'nodes StartReport,
    /// Since when this process has not been ready for a reason that the nodes cannot see.
    fault_since: Option<Instant>,
    reported_at: Option<Instant>,
}

impl Monitor<'_, '_> {
    async fn check(&mut self, group: Option<&Group>, health: &Health) {
        if group.is_some() {
            // Ignore the error: polling already reports why the nodes are unreachable.
            _ = self.nodes.lock().await.learn_credentials().await;
        }
        let info = self.own.info().await.context("Redis does not respond");
        let has_info = info.is_ok();
        let ready = match (info, group) {
            (Err(fault), _) => Err(fault),
            (Ok(info), Some(group)) => {
                self.passwords.advance(self.config, self.nodes, group).await;
                // Ignore the error: polling already reports why the nodes are unreachable.
                _ = self.nodes.lock().await.apply_outside_addresses().await;
                self.check_membership(group, &info).await
            }
            // The nodes have lost the group. Leave the health unchanged, so that this instance keeps serving.
            (Ok(info), None) if info.role != Role::Primary || self.config.first.is_none() => return,
            (Ok(_), None) => {
                let created = self.nodes.lock().await.create_group(&self.config.name).await;
                return match created {
                    Ok(()) => info!(target: LOG, "the nodes had lost the group: registered this primary again"),
                    Err(fault) => warn!(target: LOG, "{fault:#}"),
                };
            }
        };
        let ready = ready.map_err(|fault| format!("{fault:#}"));
        health.set(ready.clone());
        let is_seen_by_nodes = has_info && self.unknown_since.is_none();
        self.report(if is_seen_by_nodes { None } else { ready.err() }).await;
    }

    /// Reports to the leader every few seconds. A fault is included once it has lasted.
    async fn report(&mut self, fault: Option<String>) {
        let now = self.clock.now();
        self.fault_since = fault.as_ref().map(|_| self.fault_since.unwrap_or(now));
        if self.reported_at.is_none_or(|at| now.since(at) >= REPORT_MS) {
            self.reported_at = Some(now);
            let has_lasted = self.fault_since.is_some_and(|since| now.since(since) >= FAULT_MS);
            let fault = if has_lasted { fault } else { None };
            self.nodes.lock().await.report(&RunReport { instance: self.me.clone(), fault, is_starting: false }).await;
        }
    }

    /// Succeeds if this very process is the primary or could be promoted.
    async fn check_membership(&mut self, group: &Group, info: &InstanceInfo) -> anyhow::Result<()> {
        ensure!(!info.loading, "Redis is loading its data");
        let unknown_since = self.unknown_since.take();
        let is_this = |member: &Member| member.run_id == info.run_id.as_str();
        if is_this(&group.primary) {
            ensure!(group.primary.last_error.is_empty() || !group.primary.is_down, "{}", group.primary.last_error);
            self.forget_removed_replicas(group).await;
            return Ok(());
        }
        if let Some(replica) = group.replicas.iter().find(|replica| is_this(replica)) {
            // During a failover even an ineligible replica stays ready, because it still forwards to the primary.
            ensure!(
                replica.can_take_over() || replica.follows_remotely || group.is_promoting,
                "this replica could not be promoted: {}",
                replica.unfit
            );
            return Ok(());
        }
        let unknown_ms = self.clock.now().since(*self.unknown_since.insert(unknown_since.unwrap_or(self.clock.now())));
        let is_own =
            |name: &str, port| port == self.config.name.port && name.eq_ignore_ascii_case(&self.config.name.host);
        let record = group.members().find(|member| {
            is_own(&member.host_name, member.address.port) || is_own(&member.place().host, member.address.port)
        });
        let mut offered = Ok(());
        if record.is_some() && unknown_ms >= OFFER_PASSWORD_MS {
            offered = self.passwords.offer(self.config, self.nodes).await;
        }
        if let Some(record) = record.filter(|record| unknown_ms >= UNKNOWN_MS_MAX && !record.last_error.is_empty()) {
            // The cause may be the network or TLS, so a password that could not be offered comes second.
            let offer = offered.err().map(|fault| format!("; {fault:#}")).unwrap_or_default();
            bail!("the nodes cannot monitor this instance at {}: {}{offer}", record.address, record.last_error);
        }
        offered?;
        if record.is_none() && info.role != Role::Primary && group.primary.is_up() {
            self.introduce(group, info).await?;
        }
        bail!("the nodes have not seen this process yet")
    }

    /// Points a replica that the nodes do not know at the primary, through which they then find it.
    async fn introduce(&mut self, group: &Group, info: &InstanceInfo) -> anyhow::Result<()> {
        ensure!(
            !info.is_detached(),
            "this instance was removed from its group: stop it, or add it again with `cfgserver replica add`"
        );
        let is_chained = group.replicas.iter().any(|replica| Some(replica.address) == info.primary);
        if info.primary == Some(group.primary.address) || info.primary_link_up && !is_chained {
            return Ok(());
        }
        let primary = group.primary.place();
        let its = Instance::at(self.config, primary.clone()).info().await;
        let its = its.with_context(|| format!("cannot query the primary at {primary}"))?;
        ensure!(
            its.keys > 0 || info.keys == 0,
            "this instance has keys, and the primary at {primary} has none. To discard them: REPLICAOF {} {}",
            primary.host,
            primary.port
        );
        if its.run_id.as_str() == group.primary.run_id {
            self.own.call(&["REPLICAOF", &primary.host, &primary.port.to_string()]).await?;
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
        let has_healthy = group.replicas.iter().any(Member::can_take_over);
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
        match self.nodes.lock().await.forget_dead_replicas().await {
            Ok(()) => info!(target: LOG, names, "forgot replicas whose names no longer exist"),
            Err(fault) => warn!(target: LOG, names, "cannot forget replicas: {fault:#}"),
        }
    }
}
