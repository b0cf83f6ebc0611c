//! Finds the instance's role before Redis listens. Without a current answer from the nodes it waits,
//! because a guess could make a second primary.

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cfgserver_io::clock::Clock;
use cfgserver_io::net;
use cfgserver_model::{Address, DurationMs, Instant};
use cfgserver_state::sentinel::errors::ErrorReplyKind;
use tracing::info;

use crate::group::{Group, Identity, Member, resolve};
use crate::health::Health;
use crate::instance::{Instance, InstanceInfo, is_auth_error};
use crate::nodes::Nodes;
use crate::{LOG, RunConfig, monitor, sleep_ms};

const RETRY_MS: DurationMs = 200;
/// How long the first instance waits for a running primary to register a missing group.
const CREATE_AFTER_MS: DurationMs = 2 * monitor::POLL_MS;
/// How long a primary that has lost its data waits for replicas that may have it on disk.
const REPLICAS_WAIT_MS: DurationMs = 120_000;
/// How long the replicas of a group that was stopped entirely wait for its primary. The nodes would promote
/// the first one that starts, although the primary may have saved more.
const PRIMARY_WAIT_MS: DurationMs = 10_000;
/// How long the leader must find no eligible replica before that is believed. A new leader has not seen them yet.
const REFUSED_MS: DurationMs = 2_000;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) enum Role {
    Primary,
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
        primary_since: None,
        replica_since: None,
        refused_since: None,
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
    /// Since when the nodes have named this instance as the primary.
    primary_since: Option<Instant>,
    /// Since when the nodes have named another instance.
    replica_since: Option<Instant>,
    /// Since when the leader has found no eligible replica, with the primary judged down.
    refused_since: Option<Instant>,
    /// Whether this instance's settings have been applied to the cluster.
    is_configured: bool,
}

impl Startup<'_> {
    async fn attempt(&mut self) -> anyhow::Result<Role> {
        let me = Identity::resolve(&self.config.name).await?;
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
        match me.is(&group.primary) {
            true => self.restart_as_primary(&me, &group).await,
            false => self.join(&me, &group).await,
        }
    }

    /// Fails if the primary has changed, or is about to, since `seen` was read.
    async fn confirm(&mut self, seen: &Group) -> anyhow::Result<()> {
        let is_same =
            |now: Group| !now.is_promoting && !seen.is_promoting && now.primary.address == seen.primary.address;
        ensure!(
            self.nodes.group().await?.is_some_and(is_same),
            "a failover is in progress"
        );
        Ok(())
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

    async fn join(&mut self, me: &Identity, group: &Group) -> anyhow::Result<Role> {
        let primary = &group.primary;
        let info = self.inspect(primary).await?;
        self.confirm(group).await?;
        let now = self.clock.now();
        let is_cold_start = info.is_none() && !group.replicas.iter().any(Member::is_up);
        let has_waited = now.since(*self.replica_since.get_or_insert(now)) >= PRIMARY_WAIT_MS;
        ensure!(
            !is_cold_start || has_waited || !self.config.redis.has_saved_data(),
            "the whole group is down: waiting for its primary to start first"
        );
        let is_known = group.replicas.iter().any(|replica| me.is(replica));
        // The nodes protect only the data of instances that they know.
        let is_safe = |info: InstanceInfo| {
            info.run_id == primary.run_id && (info.has_keys || is_known || !self.config.redis.has_saved_data())
        };
        Ok(match info.is_some_and(is_safe) {
            true => Role::ReplicaOf(primary.address),
            false => Role::Detached,
        })
    }

    /// The nodes name this instance, but the process that they knew has ended. A replica may have more data.
    async fn restart_as_primary(&mut self, me: &Identity, group: &Group) -> anyhow::Result<Role> {
        let is_running = group.primary.is_up();
        ensure!(
            !is_running || !me.has_address(group.primary.address),
            "another process is running as the primary at {}",
            group.primary.address
        );
        let now = self.clock.now();
        let (mut replicas, mut has_unseen_replica) = (Vec::new(), false);
        for replica in &group.replicas {
            let info = self.inspect(replica).await?;
            has_unseen_replica |= info.is_none() && replica.is_up();
            replicas.push(info);
        }
        self.confirm(group).await?;
        // Until the primary is judged down, the leader ranks replicas by offsets that are seconds old.
        let running = group
            .replicas
            .iter()
            .zip(&replicas)
            .filter_map(|(replica, info)| Some((replica, info.as_ref()?)));
        let running = running.filter(|(_, info)| info.was_linked && info.priority != Some(0) && !group.primary.is_down);
        let best = running.max_by_key(|(_, info)| (Reverse(info.priority), info.offset));
        let best = best.map(|(replica, _)| replica.address.to_string());
        let facts = RestartFacts {
            has_data: self.config.redis.has_saved_data(),
            awaits_replicas: self.config.redis.is_persistent()
                && now.since(*self.primary_since.get_or_insert(now)) < REPLICAS_WAIT_MS,
            was_refused: self.refused_since.is_some_and(|since| now.since(since) >= REFUSED_MS),
            has_unseen_replica,
            replicas,
        };
        let options = match facts.next_step() {
            RestartStep::Start if is_running => {
                bail!("the previous primary is still running at {}", group.primary.address)
            }
            RestartStep::Start => return Ok(Role::Primary),
            RestartStep::Wait => bail!("this primary has no data: waiting for the replicas, which may have it"),
            RestartStep::FailOver => best.iter().flat_map(|best| ["TO", best]).collect(),
            RestartStep::FailOverToOldData => vec!["ALLOW-OLD-DATA"],
        };
        match self.nodes.fail_over(&options).await? {
            Ok(_) => {
                info!(target: LOG, "this instance was the primary: failing over to a replica that has its data");
                bail!("a failover is in progress")
            }
            Err(refusal) if ErrorReplyKind::of(&refusal) == ErrorReplyKind::NoGoodReplica => {
                self.refused_since = self.refused_since.or(group.primary.is_down.then_some(now));
                bail!(
                    "a replica may have more data than this primary, but cannot be promoted yet: cfgserver status {}",
                    self.config.group
                )
            }
            Err(refusal) => bail!("cannot fail over to a replica: {refusal}"),
        }
    }
}

