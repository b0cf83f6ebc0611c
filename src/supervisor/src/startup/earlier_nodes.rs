//! Finds the role without `CFG START`: the nodes are of an earlier release, or their user may not send it.

use std::cmp::Reverse;

use anyhow::{bail, ensure};
use cfgserver_model::{DurationMs, InstanceInfo, Instant, StartReport};
use cfgserver_state::sentinel::errors::ErrorReplyKind;
use tracing::info;

use super::{Role, Startup};
use crate::LOG;
use crate::group::{Group, Member};

/// How long a primary that has lost its data waits for replicas that may have it on disk.
const REPLICAS_WAIT_MS: DurationMs = 120_000;
/// How long the replicas of a group that was stopped entirely wait for its primary. The nodes would promote
/// the first one that starts, although the primary may have saved more.
const PRIMARY_WAIT_MS: DurationMs = 10_000;
/// How long the leader must find no eligible replica before that is believed. A new leader has not seen them yet.
const REFUSED_MS: DurationMs = 2_000;

/// Since when each condition has held.
#[derive(Default)]
pub(super) struct Waits {
    /// The nodes name this instance as the primary.
    primary_since: Option<Instant>,
    /// The nodes name another instance.
    replica_since: Option<Instant>,
    /// The leader finds no eligible replica, with the primary judged down.
    refused_since: Option<Instant>,
}

impl Startup<'_, '_> {
    pub(super) async fn decide_alone(&mut self, me: &StartReport, group: &Group) -> anyhow::Result<Role> {
        if group.primary.is(me) { self.restart_as_primary(me, group).await } else { self.join(me, group).await }
    }

    /// Fails if the primary has changed, or is about to, since `seen` was read.
    async fn confirm(&mut self, seen: &Group) -> anyhow::Result<()> {
        let is_same =
            |now: Group| !now.is_promoting && !seen.is_promoting && now.primary.address == seen.primary.address;
        ensure!(self.nodes.group().await?.is_some_and(is_same), "a failover is in progress");
        Ok(())
    }

    async fn join(&mut self, me: &StartReport, group: &Group) -> anyhow::Result<Role> {
        let primary = &group.primary;
        let info = self.inspect(primary).await?;
        self.confirm(group).await?;
        let now = self.clock.now();
        let is_cold_start = info.is_none() && !group.replicas.iter().any(Member::is_up);
        let has_waited = now.since(*self.waits.replica_since.get_or_insert(now)) >= PRIMARY_WAIT_MS;
        ensure!(
            !is_cold_start || has_waited || self.config.redis.saved_ms().is_none(),
            "the whole group is down: waiting for its primary to start first"
        );
        let is_known = group.replicas.iter().any(|replica| replica.is(me));
        // Do not let an empty primary wipe saved data: the nodes protect only instances that they know.
        let is_safe = |info: InstanceInfo| {
            info.run_id.as_str() == primary.run_id
                && (info.keys > 0 || is_known || self.config.redis.saved_ms().is_none())
        };
        Ok(match info.is_some_and(is_safe) {
            true => Role::ReplicaOf(primary.address),
            false => Role::Detached,
        })
    }

    /// The nodes name this instance, but the process that they knew has ended. A replica may have more data.
    async fn restart_as_primary(&mut self, me: &StartReport, group: &Group) -> anyhow::Result<Role> {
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
        // Choose the replica here: until the primary is judged down, the leader ranks by offsets that are seconds old.
        let running =
            group.replicas.iter().zip(&replicas).filter_map(|(replica, info)| Some((replica, info.as_ref()?)));
        let running =
            running.filter(|(_, info)| was_linked(info) && info.priority != Some(0) && !group.primary.is_down);
        let best = running.max_by_key(|(_, info)| (Reverse(info.priority), info.offset()));
        let best = best.map(|(replica, _)| replica.address.to_string());
        let facts = RestartFacts {
            has_data: self.config.redis.saved_ms().is_some(),
            awaits_replicas: self.config.redis.is_persistent()
                && now.since(*self.waits.primary_since.get_or_insert(now)) < REPLICAS_WAIT_MS,
            was_refused: self.waits.refused_since.is_some_and(|since| now.since(since) >= REFUSED_MS),
            has_unseen_replica,
            replicas,
        };
        let options = match facts.next_step() {
            RestartStep::Start if is_running => {
                bail!("the previous primary is still running at {}", group.primary.address)
            }
            RestartStep::Start => return Ok(Role::Primary { min_replicas: 0 }),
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
                self.waits.refused_since = self.waits.refused_since.or(group.primary.is_down.then_some(now));
                bail!(
                    "a replica may have more data than this primary, but cannot be promoted yet: cfgserver status {}",
                    self.config.group
                )
            }
            Err(refusal) => bail!("cannot fail over to a replica: {refusal}"),
        }
    }
}

/// Whether this process has ever been connected to its primary.
fn was_linked(replica: &InstanceInfo) -> bool {
    replica.role == cfgserver_model::Role::Replica
        && (replica.primary_link_up || replica.primary_link_down_ms.is_some())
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
            let has_better = any(was_linked) && !self.was_refused;
            return if has_better { RestartStep::FailOver } else { RestartStep::Start };
        }
        let lacks_replica = self.awaits_replicas && self.replicas.iter().any(Option::is_none);
        let is_unsettled = lacks_replica || any(|replica| replica.loading);
        match (any(|replica| replica.keys > 0), self.was_refused, is_unsettled) {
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
        let replica = |has_keys: bool, was_linked: bool| {
            Some(InstanceInfo {
                keys: has_keys.into(),
                primary_link_up: false,
                primary_link_down_ms: was_linked.then_some(0),
                ..cfgserver_model::testing::healthy_info("b", cfgserver_model::Role::Replica)
            })
        };
        let (running, restarted, empty) = (replica(true, true), replica(true, false), replica(false, false));
        let loading = empty.clone().map(|empty| InstanceInfo { loading: true, ..empty });
        for (case, has_data, awaits_replicas, was_refused, replicas, step) in [
            ("a new group", false, true, false, vec![], Start),
            ("a crash", true, true, false, vec![running.clone(), None], FailOver),
            ("a crash, and the leader refuses", true, true, true, vec![running.clone()], Start),
            ("a cold start", true, true, false, vec![restarted.clone(), None], Start),
            ("a lost volume", false, true, false, vec![running, None], FailOver),
            ("a lost volume at a cold start", false, true, false, vec![empty.clone(), None], Wait),
            ("a replica is loading", false, false, false, vec![loading], Wait),
            ("a better replica may return", false, true, true, vec![restarted.clone(), None], Wait),
            ("old data is better than none", false, true, true, vec![restarted], FailOverToOldData),
            ("all volumes are lost", false, true, false, vec![empty.clone(), empty], Start),
            ("a cache waits for nobody", false, false, false, vec![None], Start),
        ] {
            let facts = RestartFacts { has_data, awaits_replicas, was_refused, has_unseen_replica: false, replicas };
            assert_eq!(facts.next_step(), step, "{case}");
            let unsure = RestartFacts { has_unseen_replica: true, ..facts };
            assert_eq!(unsure.next_step(), if was_refused { step } else { FailOver }, "{case}");
        }
    }
}
