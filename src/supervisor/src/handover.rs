//! Prepares Redis for SIGTERM, so that stopping it loses no write.

use std::path::Path;
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_model::{DurationMs, Instant};
use tracing::{info, warn};

use crate::group::identify;
use crate::instance::{Instance, InstanceInfo};
use crate::nodes::Nodes;
use crate::redis_config::{RedisCommand, replace_setting};
use crate::{LOG, RunConfig, sleep_ms};

const RETRY_MS: DurationMs = 100;
/// How long a primary waits before it picks a successor, so that instances which are stopped with it
/// have ruled themselves out.
const SETTLE_MS: DurationMs = 500;
/// How long a replica keeps running. Load balancers stop sending it new clients meanwhile, and if the
/// whole group is stopping, it receives the primary's last writes.
const LINGER_MS: DurationMs = 3_000;
/// How long a primary runs on without a replica that is staying. Long enough for the replicas to be
/// repointed after a promotion, and well below `LINGER_MS`.
const ABANDONED_MS: DurationMs = 1_500;
const NO_SUCCESSOR: &str = "no replica is staying";

/// Returns when Redis may be stopped, or after half of the grace period, which leaves it time to save.
pub(crate) async fn prepare_to_stop(config: &RunConfig, clock: Clock) {
    let mut own = Instance::own(config);
    // Priority 0 keeps a primary that is also stopping from handing over to this instance.
    if let Err(error) = own.call(&["CONFIG", "SET", "replica-priority", "0"]).await {
        warn!(target: LOG, %error, "cannot set replica-priority to 0");
    }
    sleep_ms(SETTLE_MS.min(config.grace_ms / 10)).await;
    let mut obstacle = None;
    let limit = Duration::from_millis(config.grace_ms / 2);
    let is_abandoned = tokio::select! {
        _ = tokio::time::timeout(limit, step_down(config, &mut own, clock, &mut obstacle)) => false,
        () = until_abandoned(config, clock) => true,
    };
    let obstacle = is_abandoned.then(|| NO_SUCCESSOR.to_owned()).or(obstacle);
    if let Some(reason) = obstacle {
        warn!(target: LOG, reason, "stopping the primary without a switchover");
    }
}

/// Requests switchovers until this instance has been a replica for a while, or no replica is staying.
/// `obstacle` is the reason why it is still the primary.
async fn step_down(config: &RunConfig, own: &mut Instance<'_>, clock: Clock, obstacle: &mut Option<String>) {
    let mut nodes = Nodes::new(config);
    let mut replica_since: Option<Instant> = None;
    loop {
        let info = own.info().await.ok();
        let progress = match info {
            Some(InstanceInfo { is_primary: false, .. }) => Ok(Progress::Replica),
            info => request_switchover(config, &mut nodes, info).await,
        };
        match progress.unwrap_or_else(|fault| Progress::Pending(format!("{fault:#}"))) {
            Progress::Replica => {
                if obstacle.take().is_some() {
                    info!(target: LOG, "handed over to a replica");
                }
                if clock.now().since(*replica_since.get_or_insert(clock.now())) >= LINGER_MS {
                    return;
                }
            }
            Progress::Pending(reason) => (*obstacle, replica_since) = (Some(reason), None),
            Progress::Impossible(reason) => return *obstacle = Some(reason.to_owned()),
        }
        sleep_ms(RETRY_MS).await;
    }
}

/// Returns when this is a primary whose replicas are all stopping. It needs no node, because the nodes may
/// be stopping too. A primary that outlived its replicas would accept writes that none of them has.
async fn until_abandoned(config: &RunConfig, clock: Clock) {
    let (mut own, mut accompanied_at) = (Instance::own(config), clock.now());
    while clock.now().since(accompanied_at) < ABANDONED_MS {
        sleep_ms(RETRY_MS).await;
        let Ok(info @ InstanceInfo { is_primary: true, .. }) = own.info().await else {
            accompanied_at = clock.now();
            continue;
        };
        for replica in info.replicas {
            let its = Instance::at(config, replica).info().await;
            if !its.is_ok_and(|its| its.priority == Some(0)) {
                accompanied_at = clock.now();
            }
        }
    }
}

enum Progress {
    Replica,
    Pending(String),
    Impossible(&'static str),
}

/// `own` is `None` if Redis does not respond to this process. It may still serve clients.
async fn request_switchover(
    config: &RunConfig,
    nodes: &mut Nodes<'_>,
    own: Option<InstanceInfo>,
) -> anyhow::Result<Progress> {
    let Some(group) = nodes.group().await? else {
        return Ok(Progress::Impossible("the nodes do not have the group"));
    };
    if own.is_none() && !group.primary.is(&identify(&config.name).await?) {
        return Ok(Progress::Replica);
    }
    if group.is_promoting || own.is_some_and(|own| own.run_id != group.primary.run_id) {
        return Ok(Progress::Pending("the nodes have not settled on a primary".to_owned()));
    }
    let mut has_successor = false;
    for replica in group.replicas.iter().filter(|replica| replica.is_connected) {
        let info = Instance::at(config, replica.place()).info().await;
        has_successor |= info.map_or(replica.is_up(), |info| info.priority != Some(0));
    }
    if !has_successor {
        return Ok(Progress::Impossible(NO_SUCCESSOR));
    }
    let reply = nodes.fail_over(&["COORDINATED"]).await?;
    Ok(Progress::Pending(
        reply
            .err()
            .unwrap_or_else(|| "the switchover has not finished".to_owned()),
    ))
}

/// Keeps the priority of a stopping instance out of `redis.conf`, which the nodes rewrite when they change its role.
/// With a priority of 0 there, the instance would never be promoted again. The file is also repaired when this is
/// dropped, because Redis can die at any time.
pub(crate) struct SavedPriority<'a>(pub(crate) &'a RedisCommand);

impl SavedPriority<'_> {
    pub(crate) fn restore(&self) {
        let original = self.0.get("replica-priority").unwrap_or("100");
        let saved = RedisCommand::read(self.0.words.clone());
        let is_changed = original != "0" && saved.is_ok_and(|saved| saved.get("replica-priority") == Some("0"));
        let Some(file) = self.0.file.filter(|_| is_changed) else {
            return;
        };
        if let Err(error) = replace_setting(Path::new(&self.0.words[file]), "replica-priority", original) {
            warn!(target: LOG, %error, "cannot restore replica-priority in the configuration file");
        }
    }
}

impl Drop for SavedPriority<'_> {
    fn drop(&mut self) {
        self.restore();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_priority_of_zero_stays_in_the_file_only_if_it_was_there_at_the_start() {
        for (line, priority) in [("", "100"), ("slave-priority 7\n", "7"), ("replica-priority 0\n", "0")] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let read =
                || RedisCommand::read(vec!["redis-server".to_owned(), file.path().display().to_string()]).unwrap();
            std::fs::write(&file, line).unwrap();
            let at_start = read();
            std::fs::write(&file, "replica-priority 0\n").unwrap();
            drop(SavedPriority(&at_start));
            assert_eq!(read().get("replica-priority"), Some(priority));
        }
    }
}