/// What a restarting primary knows.
struct RestartFacts {
    /// Whether Redis will load data that it saved.
    has_data: bool,
    /// Whether unreachable replicas may still return with saved data.
    awaits_replicas: bool,
    was_refused: bool,
    /// Whether a replica responds to the nodes, but not to this process.
    has_unseen_replica: bool,
    /// `None` for a replica that does not respond.
    replicas: Vec<Option<InstanceInfo>>,
}

#[derive(Debug, PartialEq, Eq)]
enum RestartStep {
    Start,
    Wait,
    FailOver,
    FailOverToOldData,
}

impl RestartFacts {
    fn next_step(&self) -> RestartStep {
        let any = |holds: fn(&InstanceInfo) -> bool| self.replicas.iter().flatten().any(holds);
        if self.has_unseen_replica && !self.was_refused {
            return RestartStep::FailOver;
        }
        if self.has_data {
            // Only a replica that kept running can have writes that the primary did not save.
            let has_better = any(|replica| replica.was_linked) && !self.was_refused;
            return if has_better {
                RestartStep::FailOver
            } else {
                RestartStep::Start
            };
        }
        let lacks_replica = self.awaits_replicas && self.replicas.iter().any(Option::is_none);
        let is_unsettled = lacks_replica || any(|replica| replica.is_loading);
        match (any(|replica| replica.has_keys), self.was_refused, is_unsettled) {
            (true, false, _) => RestartStep::FailOver,
            (_, _, true) => RestartStep::Wait,
            (true, true, false) => RestartStep::FailOverToOldData,
            (false, _, false) => RestartStep::Start,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RestartStep::*;
    use super::*;

    #[test]
    fn a_restarting_primary_starts_only_if_no_replica_can_have_more() {
        let replica = |has_keys, was_linked| {
            Some(InstanceInfo {
                has_keys,
                was_linked,
                ..InstanceInfo::default()
            })
        };
        let (running, restarted, empty) = (replica(true, true), replica(true, false), replica(false, false));
        let loading = Some(InstanceInfo {
            is_loading: true,
            ..InstanceInfo::default()
        });
        for (case, has_data, awaits_replicas, was_refused, replicas, step) in [
            ("a new group", false, true, false, vec![], Start),
            ("a crash", true, true, false, vec![running.clone(), None], FailOver),
            (
                "a crash, and the leader refuses",
                true,
                true,
                true,
                vec![running.clone()],
                Start,
            ),
            ("a cold start", true, true, false, vec![restarted.clone(), None], Start),
            ("a lost volume", false, true, false, vec![running, None], FailOver),
            (
                "a lost volume at a cold start",
                false,
                true,
                false,
                vec![empty.clone(), None],
                Wait,
            ),
            ("a replica is loading", false, false, false, vec![loading], Wait),
            (
                "a better replica may return",
                false,
                true,
                true,
                vec![restarted.clone(), None],
                Wait,
            ),
            (
                "old data is better than none",
                false,
                true,
                true,
                vec![restarted],
                FailOverToOldData,
            ),
            (
                "all volumes are lost",
                false,
                true,
                false,
                vec![empty.clone(), empty],
                Start,
            ),
            ("a cache waits for nobody", false, false, false, vec![None], Start),
        ] {
            let facts = RestartFacts {
                has_data,
                awaits_replicas,
                was_refused,
                has_unseen_replica: false,
                replicas,
            };
            assert_eq!(facts.next_step(), step, "{case}");
            let unsure = RestartFacts {
                has_unseen_replica: true,
                ..facts
            };
            assert_eq!(unsure.next_step(), if was_refused { step } else { FailOver }, "{case}");
        }
    }
}
