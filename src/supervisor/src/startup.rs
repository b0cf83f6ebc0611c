//! Asks the leader for the instance's role before Redis listens. Without a current answer it waits, because a guess could make a second
//! primary.

mod earlier_nodes;

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cfgserver_io::clock::Clock;
use cfgserver_io::net;
use cfgserver_model::{Address, DurationMs, Instant, StartReport, StartRole};

use crate::group::{Group, Member, identify, resolve};
use crate::health::Health;
use crate::instance::{Instance, InstanceInfo, is_auth_error};
use crate::nodes::Nodes;
use crate::{RunConfig, monitor, sleep_ms};

const RETRY_MS: DurationMs = 200;
/// How long the first instance waits for a running primary to register a missing group.
const CREATE_AFTER_MS: DurationMs = 2 * monitor::POLL_MS;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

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

/// Waits until the role is known. The reason for waiting is logged and shown by `/ready`.
pub(crate) async fn find_role(config: &RunConfig, health: &Health, clock: Clock) -> Role {
    let mut startup = Startup {
        config,
        clock,
        nodes: Nodes::new(config),
        missing_since: None,
        asking_since: None,
        waits: earlier_nodes::Waits::default(),
        is_configured: false,
    };
    loop {
        match startup.attempt().await {
            Ok(role) => return role,
            Err(reason) => health.set(Err(format!("Redis is not started: {reason:#}"))),
        }
        sleep_ms(RETRY_MS).await;
    }
}

struct Startup<'a> {
    config: &'a RunConfig,
    clock: Clock,
    nodes: Nodes<'a>,
    /// Since when the nodes have not had the group.
    missing_since: Option<Instant>,
    /// When the leader was first asked.
    asking_since: Option<Instant>,
    waits: earlier_nodes::Waits,
    /// Whether this instance's settings have been applied to the cluster.
    is_configured: bool,
}

impl Startup<'_> {
    async fn attempt(&mut self) -> anyhow::Result<Role> {
        let me = identify(&self.config.name).await?;
        let missing_since = self.missing_since.take();
        let Some(group) = self.nodes.group().await? else {
            let since = *self.missing_since.insert(missing_since.unwrap_or(self.clock.now()));
            self.create_group(since).await?;
            bail!("the group has just been created");
        };
        if !self.is_configured {
            self.nodes.enable_host_names().await?;
            self.nodes.apply_settings().await?;
            self.is_configured = true;
        }
        match self.ask_leader(&me, &group).await? {
            Some(role) => Ok(role),
            None => self.decide_alone(&me, &group).await,
        }
    }

    /// Reports what this process knows, and returns the leader's answer; `None` if the nodes do not take that request.
    async fn ask_leader(&mut self, me: &StartReport, group: &Group) -> anyhow::Result<Option<Role>> {
        let now = self.clock.now();
        let report = StartReport {
            saved_ms: self.config.redis.saved_ms(),
            waited_ms: now.since(*self.asking_since.get_or_insert(now)),
            ..me.clone()
        };
        Ok(Some(match self.nodes.start_role(&report).await? {
            None => return Ok(None),
            Some(StartRole::Wait { reason }) => bail!(reason),
            Some(StartRole::Primary { min_replicas }) => Role::Primary { min_replicas },
            Some(StartRole::Detached) => Role::Detached,
            Some(StartRole::Replica { primary, run_id }) => {
                // Search the replicas too: after the nodes are restored, the primary may be recorded as one.
                let mut members = std::iter::once(&group.primary).chain(&group.replicas);
                let Some(member) = members.find(|member| member.address == primary) else {
                    bail!("the primary has just moved");
                };
                // Verify the run id: from this host, the address may lead to a different process.
                match self.inspect(member).await? {
                    Some(info) if info.run_id == run_id.as_str() => Role::ReplicaOf(primary),
                    _ => Role::Detached,
                }
            }
        }))
    }

    /// Returns a member's INFO, or `None` if it does not respond.
    async fn inspect(&self, member: &Member) -> anyhow::Result<Option<InstanceInfo>> {
        match Instance::at(self.config, member.place()).info().await {
            Err(fault) if is_auth_error(&fault) && member.is_up() => {
                bail!(
                    "the instance at {} rejects this instance's password: {fault}",
                    member.address
                )
            }
            // Another process may have taken the address of a member that the nodes cannot reach.
            info => Ok(info.ok().filter(|_| member.is_connected)),
        }
    }

    async fn create_group(&mut self, missing_since: Instant) -> anyhow::Result<()> {
        let RunConfig { group, name, first, .. } = self.config;
        match first {
            None => bail!("the nodes have no group {group}: create it, or pass --first"),
            Some(first) if first != name => bail!("waiting for {first} to create the group {group}"),
            Some(_) => {}
        }
        let is_due = self.clock.now().since(missing_since) >= CREATE_AFTER_MS;
        ensure!(
            is_due,
            "the nodes have no group {group}: waiting in case it has a running primary"
        );
        for member in &self.config.members {
            for ip in resolve(&member.host)
                .await
                .with_context(|| format!("cannot resolve {}", member.host))?
            {
                let address = std::net::SocketAddr::new(ip, member.port).to_string();
                ensure!(
                    net::connect(&address, PROBE_TIMEOUT).await.is_err(),
                    "the nodes have no group {group}, but other instances are running. Their primary registers it; \
                     if they have none, promote one with REPLICAOF NO ONE"
                );
            }
        }
        self.nodes.create_group().await
    }
}
