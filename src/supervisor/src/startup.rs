//! Asks the leader for the instance's role before Redis listens. Without a current answer it waits, because a guess could make a second
//! primary.

mod missing_group;

use anyhow::{Context, bail, ensure};
use cfgserver_io::clock::Clock;
use cfgserver_model::text::shell;
use cfgserver_model::{Address, DurationMs, InstanceInfo, Instant, StartReport, StartRole};
use cfgserver_protocol::RunReport;
use tokio::sync::{Mutex, MutexGuard};
use tracing::warn;

use crate::group::{Group, Member, identify};
use crate::health::Health;
use crate::instance::{Instance, is_auth_error};
use crate::monitor::REPORT_MS;
use crate::nodes::{Nodes, may_need_supervision};
use crate::{LOG, RunConfig, kept_files, sleep_ms};

const RETRY_MS: DurationMs = 200;
/// A longer wait is more than the election of a leader, and may need a person.
const USUAL_WAIT_MS: DurationMs = 10_000;

#[derive(Debug)]
pub(crate) enum Role {
    /// With this `min-replicas-to-write`, unless it is 0.
    Primary {
        min_replicas: u32,
    },
    ReplicaOf(Address),
    /// A replica of nothing, until it is safe to sync. The address of a primary that is down may be
    /// reused, and its name stale.
    Detached,
}

/// Waits until the role is known, and returns it with this instance's identity. The reason for waiting is logged, and shown by `/ready`
/// and `cfgserver status`.
pub(crate) async fn find_role<'a>(
    config: &'a RunConfig,
    nodes: &Mutex<Nodes<'a>>,
    health: &Health,
    clock: Clock,
) -> (StartReport, Role) {
    let mut startup = Startup {
        config,
        clock,
        nodes: nodes.lock().await,
        missing_since: None,
        has_seen_members: false,
        asking_since: None,
        is_configured: false,
    };
    let mut report_at = clock.now().plus(USUAL_WAIT_MS);
    let mut has_warned = false;
    loop {
        let reason = match startup.attempt().await {
            Ok(found) => return found,
            Err(reason) => format!("Redis is not started: {reason:#}"),
        };
        health.set(Err(reason.clone()));
        if clock.now() >= report_at {
            if !std::mem::replace(&mut has_warned, true) {
                warn!(target: LOG, "still waiting: {reason}");
            }
            startup.report(reason).await;
            report_at = clock.now().plus(REPORT_MS);
        }
        sleep_ms(RETRY_MS).await;
    }
}

struct Startup<'a, 'lock> {
    config: &'a RunConfig,
    clock: Clock,
    nodes: MutexGuard<'lock, Nodes<'a>>,
    /// Since when the nodes have not had the group.
    missing_since: Option<Instant>,
    /// Whether other instances were running meanwhile.
    has_seen_members: bool,
    /// When the leader was first asked.
    asking_since: Option<Instant>,
    /// Whether this instance's settings have been applied to the cluster.
    is_configured: bool,
}

impl Startup<'_, '_> {
    async fn attempt(&mut self) -> anyhow::Result<(StartReport, Role)> {
        let me = identify(&self.config.name).await?;
        let missing_since = self.missing_since.take();
        let Some(group) = self.nodes.group().await? else {
            let since = *self.missing_since.insert(missing_since.unwrap_or(self.clock.now()));
            self.create_group(&me, since).await?;
            bail!("the group has just been created");
        };
        ensure!(
            self.nodes.learn_credentials().await?,
            "this instance knows no password of its group. Put the current one into its file, or make its own the group's: cfgserver \
             password set --file FILE {}",
            shell::operand(&self.config.group)
        );
        if !self.is_configured {
            self.nodes.enable_host_names(&self.config.name).await?;
            self.nodes.apply_settings().await?;
            for (name, value) in self.config.settings.iter().filter(|setting| may_need_supervision(setting)) {
                if self.nodes.set(&[name, value]).await.is_err() {
                    // This request shows the nodes that the group is under `cfgserver run`. Its answer predates the setting.
                    self.ask_leader(&me, &group).await?;
                    self.nodes.set(&[name, value]).await.context("cannot apply --set")?;
                }
            }
            self.is_configured = true;
        }
        let role = self.ask_leader(&me, &group).await?;
        if !matches!(role, Role::Primary { .. }) && !group.members().any(|member| member.is(&me)) {
            let files = self.config.redis.clone();
            let kept = tokio::task::spawn_blocking(move || kept_files::keep(&files)).await?;
            let kept =
                kept.context("cannot keep the data files of this new replica, which a resync would overwrite")?;
            if !kept.is_empty() {
                warn!(
                    target: LOG, ?kept,
                    "kept the data files of this new replica, because the primary's data will replace them. To read them, copy them to an \
                     empty folder under their former names, and start a separate Redis there with the same appendonly setting. If you do \
                     not need them, delete them"
                );
            }
        }
        Ok((me, role))
    }

    /// Tells the leader why Redis is not started.
    async fn report(&mut self, reason: String) {
        // The leader also recognises a member by its name, which need not resolve.
        let name = &self.config.name;
        let by_name = StartReport { host: name.host.clone(), port: name.port, ..StartReport::default() };
        let instance = identify(name).await.unwrap_or(by_name);
        self.nodes.report(&RunReport { instance, fault: Some(reason), is_starting: true }).await;
    }

    /// Reports what this process knows, and returns the leader's answer.
    async fn ask_leader(&mut self, me: &StartReport, group: &Group) -> anyhow::Result<Role> {
        let now = self.clock.now();
        let report = StartReport {
            saved_ms: self.config.redis.saved_ms(),
            waited_ms: now.since(*self.asking_since.get_or_insert(now)),
            ..me.clone()
        };
        Ok(match self.nodes.start_role(&report).await? {
            StartRole::Wait { reason } => bail!(reason),
            StartRole::Primary { min_replicas } => Role::Primary { min_replicas },
            StartRole::Detached => Role::Detached,
            StartRole::Replica { primary, run_id } => {
                // Search the replicas too: after the nodes are restored, the primary may be recorded as one.
                let Some(member) = group.members().find(|member| member.address == primary) else {
                    bail!("the primary has just moved");
                };
                // Verify the run id: from this host, the address may lead to a different process.
                match self.inspect(member).await? {
                    Some(info) if info.run_id == run_id => Role::ReplicaOf(primary),
                    _ => Role::Detached,
                }
            }
        })
    }

    /// Returns a member's INFO, or `None` if it does not respond.
    async fn inspect(&self, member: &Member) -> anyhow::Result<Option<InstanceInfo>> {
        match Instance::at(self.config, member.place()).info().await {
            Err(fault) if is_auth_error(&fault) && member.is_up() => {
                ensure!(
                    self.config.newest_password().is_some(),
                    "the instance at {} demands a password, and this instance has none. To turn passwords off, restart all instances together",
                    member.address
                );
                bail!(
                    "the instance at {} rejects this instance's password. It accepts a new one once its own password file has that, or after \
                     its restart. Without such a file, check this instance's requirepass: {fault}",
                    member.address
                )
            }
            // Another process may have taken the address of a member that the nodes cannot reach.
            info => Ok(info.ok().filter(|_| member.is_connected)),
        }
    }
}
